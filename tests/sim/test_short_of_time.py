"""All promises hold on members that must put off every read, and pause after every slow entry.

Simulated time stands still during an event, so other runs never use up `READING_S` or `APPLYING_S`.
"""

from __future__ import annotations

import pytest

from jepsen.sim.plan import Plan
from jepsen.sim.simulator import run
from kvstore.node.member import APPLY_PAUSE_ITERATIONS, Member
from kvstore.rpc.reader import Reader

PAUSE_S = 0.0005
"""Other events come in between."""


@pytest.fixture(autouse=True)
def short_of_time(monkeypatch: pytest.MonkeyPatch) -> None:
    wake = Member.wake

    def wake_late(member: Member) -> None:
        if member.overtime and member._later is not None:
            member._later(PAUSE_S / APPLY_PAUSE_ITERATIONS, lambda: wake(member))
        else:
            wake(member)

    monkeypatch.setattr("kvstore.node.state_machine.APPLYING_S", -1.0)
    monkeypatch.setattr(Member, "wake", wake_late)
    monkeypatch.setattr(
        Reader,
        "start",
        lambda reader, read: reader._loop.call_later(PAUSE_S, reader._queue, reader._new, read),
    )


@pytest.mark.parametrize("seed", range(5))
def test_promises_hold_when_work_is_put_off(seed: int) -> None:
    assert run(Plan(seed)).counts["Range"] > 0
