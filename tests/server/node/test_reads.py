"""Reads that wait for the moment at which their read index is applied."""

from __future__ import annotations

from kvstore.api.errors import TIMEOUT, Status
from kvstore.pb.rpc_pb2 import PutRequest
from kvstore.server.node.member import Limits
from kvstore.server.node.reads import STEP_READS, ReadQueue
from kvstore.server.node.request import Kind
from kvstore.server.scheduling.scheduler import BUDGET_S, Work
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.node.single import Single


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


def test_a_member_without_time_serves_one_step_of_reads_in_each_iteration() -> None:
    """Its heartbeats leave in between, and events meanwhile do not serve more."""
    single = Single(MemoryBackend(), Limits(), late=True)
    answers: list[Status | None] = []
    for _ in range(3 * STEP_READS):
        single.member.read_index(answers.append)
    seen = []
    while single._due:
        single._due.pop(0)()
        single.member.tick(0.0)
        seen.append(len(answers))
    assert seen == [steps * STEP_READS for steps in range(4)]
    assert answers == [None] * 3 * STEP_READS


def test_a_flood_of_reads_builds_no_queue_that_other_clients_would_wait_behind() -> None:
    """Even if answering a read costs more than accepting it."""
    spent, counts = [0.0], {"accepted": 0, "answered": 0}
    single = Single(MemoryBackend(), Limits(), processor_time=lambda: spent[0])

    def answer(error: Status | None) -> None:
        spent[0] += 4e-6
        counts["answered"] += 1

    def accept() -> bool:
        spent[0] += 3e-6
        counts["accepted"] += 1
        single.member.read_index(answer)
        return True

    single.member.scheduler.submit(Work.REQUESTS, accept)
    while counts["accepted"] < 100_000:
        spent[0] += BUDGET_S / 2  # the input of many connections leaves no time
        single._due.pop(0)()
    assert counts["accepted"] - counts["answered"] < 5000


def test_slow_entries_are_applied_in_several_turns_and_a_read_waits_for_all() -> None:
    single = Single(MemoryBackend(), Limits(), late=True)
    member, store = single.member, single.member.applier.store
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
