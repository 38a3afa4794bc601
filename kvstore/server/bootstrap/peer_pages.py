"""Blocking HTTP GET requests to a peer URL."""

from __future__ import annotations

import http.client
import socket
import ssl

from kvstore.server.members.urls import is_tls, is_unix, split_host_port
from kvstore.server.peer.secure import without_idle_auto
from kvstore.server.sockets import unix_path
from kvstore.tls.contexts import ClientTls
from kvstore.tls.settings import TlsSettings

MAX_RESPONSE_BYTES = 4 * 1024 * 1024


class _UnixConnection(http.client.HTTPConnection):
    """HTTP over a unix socket, inside of TLS if there is a context for it."""

    def __init__(self, path: str, timeout_s: float, context: ssl.SSLContext | None) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path
        self._context = context

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(self._path)
        if self._context is not None:
            self.sock = self._context.wrap_socket(self.sock, server_hostname=self.host)


def _connection(url: str, tls: TlsSettings, timeout_s: float) -> http.client.HTTPConnection:
    context = ClientTls(without_idle_auto(tls)).context() if is_tls(url) else None
    if is_unix(url):
        return _UnixConnection(unix_path(url), timeout_s, context)
    host, port = split_host_port(url)
    if context is not None:
        return http.client.HTTPSConnection(host, port, timeout=timeout_s, context=context)
    return http.client.HTTPConnection(host, port, timeout=timeout_s)


def get(
    url: str, path: str, tls: TlsSettings, timeout_s: float
) -> tuple[bytes, http.client.HTTPMessage]:
    """Send a GET request. Raises OSError, ValueError."""
    connection = _connection(url, tls, timeout_s)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read(MAX_RESPONSE_BYTES + 1)
    except http.client.HTTPException as error:
        raise OSError(str(error)) from error
    finally:
        connection.close()
    if response.status != http.client.OK or len(body) > MAX_RESPONSE_BYTES:
        raise OSError(f"status {response.status}, {len(body)} bytes")
    return body, response.headers
