"""Runs of days: long leases, schedules and slow leaks, which a minute does not show."""

import asyncio
from dataclasses import replace

import pytest

from jepsen.simulator.days import simulation_of
from jepsen.simulator.plan import Plan
from kvstore.server.node.member import Member
from kvstore.testing.simulation.machines.loop import Violation

HOURS = Plan(0, members=3, days=0.05, chaos_s=5.0, changes=False)


@pytest.mark.long
def test_a_fault_free_hour_sees_schedules_and_long_leases() -> None:
    """LSE-20, CMP-12."""
    outcome = simulation_of(HOURS).run()
    assert outcome.virtual_s > 3600.0
    assert outcome.counts["calm time"] > 0
    assert outcome.counts["LeaseGrant"] > 0


@pytest.mark.long
def test_a_slow_leak_of_tasks_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    tick, leaked = Member.tick, list[asyncio.Future[None]]()

    def leaks(self: Member, now: float) -> None:
        tick(self, now)
        if int(now) % 10 == 0:
            leaked.append(asyncio.ensure_future(asyncio.sleep(1e6)))

    monkeypatch.setattr(Member, "tick", leaks)
    with pytest.raises(Violation, match="tasks for"):
        simulation_of(replace(HOURS, days=0.02)).run()
