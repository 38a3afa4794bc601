"""All promises hold on members that must put off every read, and pause after every slow entry.

Simulated time stands still during an event, so other runs never use up `READING_S` or `APPLYING_S`.
"""

from __future__ import annotations

import pytest

from jepsen.sim.node import TICK_S
from jepsen.sim.plan import Plan
from jepsen.sim.simulator import run
from kvstore.node.member import Member
from kvstore.rpc.reader import Reader
from tests.sim.test_leases import grant, renewed, revoke
from tests.sim.test_requests import Story

PAUSE_S = 0.0005
"""Other events come in between."""


@pytest.fixture(autouse=True)
def short_of_time(monkeypatch: pytest.MonkeyPatch) -> None:
    wake = Member.wake

    def wake_late(member: Member) -> None:
        if member.overtime and member._later is not None:
            member._later(PAUSE_S, lambda: wake(member))
        else:
            wake(member)

    monkeypatch.setattr("kvstore.node.member.APPLYING_S", -1.0)
    monkeypatch.setattr(Member, "wake", wake_late)
    monkeypatch.setattr(
        Reader,
        "start",
        lambda reader, read: reader._loop.call_later(PAUSE_S, reader._queue, reader._new, read),
    )


@pytest.mark.parametrize("seed", range(5))
def test_promises_hold_when_work_is_put_off(seed: int) -> None:
    assert run(Plan(seed)).counts["Range"] > 0


def test_a_lease_outlives_the_entries_for_which_its_renewal_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """They take longer than its TTL. Once they are applied, its time runs again."""
    story, ttl_s = Story(0), 2
    grant(story, 1, ttl_s)
    member = story.leader.member
    pump, ticks = member.pump, set()

    def pump_once_a_tick() -> None:
        if (tick := member.now // TICK_S) not in ticks:
            ticks.add(tick)
            pump()

    for _ in range(round(4 * ttl_s / TICK_S)):
        revoke(story, 2)
    story.until(lambda: member.raft.commit_index - member.applied_index > 3 * ttl_s / TICK_S)
    monkeypatch.setattr(member, "pump", pump_once_a_tick)
    story.run(2 * ttl_s)
    assert member.overtime
    monkeypatch.undo()
    assert renewed(story, story.leader, 1) == ttl_s
    story.until(lambda: not story.leader.lessor.exists(1), ttl_s + 2)
