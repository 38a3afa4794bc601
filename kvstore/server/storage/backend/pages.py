"""Check the pages of an LMDB file before LMDB reads them.

LMDB trusts its file. A page of zeros ends the process by an assertion, and a page beyond the end of
the file by SIGBUS. A misplaced page is served as if it were the right one. With a wrong list of
free pages, the next commit overwrites pages in use. One walk over all trees detects these. Only the
structure is checked here. Values have checksums, and the sums of these detect outdated pages
(`backend.readonly`).

The trade-off: each page is read twice at start, which then takes an eighth longer.

Layout of LMDB 0.9 on 64 bits, in the byte order of the machine:

    page      u64 number | u16 | u16 kind | u16 lower | u16 upper
              | u16 offset of each node, up to `lower` | nodes, from `upper` to the end of the page
    node      u32 size of the value | u16 flags | u16 size of the key | key | value,
              padded to an even size; in a branch: u48 number of the child | u16 size | key
    overflow  pages with one large value after the header of the first; its node has their number
    tree      u32 | u16 flags | u16 depth | u64 each: branch, leaf, overflow pages, entries, root
    meta      header of a page | u32 magic | u32 version | u64 | u64 | tree of free pages, with the
              page size as its first field | tree of tables | u64 last page | u64 transaction
"""

import mmap
import os
import struct
from collections.abc import Iterator
from itertools import pairwise
from struct import Struct
from typing import Final, NamedTuple

from kvstore.server.storage.errors import BackendFailed, CorruptBackend

PAGE: Final = Struct("=QHHHH")
NODE: Final = Struct("=HHHH")
TREE: Final = Struct("=IHHQQQQQ")
_META: Final = Struct("=II16x48s48sQQ")
_NUMBER: Final = Struct("=Q")

_MAGIC: Final = 0xBEEFC0DE
_VERSION: Final = 1
_META_PAGES: Final = 2
NO_PAGE: Final = 2**64 - 1
"""The root page number of an empty tree."""
_BRANCH = 1
_LEAF = 2
_OVERFLOW = 4
_BIG = 1
"""Node flag: the value is in overflow pages."""
_TABLE = 2
"""Node flag: the value is a table's tree."""
_ORDERS: Final = 0x7F
"""Mask of the tree flags that set the key order. With none set, keys are compared as bytes."""
_NUMBERS: Final = 8
"""The tree flag for integer keys, which the tree of free pages has."""
_AFTER_ALL_KEYS: Final = b"\xff" * 512


class Tree(NamedTuple):
    page_bytes: int
    flags: int
    depth: int
    branch_pages: int
    leaf_pages: int
    overflow_pages: int
    entries: int
    root: int


class _Meta(NamedTuple):
    """The content of a meta page, which describes one commit."""

    free: Tree
    tables: Tree
    last_page: int


def is_lmdb(head: bytes) -> bool:
    return head.startswith(struct.pack("=I", _MAGIC), PAGE.size)


def check_pages(path: str) -> None:
    """Check the structure of a file that nobody is writing.

    An empty file, or one in another format, is left to LMDB, which has its own error for it.

    Raises:
        CorruptBackend: names the page and what is wrong with it.
        BackendFailed: the file cannot be read.
    """
    try:
        with open(path, "rb", buffering=0) as file:
            if not os.fstat(file.fileno()).st_size:
                return
            with (
                mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as mapped,
                memoryview(mapped) as content,
            ):
                _check(path, content)
    except OSError as error:
        raise BackendFailed("read", path, error) from error


def _check(path: str, content: memoryview) -> None:
    try:
        meta = last_commit(content)
        if meta is not None:
            with content[: len(content) & -2].cast("H") as words:
                _Walk(path, content, words, meta).check()
    except (IndexError, struct.error) as error:
        reason = "it refers to data beyond its end; was it cut short?"
        raise CorruptBackend("", b"", f"{path}: {reason} ({len(content)} bytes)") from error


