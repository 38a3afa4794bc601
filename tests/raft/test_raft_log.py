"""The in-memory log against a plain model of it, and its answers about terms."""

from contextlib import nullcontext
from dataclasses import dataclass, field
from itertools import combinations_with_replacement, product

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
)
from raft_builder import entries_of, tagged

from raft import CONF_CHANGE, ENTRY_OVERHEAD, NORMAL, Entry, Log, SnapshotMeta
from raft.types import TERM_MASK

LOGS = [log for n in range(4) for log in combinations_with_replacement((2, 3, 4), n)]


def log_of(*terms: int, commit: int = 5, applied: int = 5) -> Log:
    """Tagged entries after a snapshot at index 5 and term 2."""
    entries = entries_of(*map(tagged, terms))
    return Log(SnapshotMeta(5, tagged(2)), entries, commit, applied, TERM_MASK)


def test_find_conflict_by_term_is_the_last_index_that_could_agree() -> None:
    for log, index, term in product(LOGS, range(3, 10), range(1, 6)):
        could = [i for i, here in enumerate((2, *log), 5) if i <= index and here <= term]
        assert log_of(*log).find_conflict_by_term(index, tagged(term)) == max(could, default=4)


def test_find_conflict_is_the_first_entry_that_differs_or_is_missing() -> None:
    for log, new, skip in product(LOGS, LOGS, range(5)):
        same = max(n for n in range(len(new) + 1) if log[skip : skip + n] == new[:n])
        assert log_of(*log).find_conflict(6 + skip, entries_of(*map(tagged, new))) == same


def test_slice_is_the_longest_prefix_within_both_limits() -> None:
    for sizes in product((0, 2 * ENTRY_OVERHEAD + 1), repeat=4):
        entries = [(term, NORMAL, bytes(size)) for term, size in enumerate(sizes, 1)]
        log = Log(SnapshotMeta(5, 1), entries, 5, 5)
        for lo, hi in combinations_with_replacement(range(5), 2):
            costs = [max(sum(sizes[lo : lo + n]), n * ENTRY_OVERHEAD) for n in range(1, 5)]
            for limit in (*costs, *(cost - 1 for cost in costs)):
                count = max(1, sum(cost <= limit for cost in costs))
                assert log.slice(lo + 6, hi + 6, limit) == entries[lo:hi][:count]


def test_a_conf_change_is_unapplied_from_its_commit_until_it_is_applied() -> None:
    for at, applied, commit in product(range(5, 9), repeat=3):
        entries = [(1, CONF_CHANGE if index == at else NORMAL, b"") for index in (6, 7, 8)]
        log = Log(SnapshotMeta(5, 1), entries, commit, applied)
        assert log.has_unapplied_conf_change() == (applied < at <= commit)


def test_the_log_refuses_exactly_the_indexes_that_would_break_it() -> None:
    allowed = [
        (Log.truncate, range(8, 10)),
        (Log.commit_to, range(7, 10)),
        (Log.applied_to, range(7)),
        (Log.compact, range(7)),
        (lambda log, index: log.restore(SnapshotMeta(index, 3)), range(8, 12)),
        (lambda log, index: log.slice(index, 8, 1), range(6, 9)),
        (lambda log, index: log.slice(8, index, 1), range(8, 11)),
        (lambda log, index: log.find_conflict(index, []), range(6, 12)),
    ]
    for (call, indexes), index in product(allowed, range(4, 12)):
        with nullcontext() if index in indexes else pytest.raises(AssertionError):
            call(log_of(2, 2, 2, 2, commit=7, applied=6), index)
    with pytest.raises(AssertionError):
        log_of(2).take_committed(1)


def test_an_appended_list_is_shared_until_its_entries_are_replaced() -> None:
    """The driver recognises the list, and does not encode it again."""
    log, entries = log_of(2), entries_of(3, 3)
    assert log.append(entries) == 8 and log.slice(7, 9, 100) is entries
    log.truncate(7)
    log.append(tuple(entries_of(4, 4)))
    assert log.slice(7, 9, 100) == entries_of(4, 4)
    assert log.slice(6, 8, 100) is log.slice(6, 8, 100)


@dataclass
class Flight:
    token: int
    entries: dict[int, Entry] = field(default_factory=dict)


