"""Measures how far each row of a timeline is from some starting rows.

Distance counts links, not seconds, so it depends neither on the program's pace nor on what
unrelated processes do meanwhile. A row is linked to:

- the previous and next row of its process, and the previous and next write of its process;
- the previous and next write of its keys, and for a write, the next read of them;
- the rows that share a rare word with it, such as a job's id, which follows data across keys.
"""

import heapq
import re
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Final

from kvstore.cluster.recording.run import Line
from kvstore.testing.report.program_log import Kind
from kvstore.testing.simulation.rows import Row

STEP: Final = 2
"""The length of a link between neighbours."""
WORD_STEP: Final = 3
NUMBER_STEP: Final = 5
"""The length of a link by a bare number, which two rows may share by chance."""
MAX_DISTANCE: Final = 8
RARE: Final = 8
"""A word is rare if at most this many rows have it."""
_WORD: Final = re.compile(r"\w+(?:[-.]\w+)*")

Start = tuple[int, int]
"""A distance, and the index of the row that has it."""


def words_in(text: str) -> list[str]:
    """Return the distinct words of a text. Numbers lose their padding."""
    found = (word.lstrip("0") or "0" if word.isdecimal() else word for word in _WORD.findall(text))
    return list(dict.fromkeys(found))


class Links:
    """The links between rows, which are given by their indexes.

    Attributes:
        by_word: the rows that have each word in a key, a value or a line of output.
    """

    def __init__(self, rows: Sequence[Row]) -> None:
        self._rows = rows
        self._chains: dict[Hashable, list[int]] = defaultdict(list)
        self.by_word: dict[str, list[int]] = defaultdict(list)
        for index, row in enumerate(rows):
            for chain in _chains(row) if not row.is_upkeep else ():
                self._chains[chain].append(index)
            for word in _words(row):
                self.by_word[word].append(index)

    def of_process(self, who: str, index: int) -> Iterator[int]:
        """Yield what a process did and wrote just before a row, and just after it."""
        for chain in (("did", who), ("wrote", who)):
            yield from self._around(chain, index)

    def distances(self, starts: Iterable[Start]) -> dict[int, int]:
        """Return the shortest distance of each row within `MAX_DISTANCE`."""
        heap = sorted(starts)
        found: dict[int, int] = {}
        while heap and heap[0][0] <= MAX_DISTANCE:
            distance, index = heapq.heappop(heap)
            if index not in found:
                found[index] = distance
                for length, other in self._links(index):
                    heapq.heappush(heap, (distance + length, other))
        return found

    def _links(self, index: int) -> Iterator[Start]:
        row = self._rows[index]
        if row.entry.kind not in (Kind.PHASE, Kind.LEADER):
            yield from ((STEP, other) for other in self.of_process(row.entry.who, index))
        for key in row.keys:
            yield from ((STEP, other) for other in self._around(key, index))
            if row.versions:
                readers = self._around(("read", key), index)
                yield from ((STEP, other) for other in readers if other > index)
        if row.call:
            yield from ((0, other) for other in self._around(row.call, index))
        for word in _words(row):
            if len(sharing := self.by_word[word]) <= RARE:
                length = NUMBER_STEP if word.isdecimal() else WORD_STEP
                yield from ((length, other) for other in sharing)

    def _around(self, name: Hashable, index: int) -> list[int]:
        chain = self._chains.get(name, [])
        before = bisect_left(chain, index)
        after = bisect_right(chain, index)
        return chain[max(0, before - 1) : before] + chain[after : after + 1]


def _chains(row: Row) -> Iterator[Hashable]:
    yield "did", row.entry.who
    if row.call and not row.call.watches:
        yield row.call
    if row.versions:
        yield "wrote", row.entry.who
        yield from row.keys
    elif row.only_reads:
        yield from (("read", key) for key in row.keys)


def _words(row: Row) -> list[str]:
    """Return the words that a row printed, wrote or tried to write."""
    if isinstance(row.entry.what, Line):
        return words_in(row.entry.words)
    pairs = [(each.change.key, each.change.value or "") for each in row.versions]
    if not pairs and row.call and not row.call.only_reads and not row.call.revision:
        pairs = [(each.key, each.value) for each in row.call.operations()]
    return words_in(" ".join(f"{key.decode(errors='replace')} {value}" for key, value in pairs))