def last_commit(content: memoryview) -> _Meta | None:
    """Return the content of the newer meta page, None if the file has another format."""
    commits: list[tuple[int, _Meta]] = []
    page_bytes = 0
    for page in range(_META_PAGES):
        magic, version, free, tables, last_page, transaction = _META.unpack_from(
            content, page * page_bytes + PAGE.size
        )
        if (magic, version) != (_MAGIC, _VERSION):
            return None
        meta = _Meta(Tree(*TREE.unpack(free)), Tree(*TREE.unpack(tables)), last_page)
        page_bytes = meta.free.page_bytes
        commits.append((transaction, meta))
    return max(commits, key=lambda commit: commit[0])[1]


class _Walk:
    """One walk over all trees. It marks visited pages, because each page may be used only once.

    Raises `CorruptBackend`, and `IndexError` or `struct.error` if a reference leads outside the
    file.
    """

    def __init__(self, path: str, content: memoryview, words: memoryview[int], meta: _Meta) -> None:
        """`words` is a view of `content` as 16-bit integers."""
        self._path = path
        self._content = content
        self._words = words
        self._meta = meta
        self._page_bytes = meta.free.page_bytes
        if not self._page_bytes:
            raise self._damaged(0, "its page size is 0")
        # Free pages at the end may be missing from the file, but never more than half of all pages.
        if meta.last_page * self._page_bytes > 2 * len(content):
            raise IndexError("last page")
        self._visited = bytearray(meta.last_page + 1)
        self._visited[:_META_PAGES] = b"\1" * _META_PAGES

    def check(self) -> None:
        for leaf in self._check_tree(self._meta.tables):
            for flags, _, value in self._nodes(leaf):
                if flags != _TABLE:
                    raise self._damaged(leaf, "it has a value in place of a table")
                self._check_tree(Tree(*TREE.unpack_from(self._content, value)))
        transaction = 0
        for leaf in self._check_tree(self._meta.free, ordered=False):
            for flags, size, value in self._nodes(leaf):
                earlier, transaction = transaction, self._number(value - _NUMBER.size)  # the key
                if transaction <= earlier:
                    raise self._damaged(leaf, "its keys are out of order")
                self._check_free(leaf, flags, size, value)

    def _check_free(self, leaf: int, flags: int, size: int, value: int) -> None:
        """Check one list of free pages: their count, then their numbers in falling order."""
        if flags == _BIG:
            value = self._number(value) * self._page_bytes + PAGE.size
        pages = struct.unpack_from(f"={size // _NUMBER.size}Q", self._content, value)
        free = list(pages[1 : 1 + pages[0]])
        for page in free:
            self._visit(page)
        # LMDB relies on the order when it looks for a run of free pages.
        if len(free) != pages[0] or free != sorted(free, reverse=True):
            raise self._damaged(leaf, "its list of free pages is invalid")

    def _check_tree(self, tree: Tree, *, ordered: bool = True) -> list[int]:
        """Check a tree and return its leaves in order.

        `ordered` means that keys sort as bytes, as they do in all but the tree of free pages.
        """
        if tree.flags & _ORDERS != (0 if ordered else _NUMBERS):
            raise self._damaged(tree.root, f"the tree below it has the flags {tree.flags}")
        if tree.root == NO_PAGE:
            return []
        pages = [tree.root]
        bounds = [b"", _AFTER_ALL_KEYS]
        for _ in range(tree.depth - 1):
            pages, bounds = self._check_branches(pages, bounds)
        entries = self._check_leaves(pages, bounds, ordered=ordered)
        if entries != tree.entries:
            raise self._damaged(tree.root, f"{entries} of {tree.entries} entries found below it")
        return pages

    def _check_branches(
        self, pages: list[int], bounds: list[bytes]
    ) -> tuple[list[int], list[bytes]]:
        """Check one level of branch pages. Return their children and the children's key bounds.

        The keys of `pages[i]` are in [bounds[i], bounds[i + 1]).
        """
        children: list[int] = []
        starts: list[bytes] = []
        for page, start in zip(pages, bounds[:-1], strict=True):
            self._visit(page)
            offsets = self._header(page, _BRANCH)[1]
            children += [self._child(page, offset) for offset in offsets]
            # A branch has no key for its first child.
            starts += [start, *(self._key(page, offset) for offset in offsets[1:])]
        return children, [*starts, bounds[-1]]

    def _check_leaves(self, pages: list[int], bounds: list[bytes], *, ordered: bool) -> int:
        """Check the lowest level of a tree and return the number of entries."""
        content = self._content
        unpack_node = NODE.unpack_from
        header = NODE.size
        entries = 0
        for page, (start, end) in zip(pages, pairwise(bounds), strict=True):
            self._visit(page)
            upper, offsets = self._header(page, _LEAF)
            entries += len(offsets)
            first = page * self._page_bytes
            # Nodes must fill a page without gaps. If they do, each node is complete.
            at = first + upper
            for offset in sorted(offsets):
                if first + offset != at:
                    break
                low, high, flags, key = unpack_node(content, at)
                if flags == _BIG:
                    self._check_overflow(page, low | high << 16, at + header + key)
                    low = _NUMBER.size
                    high = 0
                at += (header + key + low + (high << 16) + 1) & -2
            if at != first + self._page_bytes:
                raise self._damaged(page, "its entries overlap or leave gaps")
            if ordered and not (
                start <= self._key(page, offsets[0]) and self._key(page, offsets[-1]) < end
            ):
                raise self._damaged(page, "its keys are out of range")
        return entries

    def _check_overflow(self, page: int, size: int, position: int) -> None:
        """Check the pages of one large value. The number of its first page is at `position`."""
        first = self._number(position)
        count = (PAGE.size + size - 1) // self._page_bytes + 1
        if (first + count) * self._page_bytes > len(self._content):
            raise IndexError("end of a value")
        for number in range(first, first + count):
            self._visit(number)
        number, _, kind, _, _ = PAGE.unpack_from(self._content, first * self._page_bytes)
        if (number, kind) != (first, _OVERFLOW):
            raise self._damaged(first, f"it does not hold the value that page {page} refers to")

    def _header(self, page: int, kind: int) -> tuple[int, list[int]]:
        """Check a page's header. Return where its nodes begin, and their offsets in key order."""
        start = page * self._page_bytes
        number, _, actual_kind, lower, upper = PAGE.unpack_from(self._content, start)
        if number != page or actual_kind != kind:
            raise self._damaged(page, f"found page {number} of kind {actual_kind} instead")
        if not PAGE.size < lower <= upper < self._page_bytes:
            raise self._damaged(page, "its header is invalid")
        return upper, self._words[(start + PAGE.size) // 2 : (start + lower) // 2].tolist()

    def _nodes(self, leaf: int) -> Iterator[tuple[int, int, int]]:
        """Yield flags, size and position of each value in a checked leaf."""
        for offset in self._header(leaf, _LEAF)[1]:
            at = leaf * self._page_bytes + offset
            low, high, flags, key = NODE.unpack_from(self._content, at)
            yield flags, low | high << 16, at + NODE.size + key

    def _key(self, page: int, offset: int) -> bytes:
        at = page * self._page_bytes + offset + NODE.size
        return bytes(self._content[at : at + self._words[at // 2 - 1]])

    def _child(self, page: int, offset: int) -> int:
        low, middle, high, _ = NODE.unpack_from(self._content, page * self._page_bytes + offset)
        return int(low | middle << 16 | high << 32)

    def _number(self, position: int) -> int:
        return int(_NUMBER.unpack_from(self._content, position)[0])

    def _visit(self, page: int) -> None:
        """Mark a page as used. Raise an error if it already is."""
        if self._visited[page]:
            raise self._damaged(page, "it is used twice")
        self._visited[page] = 1

    def _damaged(self, page: int, reason: str) -> CorruptBackend:
        return CorruptBackend("", b"", f"{self._path}, page {page}: {reason}")
