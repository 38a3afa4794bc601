"""After the faults, a member may take longer to serve only while it has entries to apply."""

from contextlib import closing, nullcontext

import pytest

from jepsen.simulator.fault_free import READY_S, FaultFreeCheck
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation
from kvstore.testing.simulation.machines.loop import Violation


@pytest.mark.parametrize(
    ("backlog", "late_s", "is_blamed"), [(0, 1, True), (300, 3, False), (300, 10, True)]
)
def test_a_late_member_is_blamed_unless_its_backlog_explains_the_delay(
    backlog, late_s, is_blamed, monkeypatch
):
    monkeypatch.setattr(FaultFreeCheck, "_backlog", lambda _: backlog)
    with closing(Simulation(Plan(1, members=3, changes=False, plain=True))) as run:
        *others, late = run.nodes
        for node in others:
            node.start()
        run.loop.after(READY_S + late_s, "the last member starts", late.start)
        blamed = pytest.raises(Violation, match=f"{late.name}.* s after all faults")
        with blamed if is_blamed else nullcontext():
            FaultFreeCheck(run.loop, run.checks, run.burster, slower=1.0).examine()
        assert late.up != is_blamed
