"""Fuzz targets for the peer protocol: handshakes, frames, entries, and snapshot chunks."""

from collections.abc import Sequence
from typing import Final

from kvstore.server.peer import codec, handshake
from kvstore.server.peer.codec import FrameReader, FrameType
from kvstore.server.peer.handshake import Handshake, Purpose, Verdict
from kvstore.server.storage.backend.contract import LEASES
from kvstore.server.storage.codec import decode_entries, encode_entries
from kvstore.server.storage.errors import CodecError
from kvstore.server.storage.snapshot_stream import decode_chunk, encode_chunk
from raft import ConfState, Entry, EntryTerm, Message, MessageKind, SnapshotMeta
from tests.fuzz.attempt import Target

ENTRIES: Final[Sequence[Entry]] = [
    (EntryTerm(3), 0, b""),
    (EntryTerm(3), 1, b"first"),
    (EntryTerm(4), 2, b"second" * 9),
]
META: Final = SnapshotMeta(12, EntryTerm(3), ConfState((1, 2), (), (3,), (), False))

_DECODERS: Final = {
    FrameType.MESSAGE: codec.decode_message,
    FrameType.CALL: codec.decode_call,
    FrameType.REPLY: codec.decode_reply,
}


def _frames(data: bytes) -> None:
    """Check that a stream decodes the same whole and byte by byte."""
    whole = _read([data])
    split = _read([data[at : at + 1] for at in range(len(data))])
    assert whole == split, f"as a whole {whole}, in pieces {split}"


def _read(parts: Sequence[bytes]) -> tuple[list[object], str] | None:
    reader = FrameReader()
    frames = list[object]()
    try:
        for part in (*parts, b"\0"):  # an extra byte forces the check of a final length field
            for kind, body in reader.feed(part):
                if kind in _DECODERS:
                    frames.append(_DECODERS[FrameType(kind)](body))
    except CodecError:
        return None  # the connection closes, so the earlier frames do not matter
    return frames, str(reader.held)


def _frame_seeds() -> list[bytes]:
    append = Message(MessageKind.APPEND, 1, 2, 4, EntryTerm(3), 7, ENTRIES, 6)
    install = Message(MessageKind.SNAPSHOT, 1, 2, 4, snapshot=META)
    heartbeat = Message(MessageKind.HEARTBEAT, 1, 2, 4, commit=6, context=9)
    return [
        codec.encode_message(append) + codec.encode_message(heartbeat),
        codec.encode_message(install),
        codec.encode_call(1, 2, b"request") + codec.encode_reply(1, 0, b"answer"),
    ]


def _handshake(data: bytes) -> None:
    """Read a handshake, and check the versions in it."""
    parsed = handshake.take_handshake(data)
    if parsed is not None:
        shake, size = parsed
        assert size <= len(data)
        handshake.problem_with(shake.from_id, shake.support, 1)


def _handshake_seeds() -> list[bytes]:
    shake = Handshake(1, Purpose.STREAM, 5, 6, 7, ("http://a:1", "http://b:2"))
    return [
        shake._replace(version=handshake.PROTOCOL_VERSION).encode(),
        shake._replace(version=handshake.PROTOCOL_VERSION, urls=()).encode(),
    ]


def _response_seeds() -> list[bytes]:
    return [
        handshake.encode_response(Verdict.ACCEPTED),
        handshake.encode_response(Verdict.REFUSED, "unknown cluster"),
    ]


def _entries(data: bytes) -> None:
    """Check that decoded entries survive a round trip."""
    first, entries, _ = decode_entries(data)
    assert decode_entries(encode_entries(first, entries))[:2] == (first, entries)


def _chunk(data: bytes) -> None:
    """Check that a decoded chunk encodes to the same bytes."""
    table, pairs = decode_chunk(data)
    assert not pairs or encode_chunk(table, pairs) == data


TARGETS: Final = (
    Target("peer-frames", _frames, _frame_seeds),
    Target("peer-handshake", _handshake, _handshake_seeds, (CodecError,)),
    Target("peer-answer", handshake.take_response, _response_seeds, (CodecError,)),
    Target(
        "entries",
        _entries,
        lambda: [encode_entries(7, ENTRIES), encode_entries(1, ENTRIES[:1])],
        (CodecError,),
    ),
    Target(
        "snapshot-chunk",
        _chunk,
        lambda: [encode_chunk(LEASES, [(b"a", b"1"), (b"b", b"")])],
        (ValueError,),
    ),
)
