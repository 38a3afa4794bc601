"""Stores the terms of applied entries, so that they stay known after log compaction.

With tagged terms (`raft.rollbacks`), an index and a term identify an entry and all before it. So
one entry shows whether two members' logs have forked, however far one of them lags.

The META table has a row for each leader from the first tagged term on: the key is ``term/`` and the
index of its first entry, the value is its term (both 8 bytes, big-endian). No row is ever dropped,
because a directory can be rolled back to a backup of any age. A leader's further empty entries
(`node.log_stall`) repeat its term in rows of their own.
"""

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final, NamedTuple

from kvstore.server.storage.backend.contract import META, Backend, Readable
from raft import EntryTerm, untagged

_PREFIX: Final = b"term/"
_END: Final = b"term0"
SOME_UNTAGGED: Final = EntryTerm(0)
"""Placeholder for the term of a compacted entry from before the first tagged term."""


class Position(NamedTuple):
    log_index: int
    term: EntryTerm


def load_terms(tables: Readable) -> Iterator[Position]:
    """Yield the first entry of each stored term, oldest first."""
    for key, value in tables.scan(META, _PREFIX, _END):
        index, term = (int.from_bytes(raw, "big") for raw in (key[len(_PREFIX) :], value))
        yield Position(index, EntryTerm(term))


class AppliedTerms:
    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._first_indexes: list[int] = []
        self._terms: list[EntryTerm] = []

    def load(self) -> None:
        for index, term in load_terms(self._backend):
            self._first_indexes.append(index)
            self._terms.append(term)

    def delete(self) -> None:
        """Delete the stored terms, when the database gets a new log."""
        for key in [key for key, _ in self._backend.scan(META, _PREFIX, _END)]:
            self._backend.delete(META, key)

    def begin(self, index: int, term: EntryTerm) -> None:
        """Record that `term` begins at log index `index`."""
        # Skip terms before the first tagged one, as did the releases that wrote them.
        if self._terms or _is_tagged(term):
            self._first_indexes.append(index)
            self._terms.append(term)
            self._backend.put(META, _PREFIX + index.to_bytes(8, "big"), term.to_bytes(8, "big"))

    def at(self, index: int) -> EntryTerm:
        row = bisect_right(self._first_indexes, index)
        return self._terms[row - 1] if row else SOME_UNTAGGED


def differ(one: EntryTerm, other: EntryTerm) -> bool:
    """Return whether two entries at the same index are known to differ, by their terms."""
    if SOME_UNTAGGED in (one, other):
        return _is_tagged(one) or _is_tagged(other)
    return one != other


def _is_tagged(term: EntryTerm) -> bool:
    return EntryTerm(untagged(term)) != term
