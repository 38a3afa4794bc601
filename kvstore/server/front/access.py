"""Access control for the HTTP side of a client port: host whitelist and CORS (HTP-14).

Both concern browsers. A web page whose host name was rebound to this server's address still sends
its own name as Host, and the whitelist refuses that with 421. CORS headers tell a browser which
pages may read the responses. That alone stops neither a POST, which a browser sends for any page,
nor a websocket, which any page may read. So if there is a list of origins, both get 403 from pages
of other origins; etcd serves them. Neither check applies to gRPC or to the metrics ports.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvstore.server.front.exchange import Exchange, Field, HttpApp, Response, error, respond

ANY: Final = "*"

SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
"""HTTP methods that cannot write, since the gateway's calls are all POST."""

_DEFAULT_PORTS: Final = {"http": ":80", "https": ":443"}

_CORS_FIELDS: Final[tuple[Field, ...]] = (
    (b"access-control-allow-headers", b"accept, content-type, authorization"),
    (b"access-control-allow-methods", b"POST, GET, OPTIONS, PUT, DELETE"),
)


class AccessControl:
    """Middleware that checks a request's Host and Origin before it calls the application.

    Args:
        app: serves the requests that are allowed.
        origins: ``--cors``: origins of the pages that may use this server; ``*`` or an empty list
            means all. Same-origin pages are always allowed.
        hosts: ``--host-whitelist``: host names without port; ``*`` or an empty list means all.
    """

    def __init__(
        self, app: HttpApp, *, origins: Iterable[str] = (ANY,), hosts: Iterable[str] = (ANY,)
    ) -> None:
        self._app = app
        self._origins = frozenset(map(_without_default_port, _restricted(origins)))
        self._hosts = _restricted(hosts)

    async def __call__(self, exchange: Exchange) -> None:
        host = _without_port(exchange.field(b"host").decode("latin-1"))
        if self._hosts and not exchange.secure and host not in self._hosts:
            await respond(exchange, _misdirected(host))
            return
        raw_origin = exchange.field(b"origin")
        origin = raw_origin.decode("latin-1")
        listed = _without_default_port(origin) in self._origins
        if self._origins and not listed and _is_foreign(exchange, origin):
            await respond(exchange, _forbidden_origin(origin))
            return
        if not exchange.is_websocket:
            if not self._origins:
                exchange.added += _cors_fields(ANY.encode())
            elif listed:
                exchange.added += _cors_fields(raw_origin)
            if exchange.method == "OPTIONS":
                await exchange.send_response(200, [], b"")
                return
        await self._app(exchange)


def _is_foreign(exchange: Exchange, origin: str) -> bool:
    """Return whether a page of another host wants to write, or to open a websocket."""
    if not origin or (exchange.method in SAFE_METHODS and not exchange.is_websocket):
        return False
    return origin.partition("://")[2] != exchange.field(b"host").decode("latin-1")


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
        "Allow them with --cors, which lists the origins of the pages that may."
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
