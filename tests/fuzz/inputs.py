"""Turns a fuzzer's input into a list of pieces, damage to a file, or a file."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from kvstore.system.files import temporary_file

_OFFSET_BYTES: Final = 3


def pieces(data: bytes) -> list[bytes]:
    """Split an input into pieces, each preceded by its length in one byte."""
    parts = []
    at = 0
    while at < len(data):
        end = at + 1 + data[at]
        parts.append(data[at + 1 : end])
        at = end
    return parts


def joined(parts: Iterable[bytes]) -> bytes:
    """Encode parts so that `pieces` splits them again. Each is truncated to 255 bytes."""
    return b"".join(bytes((min(len(part), 255),)) + part[:255] for part in parts)


def damaged(content: bytes, data: bytes) -> bytes:
    """Overwrite parts of a valid file: each of the `pieces` is an offset of 3 bytes and new bytes.

    So a failing input is a few bytes long, and not a whole file.
    """
    changed = bytearray(content)
    for piece in pieces(data):
        at = int.from_bytes(piece[:_OFFSET_BYTES], "big") % len(content)
        new = piece[_OFFSET_BYTES:][: len(content) - at]
        changed[at : at + len(new)] = new
    return bytes(changed)


def unchanged(content: bytes, step: int, size: int) -> bytes:
    """Return a seed input for `damaged` that targets the page headers, but changes nothing.

    It overwrites the first `size` bytes of each page of `step` bytes with the same bytes.
    """
    starts = range(0, len(content), step)
    return joined(at.to_bytes(_OFFSET_BYTES, "big") + content[at : at + size] for at in starts)


@contextmanager
def file_of(content: bytes) -> Iterator[str]:
    """Yield the path of a temporary in-memory file with this content."""
    with temporary_file(content) as path:
        yield path
