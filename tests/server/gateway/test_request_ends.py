"""Where an HTTP/1.1 request ends, and what becomes of the bytes after it."""

import socket

import pytest

from tests.server.gateway.server import Running, raw

PUT = b"POST /v3/kv/put %b\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}"
CHUNKED = b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n%b\r\n0\r\n\r\n"
UPGRADE = (
    b"GET /v3/watch HTTP/1.1\r\nHost: %b\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: %b\r\n\r\n"
)


@pytest.fixture
def server():
    with Running() as running:
        yield running


@pytest.mark.parametrize(
    "last",
    [PUT % b"HTTP/1.0", PUT % b"HTTP/1.1\r\nConnection: close", CHUNKED % b"Content-Length: 5\r\n"],
)
@pytest.mark.parametrize("rest", [b"\r\n", b"junk", PUT % b"HTTP/1.1"])
def test_input_after_the_last_request_is_discarded(server, last, rest):
    for count in (1, 2):  # the second may take the shortcut
        with raw(server.port) as connection:
            connection.socket.sendall(last + rest)
            status, fields = connection.head()
            assert (status, fields["connection"]) == (200, "close")
            connection.body(fields)
            assert connection.read_chunk() == b""
        assert len(server.service.calls) == count


def test_a_chunked_request_leaves_the_connection_open(server):
    with raw(server.port) as connection:
        connection.socket.sendall(CHUNKED % b"" * 2)
        assert [connection.answer()[0] for _ in range(2)] == [200, 200]


def test_late_input_does_not_refuse_a_call_that_has_begun(server):
    with raw(server.port) as connection:
        connection.post("/v3/kv/compaction", b"{}", "Connection: close", "Grpc-Timeout: 200m")
        server.await_seen("started")
        connection.socket.sendall(b"\r\n")
        assert connection.answer()[0] == 504


@pytest.mark.parametrize(
    ("request_", "status", "cause"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", 400, b"Host"),
        (b"GET / HTTP/1.1\r\nHost: a\r\nContent-Length: x\r\n\r\n", 400, b"Content-Length"),
        (b"GET / HTTP/1.1\r\nHo", 400, b"in the middle of the request"),
        (UPGRADE % (b"a", b"12"), 426, b"Sec-WebSocket-Version"),
        (UPGRADE % (b"\xff", b"13"), 400, b"Host"),
        (UPGRADE % (b"a", b"13\r\nContent-Length: 1"), 400, b"no body"),
    ],
)
def test_a_refusal_names_its_cause(server, request_, status, cause):
    with raw(server.port) as connection:
        connection.socket.sendall(request_)
        connection.socket.shutdown(socket.SHUT_WR)
        answer = connection.answer()
    assert answer[0] == status
    assert cause in answer[1]


def test_a_websocket_takes_early_frames_and_goes_on_after_an_empty_message(server):
    body = b'{"create_request":{"watch_id":7}}'
    frames = b"".join(bytes([0x81, 0x80 + len(each), 0, 0, 0, 0]) + each for each in (b"", body))
    with raw(server.port) as connection:
        connection.socket.sendall(UPGRADE % (b"a", b"13") + frames)
        received = b""
        while b'"watch_id":"7"' not in received:
            received += (more := connection.socket.recv(4096))
            assert more
