"""The log of one member, in memory, and how far it is submitted, durable, committed and applied.

Indexes: snapshot_index < first_index <= ... <= last_index, and

    snapshot_index <= handed_index <= commit_index <= last_index
    stable_index <= submitted_index <= last_index

Entries up to submitted_index were handed out for writing. Entries up to stable_index are durable.
handed_index is the last committed entry given to the state machine; that entry is always durable.
Entries are stored in one list, next to a list of running byte totals. A binary search then finds
how many entries fit a limit in bytes, without walking over them.

Writing is asynchronous: several batches may be in flight. An append can replace entries that are
still in such a batch. The batch is then clipped, so that its token cannot mark the new entries as
durable when it is reported (the append ABA problem).
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from operator import itemgetter

from raft.types import CONF_CHANGE, ENTRY_OVERHEAD, Entry, EntryTerm, SnapshotMeta

_data_of = itemgetter(2)


@dataclass(slots=True)
class SubmittedBatch:
    """A batch handed out for writing. Once `token` is reported, it is durable to `last_index`."""

    token: int
    last_index: int
    term: int
    vote: int


class Log:
    """The entries from `snapshot.index + 1` on. Entries passed to the constructor are durable."""

    __slots__ = (
        "_entries",
        "_shared",
        "_shared_first",
        "_sizes",
        "_writing",
        "applied_index",
        "commit_index",
        "handed_index",
        "last_index",
        "snapshot_index",
        "snapshot_term",
        "stable_index",
        "submitted_index",
        "term_mask",
    )

    def __init__(
        self,
        snapshot: SnapshotMeta,
        entries: list[Entry],
        commit: int,
        applied: int,
        term_mask: int = -1,
    ) -> None:
        self.term_mask = term_mask
        """Mask that removes the tag before terms are compared for order; by default, all bits."""
        self.snapshot_index = snapshot.index
        self.snapshot_term = snapshot.term
        self._entries = list(entries)
        # _sizes[k] is the size of the first k entries in bytes, plus a constant left by compaction.
        self._sizes = list(accumulate(map(len, map(_data_of, entries)), initial=0))
        self.last_index = snapshot.index + len(entries)
        if not snapshot.index <= applied <= self.last_index:
            raise ValueError(
                f"applied {applied} is outside the log ({snapshot.index}..{self.last_index})"
            )
        if commit > self.last_index:
            raise ValueError(f"hard_state.commit {commit} is past the log's end {self.last_index}")
        # The commit index on disk may lag: it is not worth an fsync of its own.
        self.commit_index = max(commit, applied)
        self.applied_index = applied
        self.handed_index = applied
        self.submitted_index = self.last_index
        self.stable_index = self.last_index
        self._writing: deque[SubmittedBatch] = deque()
        # The last slice handed out, or the last list appended. The followers' APPENDs and the batch
        # to write then share one list, and the driver recognises it and encodes it only once.
        self._shared: list[Entry] = []
        self._shared_first = 0

    # -- reading -------------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """Index of the first entry in the log (last_index + 1 if the log is empty)."""
        return self.snapshot_index + 1

    @property
    def last_term(self) -> EntryTerm:
        """Term of the last entry, or of the snapshot if the log is empty."""
        return self._entries[-1][0] if self._entries else self.snapshot_term

    def term_at(self, index: int) -> EntryTerm | None:
        """Term of the entry at `index`. None if the entry is compacted or does not exist yet."""
        at = index - self.snapshot_index
        if at > 0:
            return self._entries[at - 1][0] if index <= self.last_index else None
        return self.snapshot_term if at == 0 else None

    def matches(self, index: int, term: EntryTerm) -> bool:
        """Whether the entry at `index` has `term` (section 5.3, log matching)."""
        return self.term_at(index) == term

    def is_up_to_date(self, index: int, term: EntryTerm) -> bool:
        """Whether a log ending in (index, term) is at least as up to date (section 5.4.1)."""
        theirs = term & self.term_mask
        ours = self.last_term & self.term_mask
        return theirs > ours or (theirs == ours and index >= self.last_index)

    def slice(self, lo: int, hi: int, max_bytes: int) -> list[Entry]:
        """Return entries [lo, hi), cut to max_bytes but never to an empty list. Each entry counts
        as ENTRY_OVERHEAD bytes or more. The list may be shared: do not modify it."""
        base = self.snapshot_index + 1
        assert base <= lo <= hi <= self.last_index + 1, (base, lo, hi, self.last_index)
        start = lo - base
        stop = hi - base
        sizes = self._sizes
        if sizes[stop] - sizes[start] > max_bytes or (stop - start) * ENTRY_OVERHEAD > max_bytes:
            fits = bisect_right(sizes, sizes[start] + max_bytes, start + 1, stop + 1) - 1
            stop = min(stop, max(start + 1, min(fits, start + max_bytes // ENTRY_OVERHEAD)))
        if lo != self._shared_first or len(self._shared) != stop - start:
            self._shared = self._entries[start:stop]
            self._shared_first = lo
        return self._shared

    def uncommitted_bytes(self) -> int:
        """Bytes of the entries after the commit index, as `bytes_after` counts them."""
        return self.bytes_after(self.commit_index)

    def bytes_after(self, index: int) -> int:
        """Bytes of the entries after `index`, including ENTRY_OVERHEAD for each."""
        count = self.last_index - index
        return self._sizes[-1] - self._sizes[-1 - count] + count * ENTRY_OVERHEAD

    def find_conflict_by_term(self, index: int, term: EntryTerm) -> int:
        """Return the last index <= `index` whose term is <= `term`. If another log has `term` at
        `index`, the two logs cannot agree beyond that point. Returns snapshot_index - 1 ("needs a
        snapshot") if the point lies before everything known here."""
        stop = min(index, self.last_index) - self.snapshot_index
        mask = self.term_mask
        limit = term & mask
        at = bisect_right(self._entries, limit, 0, max(stop, 0), key=lambda entry: entry[0] & mask)
        if at == 0 and (stop < 0 or self.snapshot_term & mask > limit):
            return self.snapshot_index - 1
        return self.snapshot_index + at

    def has_unapplied_conf_change(self) -> bool:
        """Whether a committed conf change is not applied yet."""
        base = self.snapshot_index
        unapplied = self._entries[self.applied_index - base : self.commit_index - base]
        return any(entry[1] == CONF_CHANGE for entry in unapplied)

    # -- growing -------------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> int:
        """Add entries at the end and return the new last_index. The log may keep the list."""
        if isinstance(entries, list):  # so that the next slice is this same list
            self._shared = entries
            self._shared_first = self.last_index + 1
        sizes = self._sizes
        for _, _, data in entries:
            sizes.append(sizes[-1] + len(data))
        self._entries.extend(entries)
        self.last_index += len(entries)
        assert len(self._sizes) == len(self._entries) + 1
        return self.last_index

    def find_conflict(self, first: int, entries: Sequence[Entry]) -> int:
        """Return the offset in `entries` of the first entry that is missing here or has a different
        term, or len(entries) if all of them are here. `first` is the index of entries[0]."""
        if first > self.last_index:
            return 0
        at = first - self.snapshot_index - 1
        assert at >= 0, "committed entries are compared by the caller"
        for offset, (own_entry, entry) in enumerate(
            zip(self._entries[at : at + len(entries)], entries, strict=False)
        ):
            if own_entry[0] != entry[0]:
                return offset
        return min(len(entries), self.last_index - first + 1)

    def truncate(self, index: int) -> None:
        """Remove the entries from `index` on. None of them may be committed (section 5.3)."""
        assert self.commit_index < index <= self.last_index, (self.commit_index, index)
        keep = index - self.snapshot_index - 1
        del self._entries[keep:]
        del self._sizes[keep + 1 :]
        self.last_index = index - 1
        self._forget_after(index - 1)

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Replace the whole log by a snapshot that is not durable yet."""
        assert snapshot.index > self.commit_index, (snapshot.index, self.commit_index)
        self.snapshot_index = self.last_index = snapshot.index
        self.snapshot_term = snapshot.term
        self._entries = []
        self._sizes = [0]
        self._forget_after(0)
        self.submitted_index = snapshot.index
        self.commit_index = self.handed_index = self.applied_index = snapshot.index

    def _forget_after(self, last_index: int) -> None:
        self.submitted_index = min(self.submitted_index, last_index)
        self.stable_index = min(self.stable_index, last_index)
        for batch in self._writing:
            batch.last_index = min(batch.last_index, last_index)
        self._shared = []
        self._shared_first = 0

    # -- progress ------------------------------------------------------------------------------

    def take_unsubmitted(
        self, token: int, term: int, vote: int, max_bytes: int
    ) -> tuple[int, list[Entry]]:
        """Hand out entries not submitted yet as (first index, entries), cut to max_bytes like
        `slice`. They are written under `token`, together with a hard state that has this term and
        vote."""
        first = self.submitted_index + 1
        entries = self.slice(first, self.last_index + 1, max_bytes) if self.has_unsubmitted else []
        self.submitted_index += len(entries)
        self._writing.append(SubmittedBatch(token, self.submitted_index, term, vote))
        return first, entries

    def persisted(self, token: int) -> SubmittedBatch | None:
        """Note that everything up to `token` is durable. Returns the newest such batch."""
        batch = None
        while self._writing and self._writing[0].token <= token:
            batch = self._writing.popleft()
            self.stable_index = max(self.stable_index, batch.last_index)
        assert self.stable_index <= self.submitted_index <= self.last_index
        return batch

    @property
    def has_unsubmitted(self) -> bool:
        """Whether some entries have not been handed out for writing yet."""
        return self.submitted_index < self.last_index

    @property
    def is_writing(self) -> bool:
        """Whether a batch is in flight: handed out but not durable yet."""
        return bool(self._writing)

    @property
    def snapshot_pending(self) -> bool:
        """Whether the log starts with a snapshot that is not durable yet."""
        return self.stable_index < self.snapshot_index

    def commit_to(self, index: int) -> None:
        """Raise commit_index. It never falls and never passes last_index."""
        assert self.commit_index <= index <= self.last_index, (self.commit_index, index)
        self.commit_index = index

    @property
    def has_committed(self) -> bool:
        """Whether there are entries to apply: committed, durable and not handed out yet."""
        return self.handed_index < self.commit_index and self.handed_index < self.stable_index

    def take_committed(self, max_bytes: int) -> tuple[int, list[Entry]]:
        """Hand out committed and durable entries as (first index, entries)."""
        first = self.handed_index + 1
        stop = min(self.commit_index, self.stable_index) + 1
        assert first < stop
        entries = self.slice(first, stop, max_bytes)
        self.handed_index += len(entries)
        assert self.handed_index <= self.commit_index
        return first, entries

    def applied_to(self, index: int) -> None:
        """Note that the state machine has applied everything up to `index`."""
        assert index <= self.handed_index, (index, self.handed_index)
        self.applied_index = max(self.applied_index, index)

    def put_back(self) -> None:
        """Forget that unapplied entries were handed out, so that they are handed out again."""
        self.handed_index = self.applied_index

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, which must be applied. Does nothing if they are gone."""
        assert index <= self.applied_index, (index, self.applied_index)
        count = index - self.snapshot_index
        if count <= 0:
            return
        self.snapshot_term = self._entries[count - 1][0]
        self.snapshot_index = index
        del self._entries[:count]
        del self._sizes[:count]
        assert len(self._sizes) == len(self._entries) + 1
