"""Leases on a leader that is behind with applying, or stalls (LSE-20)."""

import pytest

from jepsen.simulator.lease_bounds import backlog, check_lease_bounds
from kvstore.pb import rpc_pb2
from kvstore.server.lease.lessor import EXPIRED_LIMIT
from kvstore.server.node.as_user import SERVER, encode_as
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import ELECTION_S
from kvstore.testing.simulation.machines.outside import CHECKPOINT_INTERVAL_S
from kvstore.testing.simulation.machines.random_config import TICK_S
from tests.harness.scenario import Scenario
from tests.harness.scenario_leases import LONG_S, MIN_TTL_S, KeepAlive, grant, grant_many, renew


@pytest.fixture(params=range(3))
def scenario(request):
    scenario = Scenario(request.param)
    scenario.run(ELECTION_S)
    return scenario


def test_an_abandoned_lease_ends_on_time_and_a_renewed_one_lives(scenario):
    checks = scenario.simulation.checks
    check_lease_bounds(scenario.simulation.loop, checks)
    assert checks.counts["lease bounds checked"] == 1


@pytest.mark.parametrize("named", [False, True])
def test_renewals_agree_with_what_a_faster_follower_has_acknowledged(scenario, named):
    """LSE-07, LSE-10, LSE-24: and renewals of other leases do not wait for those."""
    revoked, granted, checkpointed, other = 1, 2, 3, 4
    leader, follower = scenario.leader, scenario.followers[0]
    grant(scenario, checkpointed)
    scenario.run(2 * CHECKPOINT_INTERVAL_S)
    grant(scenario, revoked, MIN_TTL_S)
    grant(scenario, other, MIN_TTL_S)
    with backlog(leader, entries=25, entry_s=0.06):
        answers = []
        for kind, request in (
            (Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=revoked)),
            (Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=granted, TTL=9)),
        ):
            body = request.SerializeToString()
            entry = (Kind.AS_USER, encode_as(SERVER, kind, body)) if named else (kind, body)
            follower.member.propose(*entry, answers.append)
        scenario.until(lambda: len(answers) == 2)
        waiting, passing = KeepAlive(scenario, follower), KeepAlive(scenario, follower)
        waiting.renew([revoked, granted, checkpointed])
        passing.renew([other])
        scenario.until(lambda: passing.answers)
        assert passing.answers == [(other, MIN_TTL_S)]
        assert leader.lessor.exists(revoked)
        scenario.until(lambda: len(waiting.answers) == 3)
    assert waiting.answers == [(revoked, 0), (granted, 9), (checkpointed, LONG_S)]


def test_a_renewal_counts_from_its_arrival_however_long_the_confirmation_takes(scenario):
    grant(scenario, 1, MIN_TTL_S)
    scenario.run(MIN_TTL_S - TICK_S)
    for follower in scenario.followers:
        follower.pause(4 * TICK_S)
    answers = renew(scenario.leader, 1)
    scenario.run(MIN_TTL_S)
    assert answers == [MIN_TTL_S]
    assert scenario.leader.lessor.exists(1)


def test_repeated_stalls_keep_no_lease_alive(scenario):
    grant(scenario, 1, MIN_TTL_S)
    for _ in range(4):
        for node in scenario.nodes:
            node.pause(1.5 * ELECTION_S)
        scenario.run(1.5 * ELECTION_S + TICK_S / 2)
    assert not scenario.leader.lessor.exists(1)


@pytest.mark.long
def test_more_leases_expire_in_a_second_than_its_ticks_take():
    scenario = Scenario(0)
    leases = grant_many(scenario, 13 * EXPIRED_LIMIT, MIN_TTL_S)
    scenario.run(MIN_TTL_S + 1)
    assert scenario.leader.lease_keeper.expired == len(leases)
