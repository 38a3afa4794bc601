"""Faults that were stopped do not end the faults that a later phase injects."""

from contextlib import closing
from itertools import permutations

import pytest

from jepsen.simulator.faults import KINDS
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation

LONGER_THAN_ANY_FAULT_S = 60.0


@pytest.mark.parametrize("is_frozen", [False, True], ids=["dead", "frozen"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_stopped_fault_repairs_nothing_later(kind, is_frozen):
    for seed in range(3):
        plan = Plan(seed, members=3, changes=False, plain=True, files=False)
        with closing(Simulation(plan)) as run:
            for node in run.nodes:
                node.start()
            # Some faults wait for a new leader, which transfers provide.
            run.faults._weights = [30 * (each in (kind, "transfer")) for each in KINDS]
            run.faults._mean_pause_s = 0.1
            run.faults.start()
            run.loop.run_until(2.0)
            assert run.checks.counts[kind]
            run.faults.stop()

            links = list(permutations([node.id for node in run.nodes], 2))
            for link in links:
                run.network.cut(*link)
            for node in run.nodes:
                if is_frozen:
                    node.pause(2 * LONGER_THAN_ANY_FAULT_S)
                else:
                    node.crash()
                node.backend.free_bytes = 0
            run.loop.run_until(LONGER_THAN_ANY_FAULT_S)

            assert all(run.network.is_cut(*link) for link in links), seed
            for node in run.nodes:
                assert node.paused if is_frozen else not node.up, seed
                assert node.backend.free_bytes == 0, seed
