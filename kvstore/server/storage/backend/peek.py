"""Reads one small value from the file of a backend that another process may be writing.

LMDB offers two ways, and both are unsafe here. With its lock, a reader that is stopped keeps the
member from reusing pages. Without it, a reused page can crash the reader. So this module follows
the tree itself (`pages` has the layout), and trusts a value only if its checksum matches.
"""

import os
import struct
from bisect import bisect_right
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

from kvstore.server.storage.backend.pages import NODE, PAGE, TREE, Tree, last_commit
from kvstore.server.storage.backend.readonly import CRC, CRC_BYTES, SEEDS

_MAX_PAGE_BYTES: Final = 64 << 10


def peek(path: Path, table: str, key: bytes) -> bytes | None:
    """Return a value that a key has had recently. Return None if that fails, for any reason."""
    with suppress(OSError, OverflowError, LookupError, struct.error), path.open("rb") as file:
        descriptor = file.fileno()
        meta = last_commit(memoryview(os.pread(descriptor, 2 * _MAX_PAGE_BYTES, 0)))
        if meta is None:
            return None
        page_bytes = min(meta.free.page_bytes, _MAX_PAGE_BYTES)
        tree = Tree(*TREE.unpack(_find(descriptor, page_bytes, meta.tables, table.encode())))
        stored = _find(descriptor, page_bytes, tree, key)
        value = stored[CRC_BYTES:]
        if CRC.unpack_from(stored)[0] == crc32(value, crc32(key, SEEDS[table])):
            return value
    return None


def _find(descriptor: int, page_bytes: int, tree: Tree, key: bytes) -> bytes:
    """Return the value of the last key that is not after `key`. Raises LookupError."""
    number = tree.root
    for level in range(1, tree.depth + 1):
        page = os.pread(descriptor, page_bytes, number * page_bytes)
        count = (PAGE.unpack_from(page)[3] - PAGE.size) // 2
        starts = [at + NODE.size for at in struct.unpack_from(f"={count}H", page, PAGE.size)]
        nodes = [NODE.unpack_from(page, start - NODE.size) for start in starts]
        keys = [page[start : start + node[3]] for start, node in zip(starts, nodes, strict=True)]
        found = bisect_right(keys, key, 1) - 1  # a branch has no key for its first child
        low, middle, high, key_bytes = nodes[found]
        if level == tree.depth:
            return page[starts[found] + key_bytes :][: low | middle << 16]
        number = low | middle << 16 | high << 32
    raise KeyError(key)