class LogMachine(RuleBasedStateMachine):
    """`stable_index` may only cover entries that a reported batch really carried to the disk."""

    @initialize(start=st.integers(0, 4))
    def begin(self, start: int) -> None:
        self.start = start
        self.log = Log(SnapshotMeta(start, 1), [], start, start)
        self.model: dict[int, Entry] = {}
        self.disk: dict[int, Entry] = {}
        self.flights: list[Flight] = []
        self.token = 0
        self.serial = 0
        self.term = 1

    @rule(count=st.integers(1, 4), newer=st.booleans())
    def append(self, count: int, newer: bool) -> None:
        self.term += newer
        entries = [(self.term, NORMAL, b"%d" % (self.serial + i)) for i in range(count)]
        self.serial += count
        for index, entry in enumerate(entries, self.log.last_index + 1):
            self.model[index] = entry
        self.log.append(entries)

    @rule(data=st.data())
    @precondition(lambda self: self.log.commit_index < self.log.last_index)
    def truncate(self, data: st.DataObject) -> None:
        index = data.draw(st.integers(self.log.commit_index + 1, self.log.last_index))
        self.log.truncate(index)
        self.model = {i: entry for i, entry in self.model.items() if i < index}

    @rule(limit=st.integers(1, 64))
    def save(self, limit: int = 1 << 30) -> None:
        self.token += 1
        first, entries = self.log.take_unsubmitted(self.token, self.term, 0, limit)
        self.flights.append(Flight(self.token, dict(enumerate(entries, first))))

    @rule(data=st.data())
    @precondition(lambda self: self.flights)
    def report(self, data: st.DataObject) -> None:
        count = data.draw(st.integers(1, len(self.flights)))
        done, self.flights = self.flights[:count], self.flights[count:]
        for flight in done:
            if flight.entries:
                first = min(flight.entries)
                self.disk = {i: e for i, e in self.disk.items() if i < first} | flight.entries
        self.log.persisted(done[-1].token)

    @rule(data=st.data())
    def commit(self, data: st.DataObject) -> None:
        self.log.commit_to(data.draw(st.integers(self.log.commit_index, self.log.last_index)))

    @rule(limit=st.integers(1, 64))
    @precondition(lambda self: self.log.has_committed)
    def apply(self, limit: int) -> None:
        first, entries = self.log.take_committed(limit)
        assert entries == [self.model[first + i] for i in range(len(entries))]
        self.log.applied_to(first + len(entries) - 1)

    @rule(data=st.data())
    def compact(self, data: st.DataObject) -> None:
        self.log.compact(data.draw(st.integers(self.start, self.log.applied_index)))

    @rule(ahead=st.integers(1, 5))
    @precondition(lambda self: not self.log.is_writing)
    def restore(self, ahead: int) -> None:
        index = self.log.last_index + ahead
        self.log.restore(SnapshotMeta(index, self.term))
        assert self.log.snapshot_pending
        self.save()
        self.log.persisted(self.token)
        self.flights.clear()
        self.model, self.disk = {}, {}
        self.term += 1

    @invariant()
    def the_log_is_the_model(self) -> None:
        log = self.log
        lo, hi = log.first_index, log.last_index + 1
        assert lo == log.snapshot_index + 1
        assert log.slice(lo, hi, 1 << 30) == [self.model[i] for i in range(lo, hi)]
        for index in range(lo, hi):
            assert log.term_at(index) == self.model[index][0]
        assert log.term_at(hi) is None and log.term_at(lo - 2) is None
        waiting = [self.model[i][2] for i in range(log.commit_index + 1, hi)]
        assert log.uncommitted_bytes() == sum(map(len, waiting)) + ENTRY_OVERHEAD * len(waiting)

    @invariant()
    def what_is_stable_is_on_disk(self) -> None:
        log = self.log
        assert log.snapshot_index <= log.handed_index <= log.commit_index <= log.last_index
        assert log.handed_index <= log.stable_index <= log.submitted_index <= log.last_index
        for index in range(log.first_index, log.stable_index + 1):
            assert self.disk[index] == self.model[index]


LogMachine.TestCase.settings = settings(
    max_examples=settings().max_examples // 2, stateful_step_count=40
)
TestLog = LogMachine.TestCase
