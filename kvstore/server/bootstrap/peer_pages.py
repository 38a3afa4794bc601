"""Blocking HTTP GET requests to a peer URL, with `h11`, which a member has loaded anyway."""

import socket
from collections.abc import Mapping
from contextlib import ExitStack

import h11

from kvstore.server.membership.urls import is_tls, is_unix, split_host_port
from kvstore.server.peer.secure import without_idle_auto
from kvstore.server.sockets import unix_path
from kvstore.tls.contexts import ClientTls
from kvstore.tls.settings import TlsSettings

MAX_RESPONSE_BYTES = 4 * 1024 * 1024


def get(url: str, path: str, tls: TlsSettings, timeout_s: float) -> tuple[bytes, Mapping[str, str]]:
    """Return a page and its headers, with names in Title-Case. Raises OSError, ValueError."""
    context = ClientTls(without_idle_auto(tls)).context() if is_tls(url) else None
    with ExitStack() as opened:
        if is_unix(url):
            host = authority = "localhost"
            connection = opened.enter_context(socket.socket(socket.AF_UNIX))
            connection.settimeout(timeout_s)
            connection.connect(unix_path(url))
        else:
            host, port = split_host_port(url)
            name = f"[{host.partition('%')[0]}]" if ":" in host else host.encode("idna").decode()
            authority = f"{name}:{port}"
            connection = opened.enter_context(socket.create_connection((host, port), timeout_s))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            connection = opened.enter_context(context.wrap_socket(connection, server_hostname=host))
        try:
            return _request(connection, authority, path)
        except h11.ProtocolError as error:
            raise OSError(f"no complete HTTP response: {error}") from error


def _request(connection: socket.socket, authority: str, path: str) -> tuple[bytes, dict[str, str]]:
    http = h11.Connection(h11.CLIENT, MAX_RESPONSE_BYTES)
    sent = [("Host", authority), ("Accept-Encoding", "identity")]
    request = h11.Request(method="GET", target=path, headers=sent)
    connection.sendall(http.send(request))
    status = 0
    headers = {}
    body = bytearray()
    while len(body) <= MAX_RESPONSE_BYTES:
        match http.next_event():
            case h11.NEED_DATA:
                http.receive_data(connection.recv(65_536))
            case h11.Response(status_code=status, headers=fields):
                headers = {name.decode().title(): value.decode("latin-1") for name, value in fields}
            case h11.InformationalResponse():
                pass
            case h11.Data(data=data):
                body += data
            case h11.EndOfMessage() if status == 200:
                return bytes(body), headers
            case _:
                break
    raise OSError(f"status {status}, {len(body)} bytes")
