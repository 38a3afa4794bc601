"""Access control for the HTTP side of a client port: host whitelist and CORS (HTP-14).

Both concern browsers. A browser sends a POST or opens a websocket for any page, so withholding CORS
headers protects nothing. But it always names the page in Origin, and a foreign one gets 403; etcd
serves it. A page whose host name was rebound to this server's address has an Origin that equals its
Host, so that is trusted only for names that no stranger controls.

Requests without an Origin come from programs, which may know this server by any name. Neither check
applies to gRPC or to the metrics ports.
"""

from collections.abc import Iterable
from ipaddress import ip_address
from typing import Final

from kvstore.server.client_port.exchange import Exchange, Field, HttpApp, Response, error, respond

ANY: Final = "*"

_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}

_CORS_FIELDS: Final[tuple[Field, ...]] = (
    (b"access-control-allow-headers", b"accept, content-type, authorization"),
    (b"access-control-allow-methods", b"POST, GET, OPTIONS, PUT, DELETE"),
)


class AccessControl:
    """Middleware that checks a request's Host and Origin before it calls the application.

    Args:
        app: serves the requests that are allowed.
        origins: ``--cors``: origins of the other pages that may use this server; ``*`` means all.
        hosts: ``--host-whitelist``: host names without port; ``*`` or an empty list means all.
        own_names: the host names that this member advertises.
    """

    def __init__(
        self,
        app: HttpApp,
        *,
        origins: Iterable[str] = (),
        hosts: Iterable[str] = (ANY,),
        own_names: Iterable[str] = (),
    ) -> None:
        self._app = app
        self._origins = frozenset(map(_without_default_port, origins))
        self._hosts = _restricted(hosts)
        self._own_names = frozenset(("localhost", *own_names, *self._hosts))

    async def __call__(self, exchange: Exchange) -> None:
        host = _without_port(exchange.field(b"host").decode("latin-1"))
        if self._hosts and not exchange.secure and host not in self._hosts:
            await respond(exchange, _misdirected(host))
            return
        origin = exchange.field(b"origin").decode("latin-1")
        allowed = ANY if ANY in self._origins else origin
        is_listed = _without_default_port(allowed) in self._origins
        if origin and not is_listed and not self._is_own(exchange, origin):
            await respond(exchange, _forbidden_origin(origin))
            return
        if not exchange.is_websocket:
            if is_listed:
                exchange.added += _cors_fields(allowed.encode("latin-1"))
            if exchange.method == "OPTIONS":
                await exchange.send_response(200, [], b"")
                return
        await self._app(exchange)

    def _is_own(self, exchange: Exchange, origin: str) -> bool:
        """Return whether an origin is this server. Many websocket libraries send such a one."""
        authority = exchange.field(b"host").decode("latin-1")
        if origin.partition("://")[2] != authority:
            return False
        host = _without_port(authority)
        # A rebound name fails the browser's check of the certificate.
        return exchange.secure or host in self._own_names or _is_address(host)


def _is_address(host: str) -> bool:
    try:
        ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True


def _without_default_port(origin: str) -> str:
    """Return an origin as browsers send it. ``--cors`` demands a port, as in etcd."""
    return origin.removesuffix(_DEFAULT_PORTS.get(origin.partition("://")[0], ""))


def _restricted(names: Iterable[str]) -> frozenset[str]:
    """Return the names, or an empty set if they allow everything."""
    unique = frozenset(names)
    return frozenset() if ANY in unique else unique


def _without_port(host: str) -> str:
    """Remove the port as Go's SplitHostPort does; leave hosts without one unchanged."""
    name, colon, _ = host.rpartition(":")
    if not colon:
        return host
    if name.startswith("[") and name.endswith("]"):
        return name[1:-1]
    return host if ":" in name or "[" in name or "]" in name else name


def _cors_fields(origin: bytes) -> list[Field]:
    return [*_CORS_FIELDS, (b"access-control-allow-origin", origin)]


def _forbidden_origin(origin: str) -> Response:
    text = (
        f"Pages from {origin!r} may not use this server.\n"
        "\n"
        "To allow them, start the member with their origin in --cors, as SCHEME://HOST:PORT."
    )
    return error(403, text)


def _misdirected(host: str) -> Response:
    text = (
        f"The Host header names {host!r}, and this server does not accept requests for that host.\n"
        "\n"
        "Over TLS all hosts are accepted, over plain HTTP only the names in --host-whitelist.\n"
        "The check keeps web pages from reaching the server by DNS rebinding (CVE-2018-5702)."
    )
    return error(421, text)
