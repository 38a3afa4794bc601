"""The failover benchmark notices errors, so that a count of zero can be trusted."""

import asyncio
from collections import Counter

import pytest

from kvstore.api.errors import NO_LEADER
from tests.bench.failover import Results, table
from tests.bench.failover_clients import OK, Clients


def test_an_error_of_any_server_gets_a_row_for_all():
    ours = Results(outcomes=Counter({("puts", OK): 5}))
    etcd = Results(outcomes=Counter({("puts", OK): 2, ("puts", "timed out"): 3}))
    assert table({"kvstore": ours, "etcd": etcd}).splitlines()[-2:] == [
        "| puts that failed | 0 of 5 | 3 of 5 |",
        '| puts: "timed out" | 0 | 3 |',
    ]


@pytest.mark.long
def test_every_stream_ends_and_calls_fail_if_nobody_can_be_elected(etcd_cluster):
    leader = etcd_cluster.leader()

    def kill():
        etcd_cluster.partition([0], [1], [2])
        etcd_cluster.kill(leader)

    async def measure():
        return await Clients(etcd_cluster.endpoints, leader).outcomes(kill)

    outcomes = asyncio.run(measure())
    streams = {"watches", "keep-alive streams", "Observe streams"}
    calls = {"puts", "gets", "locks", "`/health`"}
    assert {kind for kind, error in outcomes if error != OK} == streams | calls
    assert {error for kind, error in outcomes if kind in streams} == {NO_LEADER.message}
