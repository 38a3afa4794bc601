"""Fuzz targets for the client transport: HTTP/2 frames, header blocks, and gRPC's framing."""

import zlib
from collections.abc import Sequence
from typing import Final

from hpack import Decoder as Reference
from hpack import Encoder, HPACKError

from kvstore.api.errors import EtcdError
from kvstore.server.client_port.connection import GrpcConnection
from kvstore.server.client_port.messages import Splitter, framed, only_message
from kvstore.server.http2 import frames
from kvstore.server.http2.frames import END_HEADERS, END_STREAM, PREFACE, frame
from kvstore.server.http2.head import Head, HeadCache
from kvstore.server.http2.hpack import BadBlock, Decoder, indexed, literal
from kvstore.server.http2.sending import Stream
from tests.fuzz.attempt import Target
from tests.fuzz.inputs import joined, pieces

_OPENING: Final = PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 100})
_STREAMED: Final = b"/streamed"
_LIMIT: Final = 4096
"""Longest gRPC message here."""

_Seen = tuple[list[tuple[int, Head, bytes | None]], str]
"""Requests as (stream, head, body), and why the connection has ended."""


def _connection(data: bytes) -> None:
    """Check that a connection behaves the same whether its bytes arrive whole or in pieces."""
    size, data = (data[0] or 1, data[1:]) if data else (1, b"")
    parts = [data[at : at + size] for at in range(0, len(data), size)]
    heads = HeadCache(_classify)
    whole = _serve(heads, [data])
    split = _serve(heads, parts)
    assert whole == split, f"as a whole {whole}, in pieces {split}"


def _classify(head: Head) -> None:
    head.streamed = head.path == _STREAMED


def _serve(heads: HeadCache, parts: Sequence[bytes]) -> _Seen:
    connection = GrpcConnection(heads)
    rest = b""
    for part in (_OPENING, *parts):
        rest += part
        while True:
            consumed = connection.receive(rest, 0.0)
            assert consumed or not connection.busy, "no progress"
            rest = rest[consumed:]
            if not connection.busy:
                break
    requests: list[tuple[int, Head, bytes | None]] = []
    for number, (section, body) in connection.take_requests().items():
        if isinstance(body, Stream):
            requests.append((number, section[0], body.read()))
            body.respond(b"\x88")
            body.write(b"answer" * 50)
            body.finish()
        else:
            requests.append((number, section[0], body))
            connection.send_response(number, body)
    connection.take()
    return requests, str(connection.failure or "")


def _request(path: bytes, *more: tuple[bytes, bytes]) -> bytes:
    fields = ((b":method", b"POST"), (b":scheme", b"http"), (b":path", path), *more)
    return b"".join(indexed(*field) for field in fields)


def _frame_seeds() -> list[bytes]:
    body = framed([b"\n\x01a"])
    block = _request(b"/whole", (b"te", b"trailers"), (b"grpc-timeout", b"1S"))
    again = b"\xc1\xc0\xbf\xbe"
    whole = frame(frames.HEADERS, END_HEADERS, 1, block) + frame(frames.DATA, END_STREAM, 1, body)
    second = frame(frames.HEADERS, END_HEADERS, 3, again) + frame(frames.DATA, END_STREAM, 3, body)
    third = frame(frames.HEADERS, END_HEADERS, 5, again) + frame(frames.DATA, END_STREAM, 5, body)
    streamed = frame(frames.HEADERS, 0, 1, _request(_STREAMED)[:9])
    streamed += frame(frames.CONTINUATION, END_HEADERS, 1, _request(_STREAMED)[9:])
    streamed += frame(frames.DATA, 0, 1, body) + frame(frames.HEADERS, 5, 1, literal(b"a", b"b"))
    others = (
        frame(frames.PING, 0, 0, bytes(8)) + frames.window_update(0, 9) + frames.window_update(1, 9)
    )
    ends = frames.rst_stream(1, frames.Error.CANCEL) + frames.goaway(0, frames.Error.NO_ERROR)
    padded = frame(frames.DATA, frames.PADDED, 1, b"\x02" + body + bytes(2))
    priority = frame(frames.PRIORITY, 0, 1, bytes(5))
    return [
        b"\x01" + whole + second + third,
        b"\x07" + streamed + others + ends,
        b"\x20" + whole[: -len(body) - 9] + padded + priority + frames.settings({4: 9, 5: 16384}),
    ]


def _decode_headers(data: bytes) -> None:
    """Decode blocks one after the other, and compare them with the library `hpack`."""
    ours = Decoder()
    theirs = Reference(max_header_list_size=1 << 30)
    for block in pieces(data):
        fields = ours.decode(block)
        try:
            expected = [(bytes(name), bytes(value)) for name, value in theirs.decode(block, True)]
        except HPACKError as error:
            raise AssertionError(f"hpack refuses {block!r}: {error!r}") from error
        assert fields == expected, f"{fields}, not {expected}"


def _block_seeds() -> list[bytes]:
    encoder = Encoder()
    huffman = [encoder.encode([(":path", f"/a/{n}"), ("te", "trailers")]) for n in (1, 1, 2)]
    return [
        joined([_request(b"/a"), b"\xbe\xbf\x82", literal(b"a", b"b")]),
        joined([b"\x3f\x11", *huffman]),
    ]


def _check_splitter(data: bytes) -> None:
    """Check that a body splits alike when fed whole or in pieces. Byte 0 is the piece size."""
    size, data = (data[0] or 1, data[1:]) if data else (1, b"")
    whole = _split([data])
    split = _split([data[at : at + size] for at in range(0, len(data), size)])
    assert whole == split, f"as a whole {whole}, in pieces {split}"


def _split(parts: Sequence[bytes]) -> tuple[list[bytes], str]:
    splitter = Splitter(_LIMIT, b"gzip")
    messages = list[bytes]()
    try:
        for part in parts:
            splitter.feed(part)
            messages += splitter.next_batch(2)
            while (message := splitter.next()) is not None:
                messages.append(message)
        splitter.finish()
    except EtcdError as error:
        return messages, str(error)
    return messages, ""


def _message(data: bytes) -> None:
    """Read a unary call's body in each encoding."""
    for encoding in (b"", b"gzip", b"deflate"):
        try:
            assert len(only_message(data, _LIMIT, encoding)) <= _LIMIT
        except EtcdError:
            continue


def _compressed(bits: int, content: bytes) -> bytes:
    packer = zlib.compressobj(wbits=bits)
    message = packer.compress(content) + packer.flush()
    return b"\x01" + framed([message])[1:]


def _message_seeds() -> list[bytes]:
    return [framed([b"\n\x01a"]), _compressed(31, b"a" * 50), _compressed(15, b"a" * 9000)]


def _stream_seeds() -> list[bytes]:
    body = framed([b"a", b"", b"bc"])
    return [b"\x01" + body, b"\x03" + body + _compressed(31, b"a" * 50) + body]


TARGETS: Final = (
    Target("http2-frames", _connection, _frame_seeds),
    Target("http2-headers", _decode_headers, _block_seeds, (BadBlock,)),
    Target("grpc-stream", _check_splitter, _stream_seeds),
    Target("grpc-message", _message, _message_seeds),
)
