"""Snapshots between members: what they cost a cluster that goes on, and what they leave behind."""

import asyncio

import pytest

from kvstore.server.node.applied import load_applied
from kvstore.server.storage.backend.contract import META
from kvstore.server.storage.errors import SnapshotRejected, WrongFormat
from kvstore.server.storage.snapshot_stream import OutgoingSnapshot
from kvstore.testing.simulation.machines import aio
from kvstore.testing.simulation.machines.node import COMMIT_INTERVALS_S, Node
from raft import Message, MessageKind, SnapshotMeta
from tests.harness.scenario import Scenario

SLOW_S = 1.0
"""Of each step of a receiver: dozens of compactions of the log in this simulation."""
STUCK_S = 30.0
COMMITTED_S = 2 * max(COMMIT_INTERVALS_S)
"""After which the backend has what was written."""


@pytest.fixture(params=[False, True], ids=["memory", "files"])
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(1, files=request.param)


def write(scenario: Scenario, count: int) -> None:
    for _ in range(count):
        answers = scenario.put(scenario.leader, b"%d" % scenario.leader.store.revision)
        scenario.until(lambda answers=answers: bool(answers))


def cut_off(scenario: Scenario) -> Node:
    """Give a follower that needs what no log has any more, and can be reached again."""
    behind, leader = scenario.followers[0], scenario.leader
    scenario.leave_behind(behind)
    while leader.member.raft.log.snapshot_index <= behind.member.applied_index:
        write(scenario, 10)
    scenario.simulation.network.heal()
    return behind


def installed(scenario: Scenario) -> int:
    return scenario.simulation.checks.counts.get("snapshot installed", 0)


@pytest.mark.medium
def test_a_member_that_takes_long_over_a_snapshot_needs_no_second_one(
    scenario: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log is held for it, however much is written meanwhile."""
    behind = cut_off(scenario)
    monkeypatch.setattr(aio, "THREAD_S", SLOW_S)
    while not installed(scenario):
        write(scenario, 2)
        scenario.run(0.05)
    written = scenario.leader.member.applied_index
    scenario.until(lambda: behind.member.applied_index >= written)
    assert installed(scenario) == 1


def test_the_log_is_cut_again_once_the_member_has_caught_up(scenario: Scenario) -> None:
    cut_off(scenario)
    scenario.until(lambda: installed(scenario) > 0)
    write(scenario, 200)
    log = scenario.leader.member.raft.log
    assert log.last_index - log.snapshot_index < 200


class Sent:
    """A snapshot of the leader's last commit as its receiver reads it."""

    def __init__(self, leader: Node) -> None:
        commit = leader.backend.last_commit()
        self.position = load_applied(commit) or SnapshotMeta()
        self._source = OutgoingSnapshot(commit, str)
        self.size = self._source.size

    async def read(self) -> bytes:
        return self._source.read()

    async def digest(self) -> bytes:
        self._source.close()
        return self._source.digest()


def receive(
    scenario: Scenario, announced: int = 0, follower: Node | None = None
) -> asyncio.Task[None]:
    """Begin to send a follower what its leader has committed.

    Args:
        announced: entries by which the message is ahead of the snapshot.
    """
    leader, follower = scenario.leader, follower or scenario.followers[0]
    sent = Sent(leader)
    meta = sent.position._replace(index=sent.position.index + announced)
    term = leader.member.raft.term
    message = Message(MessageKind.SNAPSHOT, follower.id, leader.id, term, snapshot=meta)
    work = follower.parts.snapshots.receive(message, sent)
    return follower.enter(lambda: follower.aio.create_task(work))


def test_a_second_snapshot_waits_until_the_first_is_installed(scenario: Scenario) -> None:
    """Raft would have the second one's configuration and position too early."""
    behind = cut_off(scenario)
    behind.disk.stuck_until = scenario.simulation.loop.now + STUCK_S
    scenario.until(lambda: behind.member.installing)
    first = behind.member.raft.log.snapshot_index
    write(scenario, 10)
    scenario.run(1.0)
    task = receive(scenario)
    scenario.run(STUCK_S / 2)
    assert behind.member.raft.log.snapshot_index == first
    scenario.until(task.done)
    assert installed(scenario) > 0


def test_nothing_is_left_of_a_snapshot_that_raft_declines(scenario: Scenario) -> None:
    """The member has got on meanwhile."""
    write(scenario, 50)
    task = receive(scenario)
    scenario.until(task.done)
    assert task.exception() is None
    assert list(scenario.followers[0].files) == []
    assert not installed(scenario)


def test_nothing_is_left_of_a_snapshot_that_is_not_what_it_was_announced_as(
    scenario: Scenario,
) -> None:
    write(scenario, 50)
    task = receive(scenario, announced=1)
    scenario.until(task.done)
    assert isinstance(task.exception(), SnapshotRejected)
    assert list(scenario.followers[0].files) == []
    assert not installed(scenario)


@pytest.mark.parametrize(
    ("key", "text"),
    [(b"format", "was written by a newer kvstore"), (b"cluster_level", "has reached level 99")],
)
def test_a_snapshot_that_needs_a_newer_version_is_refused(
    scenario: Scenario, key: bytes, text: str
) -> None:
    """Both ends log the text."""
    scenario.leader.backend.put(META, key, b"99")
    write(scenario, 1)
    scenario.run(COMMITTED_S)
    task = receive(scenario)
    scenario.until(task.done)
    assert isinstance(task.exception(), WrongFormat) and text in str(task.exception())
    assert list(scenario.followers[0].files) == []
    assert not installed(scenario)


def test_an_accepted_snapshot_is_installed_although_its_sender_has_gone(scenario: Scenario) -> None:
    """A second one, which fails, does not take away what was prepared for the first."""
    behind = cut_off(scenario)
    scenario.leave_behind(behind)
    behind.disk.stuck_until = scenario.simulation.loop.now + STUCK_S
    first = receive(scenario, follower=behind)
    scenario.until(lambda: behind.member.installing)
    behind.enter(first.cancel)
    second = receive(scenario, announced=1, follower=behind)
    scenario.run(STUCK_S)
    scenario.until(second.done)
    assert isinstance(second.exception(), SnapshotRejected)
    assert installed(scenario) == 1


def test_an_installation_leaves_the_old_index_to_a_worker_thread(scenario: Scenario) -> None:
    write(scenario, 20)
    behind = cut_off(scenario)
    old = behind.store.index
    scenario.until(lambda: installed(scenario) > 0)
    assert behind.store.index is not old
    scenario.run(1.0)
    assert (len(old.records), len(old.live)) == (0, 0)
    assert behind.store.index.records
