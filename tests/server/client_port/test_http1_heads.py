"""A shared header section means what h11 would find in it."""

import h11
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.server.client_port import http1_heads
from kvstore.server.client_port.http1_heads import RequestHeads
from kvstore.server.http2.head import KEPT_BYTES

LINES = [
    b"Content-Length: N\r\n",
    b"content-length: N\r\n",
    b"CONTENT-LENGTH:N\r\n",
    b"Content-Length: N\n",
    b"Content-Length: 1\r\n",
    b"Content-Length: N, 1\r\n",
    b" , 1\r\n",
    b"X: Content-Length: N\r\n",
    b"Transfer-Encoding: chunked\r\n",
    b"Connection: close\r\n",
    b"Traceparent: N\r\n",
    b"Traceparent: \0N\r\n",
]


def section(*lines: bytes) -> bytes:
    return b"POST / HTTP/1.1\r\nHost: a\r\n%b\r\n" % b"".join(lines)


def by_h11(text):
    parser = h11.Connection(h11.SERVER)
    parser.receive_data(text)
    fields = list(parser.next_event().headers)
    length = int(dict(fields).get(b"content-length", 0))
    return without(fields, b"content-length", b"traceparent"), length


def without(fields, *names):
    return [(name, value) for name, value in fields if name not in names]


@given(st.lists(st.sampled_from(LINES), max_size=3))
@example([LINES[0], LINES[4]])
@example([LINES[0], LINES[6]])
@example([LINES[2]])
@example([LINES[10], LINES[6]])
@example([LINES[11]])
def test_an_earlier_request_changes_neither_the_length_nor_the_refusal_of_a_later_one(lines):
    heads = RequestHeads()
    for number in (b"1", b"2", b"10", b"+1", b"", b"1" * 21, b"1"):
        text = section(*lines).replace(b"N", number)
        try:
            expected = by_h11(text)
        except h11.RemoteProtocolError:
            with pytest.raises(h11.RemoteProtocolError):
                heads.of(text, secure=False)
        else:
            head, length = heads.of(text, secure=False)
            assert (without(head.fields, b"traceparent"), length) == expected


def test_sections_that_differ_only_in_length_and_tracing_are_shared():
    heads = RequestHeads()
    first, _ = heads.of(section(b"Content-Length: 1\r\n"), secure=False)
    assert heads.of(section(b"X-Request-Id: 7\r\n", b"Content-Length: 22\r\n"), secure=False) == (
        first,
        22,
    )


def test_a_section_that_came_over_tls_is_not_shared_with_plain_text():
    """The check of the Host field lets every host pass over TLS."""
    heads = RequestHeads()
    assert heads.of(section(), secure=True) != heads.of(section(), secure=False)


@pytest.mark.parametrize("line", [b"Transfer-Encoding: chunked", b"X: " + b"x" * KEPT_BYTES])
def test_chunked_and_long_sections_are_not_shared(line):
    heads, text = RequestHeads(), section(line, b"\r\n")
    assert heads.of(text, secure=False) != heads.of(text, secure=False)


def test_only_so_many_sections_are_kept(monkeypatch):
    monkeypatch.setattr(http1_heads, "CACHED_HEADS", 2)
    heads = RequestHeads()
    found = [heads.of(section(b"X: %d\r\n" % n), secure=False) for n in (0, 1, 0, 2, 0)]
    assert found[0] == found[2] != found[4]


def test_a_websocket_without_a_host_is_refused():
    with pytest.raises(h11.RemoteProtocolError):
        RequestHeads().of(b"GET / HTTP/1.0\r\nUpgrade: websocket\r\n\r\n", secure=False)


@pytest.mark.parametrize(
    ("target", "path", "query"),
    [
        (b"HTTP://a/version", "/version", ""),
        (b"https://a:1/version?x=1", "/version", "x=1"),
        (b"http://a?x=/version", "/", "x=/version"),
        (b"http://a", "/", ""),
        (b"/http://a/version", "/http://a/version", ""),
    ],
)
def test_a_target_may_be_a_whole_url(target, path, query):
    head, _ = RequestHeads().of(b"GET %b HTTP/1.1\r\nHost: a\r\n\r\n" % target, secure=False)
    assert (head.path, head.query) == (path, query)
