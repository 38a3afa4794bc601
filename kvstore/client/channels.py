"""Plain grpcio channels to one member.

Tests and fault injection must see every answer of a member unaltered: they use `Rpcs` on a channel
of their own, synchronous or asyncio.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

import grpc

from kvstore.client.endpoints import Endpoint, parse_endpoint
from kvstore.client.errors import InvalidSetting
from kvstore.rpcs import find_rpc

Options = Sequence[tuple[str, int | str]]

OPTIONS: Final[Sequence[tuple[str, int]]] = (
    ("grpc.enable_retries", 0),  # gRPC would repeat writes as well
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 5000),  # in truth, the time allowed for one attempt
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
        asked = "stream" if rpc.client_streaming else "unary"
        answered = "stream" if rpc.server_streaming else "unary"
        self[name] = getattr(self._channel, f"{asked}_{answered}")(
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
    return dial(grpc, parsed.target, load_credentials(parsed, tls), options)


def dial(api: Any, target: str, credentials: Any, options: Options) -> Any:
    """Return a channel of `api`, which is ``grpc`` or ``grpc.aio``."""
    if target.startswith("unix:"):  # the name that a certificate is checked against
        options = (*options, ("grpc.default_authority", "localhost"))
    if credentials is None:
        return api.insecure_channel(target, options=options)
    return api.secure_channel(target, credentials, options=options)


def load_credentials(endpoint: Endpoint, tls: Tls | None) -> grpc.ChannelCredentials | None:
    """Return the TLS credentials for an endpoint, or None for plain text."""
    if not (endpoint.secure or (tls and endpoint.secure is None)):
        return None
    files = tls or Tls()
    if not hasattr(files, "cacert"):
        raise TypeError(f"tls must be Tls(cacert, cert, key), not {tls!r}")
    pem = [_read_pem(path) for path in (files.cacert, files.key, files.cert)]
    if bool(files.cert) != bool(files.key):  # grpcio would abort the process
        raise InvalidSetting("a client certificate needs both files: cert and key")
    return grpc.ssl_channel_credentials(*pem)


def _read_pem(path: str) -> bytes | None:
    if not path:
        return None
    with open(path, "rb") as file:
        pem = file.read()
    if b"-----BEGIN " not in pem:
        raise InvalidSetting(f"{path} is not a PEM file")
    return pem
