"""Compactions beside snapshots: what is begun on one member goes on on another."""

import pytest

from kvstore.pb import rpc_pb2
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import COMPACT_BATCH
from tests.harness.scenario import Scenario

WRITES = 10 * COMPACT_BATCH
"""So many that a compaction takes a second."""


@pytest.fixture(params=range(3))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(request.param)


@pytest.mark.medium
def test_a_compaction_that_a_snapshot_finds_half_done_goes_on_at_its_receiver(
    scenario: Scenario,
) -> None:
    """CMP-09: nobody compacts again, so the receiver must not wait for that."""
    leader, behind = scenario.leader, scenario.followers[0]
    scenario.leave_behind(behind)
    answers: list[Result] = []
    for number in range(WRITES):
        written = scenario.put(leader, b"%d" % number)
        scenario.until(lambda written=written: bool(written))
    request = rpc_pb2.CompactionRequest(revision=leader.store.revision)
    leader.member.propose(Kind.COMPACT, request.SerializeToString(), answers.append)
    scenario.until(lambda: bool(answers))
    scenario.simulation.network.heal()
    scenario.until(lambda: "snapshot installed" in scenario.simulation.checks.counts)
    store = behind.store
    assert store.finished_compact_revision < store.compact_revision, "it has found it half done"
    scenario.until(lambda: store.finished_compact_revision == store.compact_revision)
