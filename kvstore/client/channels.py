"""Plain grpcio channels to one member.

Tests and fault injection must see every response unaltered, so they use `Rpcs` on a channel
of their own, synchronous or asyncio.
"""

import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import grpc

from kvstore.api.rpcs import find_rpc
from kvstore.client import ending
from kvstore.client.credentials import TlsFiles
from kvstore.client.endpoints import Endpoint, parse_endpoint

Options = Sequence[tuple[str, int | str]]

OPTIONS: Final[Sequence[tuple[str, int]]] = (
    ("grpc.enable_retries", 0),  # gRPC would repeat writes as well
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 5000),  # despite its name, the time allowed for one attempt
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.use_local_subchannel_pool", 1),  # no connection or back-off shared between channels
)
"""Options for channels that reconnect quickly and leave retries to the caller."""


class Rpcs(dict[str, Any]):
    """The RPCs on a channel, by name: ``rpcs["KV/Put"](request, timeout=5)``."""

    def __init__(self, channel: Any) -> None:
        super().__init__()
        self._channel = channel

    def __missing__(self, name: str) -> Any:
        rpc = find_rpc(name)
        request_kind = "stream" if rpc.client_streaming else "unary"
        response_kind = "stream" if rpc.server_streaming else "unary"
        self[name] = getattr(self._channel, f"{request_kind}_{response_kind}")(
            rpc.path,
            request_serializer=rpc.request.SerializeToString,
            response_deserializer=rpc.response.FromString,
        )
        return self[name]


@dataclass(frozen=True, slots=True)
class Tls:
    """Paths of PEM files. Without `cacert`, the system's certificate authorities are trusted."""

    cacert: str = ""
    cert: str = ""
    key: str = ""


def open_channel(endpoint: str, tls: Tls | None = None, options: Options = OPTIONS) -> grpc.Channel:
    """Return a channel to one endpoint (see `parse_endpoint`).

    Raises:
        InvalidSetting: the endpoint or a file of `tls` is malformed.
        OSError: a file of `tls` cannot be read.
    """
    parsed = parse_endpoint(endpoint)
    credentials = TlsFiles(tls or Tls()).credentials() if uses_tls(parsed, tls) else None
    return dial(grpc, parsed.target, credentials, options)


def dial(api: Any, target: str, credentials: Any, options: Options) -> Any:
    """Return a channel of `api`, which is ``grpc`` or ``grpc.aio``."""
    if target.startswith("unix:"):  # a socket has no host name to check the certificate against
        options = (*options, ("grpc.default_authority", "localhost"))
    if api is grpc and sys.is_finalizing():
        return ending.dial(target, credentials, options)
    if credentials is None:
        return api.insecure_channel(target, options=options)
    return api.secure_channel(target, credentials, options=options)


def uses_tls(endpoint: Endpoint, tls: Tls | None) -> bool:
    return bool(endpoint.secure or (tls and endpoint.secure is None))


def may_get_password(advertised: Endpoint, given: Iterable[Endpoint], tls: Tls | None) -> bool:
    """Return whether to log in at a member's advertised address.

    Without TLS, any program may listen there, and the way may lead past the user's tunnel.
    """
    return uses_tls(advertised, tls) or any(
        each.target == advertised.target and not uses_tls(each, tls) for each in given
    )
