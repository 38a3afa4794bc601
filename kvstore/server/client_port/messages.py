"""gRPC's message framing: a compression flag, the length, and the message.

The texts of errors are grpc-go's.
"""

import zlib
from collections.abc import Sequence
from struct import Struct
from typing import Final
from urllib.parse import quote

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.server.http2.hpack import literal

PREFIX_BYTES: Final = 5
"""Length of a message's prefix: a flag, and the message's length in 4 bytes big-endian."""

MAX_RECV_BYTES: Final = 1_572_864 + 524_288
"""Default for the longest message: --max-request-bytes plus 512 KiB (GEN-17)."""

WINDOW_BITS: Final = {b"gzip": 31, b"deflate": 15}
"""zlib's `wbits` for each supported grpc-encoding."""

TRUNCATED: Final = Status(Code.INTERNAL, "unexpected EOF")
NO_MESSAGE: Final = Status(
    Code.INTERNAL, "cardinality violation: received no request message for non-client-streaming RPC"
)
_MANY_MESSAGES: Final = Status(
    Code.INTERNAL,
    "cardinality violation: received multiple request messages for non-client-streaming RPC",
)
_NOT_COMPRESSED: Final = Status(
    Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding"
)

_UNQUOTED: Final = "".join(chr(c) for c in range(0x20, 0x7F) if c != ord("%"))
"""Characters that grpc-message carries unchanged; all others are percent-encoded UTF-8."""

read_prefix = Struct(">BI").unpack_from


def framed(messages: Sequence[bytes]) -> bytes:
    """Return messages with their prefixes. They are never compressed."""
    return b"".join([part for m in messages for part in (len(m).to_bytes(PREFIX_BYTES, "big"), m)])


def unframed(data: bytes) -> list[bytes]:
    """Split length-prefixed messages: the inverse of `framed`."""
    messages = []
    offset = 0
    while offset < len(data):
        start = offset + PREFIX_BYTES
        offset = start + read_prefix(data, offset)[1]
        messages.append(data[start:offset])
    return messages


def only_message(body: bytes, limit: int, encoding: bytes) -> bytes:
    """Return the one message of a unary call's body. Raises EtcdError."""
    if not body:
        raise EtcdError(NO_MESSAGE)
    if len(body) < PREFIX_BYTES:
        raise EtcdError(TRUNCATED)
    flag, size = read_prefix(body)
    check_size(size, limit)
    if len(body) != PREFIX_BYTES + size:
        raise EtcdError(TRUNCATED if len(body) < PREFIX_BYTES + size else _MANY_MESSAGES)
    payload = body[PREFIX_BYTES:]
    return decompress(flag, payload, limit, encoding) if flag else payload


def check_size(size: int, limit: int) -> None:
    """Refuse a message that is too long, before it has arrived."""
    if size > limit:
        text = f"grpc: received message larger than max ({size} vs. {limit})"
        raise EtcdError(Status(Code.RESOURCE_EXHAUSTED, text))


def decompress(flag: int, payload: bytes, limit: int, encoding: bytes) -> bytes:
    """Decompress a flagged message, but never to more than the limit. Raises EtcdError."""
    if flag != 1:
        raise EtcdError(Status(Code.INTERNAL, f"grpc: received unexpected payload format {flag}"))
    bits = WINDOW_BITS.get(encoding)
    if bits is None:
        raise EtcdError(_NOT_COMPRESSED)
    inflate = zlib.decompressobj(bits)
    try:
        message = inflate.decompress(payload, limit + 1)
    except zlib.error as error:
        text = f"grpc: failed to decompress the received message: {error}"
        raise EtcdError(Status(Code.INTERNAL, text)) from None
    if len(message) > limit:
        text = (
            "grpc: received message after decompression larger than max "
            f"({len(message)} vs. {limit})"
        )
        raise EtcdError(Status(Code.RESOURCE_EXHAUSTED, text))
    if not inflate.eof or inflate.unused_data:
        text = "grpc: failed to decompress the received message: unexpected EOF"
        raise EtcdError(Status(Code.INTERNAL, text))
    return message


class Splitter:
    """Splits the body of a stream into messages, as it arrives."""

    def __init__(self, limit: int, encoding: bytes) -> None:
        self._limit = limit
        self._encoding = encoding
        self._buffer = b""
        self._at = 0

    def feed(self, data: bytes) -> None:
        self._buffer = self._buffer[self._at :] + data if self._at < len(self._buffer) else data
        self._at = 0

    @property
    def pending(self) -> int:
        """Number of buffered bytes that are not yet returned as messages."""
        return len(self._buffer) - self._at

    def next(self) -> bytes | None:
        """Return the next message, or None if it is incomplete. Raises EtcdError."""
        start = self._at + PREFIX_BYTES
        if len(self._buffer) < start:
            return None
        flag, size = read_prefix(self._buffer, self._at)
        check_size(size, self._limit)
        if len(self._buffer) < start + size:
            return None
        self._at = start + size
        payload = self._buffer[start : self._at]
        return decompress(flag, payload, self._limit, self._encoding) if flag else payload

    def next_batch(self, most: int) -> list[bytes]:
        """Return up to `most` buffered messages. Compressed or invalid ones are left to `next`."""
        buffer = self._buffer
        offset = self._at
        messages: list[bytes] = []
        while len(messages) < most and offset + PREFIX_BYTES <= len(buffer):
            flag, size = read_prefix(buffer, offset)
            start = offset + PREFIX_BYTES
            if flag or size > self._limit or start + size > len(buffer):
                break
            offset = start + size
            messages.append(buffer[start:offset])
        self._at = offset
        return messages

    def finish(self) -> None:
        """Check that the body does not end within a message. Raises EtcdError."""
        if self._at < len(self._buffer):
            raise EtcdError(TRUNCATED)


def status_fields(status: Status) -> bytes:
    """Return the HPACK-encoded grpc-status and grpc-message fields."""
    block = literal(b"grpc-status", b"%d" % status.code)
    if status.message:
        text = quote(status.message, safe=_UNQUOTED)
        if text != text.strip():  # a header value may not begin or end with a space
            text = text.replace(" ", "%20")
        block += literal(b"grpc-message", text.encode())
    return block
