"""Data has a size: it takes time, memory and disk space, and links have lengths."""

from functools import partial

import pytest

from jepsen.simulator.draws import LARGEST_VALUE, MANY_LEASES
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Outcome, Simulation
from kvstore.server.sockets import PEER_TIMEOUT_S
from kvstore.server.storage.free_space import MARGIN_BYTES
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.harness.scenario import Scenario

SMALL = Plan(1, members=3, clients=2, transactors=0, watchers=1, chaos_s=15.0, changes=False)


def simulate(around: RandomConfig, plan: Plan = SMALL) -> Outcome:
    return Simulation(plan, around).run()


def test_applying_and_answering_take_time_in_proportion_to_the_data() -> None:
    scenario = Scenario(0, around=RandomConfig(handled_bytes_per_s=1e6))
    node, now = scenario.leader, scenario.simulation.loop.now
    node.handle(100_000)
    assert node.process.paused_until == pytest.approx(now + 0.1, abs=0.001)
    node.handle(50_000)
    assert node.process.paused_until == pytest.approx(now + 0.15, abs=0.001)


def test_copying_takes_time_in_proportion_to_the_store() -> None:
    scenario = Scenario(0, around=RandomConfig(copied_bytes_per_s=1e6))
    before = scenario.leader.copy_s()
    answers = [
        scenario.put(scenario.leader, b"k" * 10_000 + b"%d" % number) for number in range(10)
    ]
    scenario.until(lambda: all(answers))
    # Each put of these is stored as its key, and its value is the key.
    assert scenario.leader.copy_s() == pytest.approx(before + 0.2, abs=0.01)


def test_each_link_has_a_length_of_its_own_in_either_direction() -> None:
    scenario = Scenario(0, around=RandomConfig(distance_s=0.02))
    ids = [node.id for node in scenario.nodes]
    network = scenario.simulation.network
    lengths = [network.distance(a, b) for a in ids for b in ids if a != b]
    assert len({*lengths}) == len(lengths)
    assert all(0.0 < length < 0.02 for length in lengths)


@pytest.mark.parametrize("streams", [False, True])
def test_a_member_without_disk_space_takes_its_snapshot_later(streams: bool) -> None:
    """With the rules of `server.storage.free_space`: the sender needs none, and the receiver
    little."""
    scenario = Scenario(0, around=RandomConfig(streams=streams))
    behind, counts = scenario.followers[0], scenario.simulation.checks.counts
    scenario.leave_behind(behind)
    answers = [scenario.put(scenario.leader, b"receiver %d" % n) for n in range(200)]
    scenario.until(lambda: all(answers))
    scenario.run(2 * PEER_TIMEOUT_S)  # else the connection still brings the entries
    behind.backend.free_bytes = scenario.leader.backend.free_bytes = 0
    scenario.simulation.network.heal()
    scenario.run(20.0)
    assert behind.member.applied_index < scenario.leader.member.raft.log.snapshot_index
    assert "snapshot installed" not in counts
    behind.backend.free_bytes = 2 * MARGIN_BYTES
    scenario.until(partial(counts.__contains__, "snapshot installed"))


def test_a_process_that_holds_too_much_is_killed_and_the_others_serve() -> None:
    around = RandomConfig(streams=True, burst=20, value_bytes=20_000, memory_bytes=200_000)
    assert simulate(around).counts["killed: out of memory"] > 0


@pytest.mark.long
@pytest.mark.parametrize("streams", [False, True])
def test_values_up_to_the_request_limit(streams: bool) -> None:
    around = RandomConfig(streams=streams, bytes_per_s=5e7, burst=10, value_bytes=LARGEST_VALUE)
    outcome = simulate(around)
    assert outcome.counts["probe"] > 0


@pytest.mark.long
def test_hundreds_of_leases_live_on_one_stream() -> None:
    """LSE-05: answered in order; the judge knows which of them may be gone."""
    counts = simulate(RandomConfig(leases=MANY_LEASES)).counts
    assert counts["all leases of a stream renewed"] > 0
    assert counts["renewal"] >= MANY_LEASES
