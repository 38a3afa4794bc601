"""Reads that wait for the moment at which their read index is applied."""

from __future__ import annotations

import pytest

from kvstore.errors import TIMEOUT, Status
from kvstore.node import reads as module
from kvstore.node.member import Limits
from kvstore.node.reads import SERVED_BETWEEN_LOOKS, ReadQueue
from kvstore.node.request import Kind
from kvstore.node.state_machine import APPLYING_S
from kvstore.pb.rpc_pb2 import PutRequest
from kvstore.storage.backend.memory import MemoryBackend
from tests.node.single import Single


def test_an_index_that_is_never_reached_fails_its_own_reads_only() -> None:
    """A faulty leader may name any."""
    raft, reads = Single(MemoryBackend(), Limits()).member.raft, ReadQueue()
    answers: dict[str, Status | None] = {}
    for context, (name, index) in enumerate((("lost", 2**62), ("good", 5)), 1):
        reads.add(lambda error, name=name: answers.update({name: error}), 7.0)
        reads.start_round(raft, 0.0)
        reads.answered(context, index, applied=4)
    reads.applied(5)
    reads.serve()
    assert answers == {"good": None}
    reads.tick(raft, 7.0)
    assert answers["lost"] == TIMEOUT


def test_a_member_serves_many_reads_in_several_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its heartbeats leave in between."""
    monkeypatch.setattr(module, "SERVED_AT_ONCE", 100)
    single = Single(MemoryBackend(), Limits())
    answers: list[Status | None] = []
    for _ in range(250):
        single.member.read_index(answers.append)
    seen = []
    while single._due:
        single._due.pop(0)()
        seen.append(len(answers))
    assert seen == [100, 200, 250]
    assert answers == [None] * 250


def test_events_meanwhile_do_not_serve_more_reads_in_a_turn(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each event used to add a further go to all turns that followed."""
    monkeypatch.setattr(module, "SERVED_AT_ONCE", 10)
    single = Single(MemoryBackend(), Limits())
    answers: list[Status | None] = []
    for _ in range(100):
        single.member.read_index(answers.append)
    for _ in range(3):
        single.member.tick(0.0)
        assert len(single._due) == 1
    assert len(answers) == 30


def test_long_answers_leave_in_several_turns() -> None:
    """Each takes more time here than a turn has."""
    single = Single(MemoryBackend(), Limits())
    reads = single.member.reads
    answers: list[Status | None] = []
    reads.time = lambda: float(len(answers))
    for _ in range(3 * SERVED_BETWEEN_LOOKS):
        single.member.read_index(answers.append)
    seen = []
    while single._due:
        single._due.pop(0)()
        seen.append(len(answers))
    assert seen == [SERVED_BETWEEN_LOOKS, 2 * SERVED_BETWEEN_LOOKS, 3 * SERVED_BETWEEN_LOOKS]


def test_slow_entries_are_applied_in_several_turns_and_a_read_waits_for_all() -> None:
    single = Single(MemoryBackend(), Limits())
    member, store = single.member, single.member.applier.store
    member.reads.time = lambda: store.revision * 2 * APPLYING_S
    read_at: list[int] = []

    def read(_: object) -> None:
        member.read_index(lambda _: read_at.append(store.revision))

    for _ in range(3):
        member.propose(Kind.PUT, PutRequest(key=b"k", prev_kv=True).SerializeToString(), read)
    seen = {store.revision}
    while single._due:
        single._due.pop(0)()
        seen.add(store.revision)
    assert (seen, read_at) == ({1, 2, 3, 4}, [4, 4, 4])
