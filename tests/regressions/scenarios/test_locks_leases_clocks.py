"""Locks and leases across pauses and changes of leader, simulated: scenarios 1 to 7."""

import pytest

from kvstore.api.errors import Status
from kvstore.pb import rpc_pb2
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import ELECTION_S
from kvstore.testing.simulation.machines.outside import CHECKPOINT_INTERVAL_S
from tests.harness import scenario_requests
from tests.harness.sampling import rest_long
from tests.harness.scenario import Scenario
from tests.harness.scenario_leases import MIN_TTL_S
from tests.harness.scenario_requests import (
    begin_renewal,
    grant,
    guarded_put,
    leader_of,
    put,
    renewal,
)

LEASE, OTHER = 0x1EA5E, 0x07E4
CHANGES = 8


@pytest.fixture(params=rest_long(range(3)))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(request.param)


def test_scenario_11457_a_paused_holder_overwrites_nothing(scenario: Scenario) -> None:
    """Scenario 1: it believes in its lock, but its guarded write fails once the lease has ended."""
    leader = scenario.leader
    grant(scenario, leader, LEASE, MIN_TTL_S)
    mine = put(scenario, leader, b"lock/1", lease=LEASE)
    assert guarded_put(scenario, leader, b"lock/1", mine, b"counter", b"of the first")
    # The holder pauses: nobody renews its lease.
    scenario.until(lambda: not leader.lessor.exists(LEASE))
    grant(scenario, leader, OTHER, 60)
    theirs = put(scenario, leader, b"lock/2", lease=OTHER)
    assert guarded_put(scenario, leader, b"lock/2", theirs, b"counter", b"of the second")
    for node in scenario.nodes:
        assert not guarded_put(scenario, node, b"lock/1", mine, b"counter", b"late")
    # Nor if the same key is there again, which is another lock.
    put(scenario, leader, b"lock/1", lease=OTHER)
    assert not guarded_put(scenario, leader, b"lock/1", mine, b"counter", b"late")
    assert guarded_put(scenario, leader, b"lock/2", theirs, b"counter", b"of the second again")


@pytest.mark.parametrize("how", ["paused", "slow disk", "cut off"])
def test_scenario_15247_revokes_of_a_leader_that_stalled_do_nothing(
    scenario: Scenario, how: str
) -> None:
    """Scenario 3 (15247, 12528): it comes back with a clock at which the lease is over, while its
    successor has renewed it all the time."""
    ttl = 5
    old = scenario.leader
    grant(scenario, old, LEASE, ttl)
    put(scenario, old, b"leased", lease=LEASE)
    if how == "paused":
        old.pause(30.0)
    elif how == "slow disk":
        old.disk.write_s = 1e6
        for node in scenario.followers:  # who waits for a disk sends no heartbeats in etcd
            scenario.simulation.network.cut(old.id, node.id)
    else:
        scenario.isolate(old)
    successor = leader_of(scenario, scenario.followers)
    since = scenario.simulation.loop.now
    while scenario.simulation.loop.now < since + 30.0:
        assert renewal(scenario, successor, LEASE) == ttl
        scenario.run(1.0)
    old.disk.write_s = 0.002
    scenario.simulation.network.heal()
    for _ in range(20):
        scenario.run(0.5)
        answer = renewal(scenario, successor, LEASE)
        assert answer == ttl or isinstance(answer, Status)
    assert all(node.lessor.exists(LEASE) for node in scenario.nodes)
    assert all(node.store.get(b"leased") is not None for node in scenario.nodes)


def test_scenario_15247_a_deposed_leader_answers_no_keep_alive(scenario: Scenario) -> None:
    """Scenario 4: neither before it knows of its successor, nor after."""
    old = scenario.leader
    grant(scenario, old, LEASE, 60)
    scenario.isolate(old)
    assert old.lessor.is_primary
    early = begin_renewal(old, LEASE)
    leader_of(scenario, scenario.followers)
    late = begin_renewal(old, LEASE)
    scenario.until(lambda: bool(early) and bool(late))
    assert isinstance(early[0], Status)
    assert isinstance(late[0], Status)
    scenario.simulation.network.heal()
    scenario.until(lambda: not old.lessor.is_primary)
    assert isinstance(renewal(scenario, old, LEASE), Status)


@pytest.mark.parametrize("lead_s", [0.0, 0.001, 0.002, 0.004, 0.006, 0.01])
def test_scenario_20615_a_keep_alive_never_revives_a_revoked_lease(
    scenario: Scenario, lead_s: float
) -> None:
    """Scenario 5: an answer after the revocation was acknowledged is "gone"; one before it may be
    a success, and the lease is gone all the same."""
    leader = scenario.leader
    grant(scenario, leader, LEASE, 60)
    put(scenario, leader, b"leased", lease=LEASE)
    log: list[str] = []
    body = rpc_pb2.LeaseRevokeRequest(ID=LEASE).SerializeToString()
    leader.member.propose(Kind.LEASE_REVOKE, body, lambda result: log.append("revoked"))
    scenario.run(lead_s)

    def renewed(answer: list[int] | Status) -> None:
        log.append("renewed" if isinstance(answer, list) and answer[0] > 0 else "gone")

    leader.lease_keeper.renew([LEASE], renewed)
    scenario.until(lambda: len(log) == 2)
    assert log in (["renewed", "revoked"], ["revoked", "gone"], ["gone", "revoked"]), log
    assert renewal(scenario, leader, LEASE) == 0
    scenario.run(3 * ELECTION_S)
    assert not any(node.lessor.exists(LEASE) for node in scenario.nodes)
    assert all(node.store.get(b"leased") is None for node in scenario.nodes)


def test_scenario_20273_many_changes_of_leader_end_no_lease_early(scenario: Scenario) -> None:
    """Scenario 6: renewed by one leader, it lasts its TTL under all that follow, and not for
    ever: with checkpoints on, a change gives away no more than what is since the last one."""
    ttl, changes = 120, 4
    leader = scenario.leader
    grant(scenario, leader, LEASE, ttl)
    started = scenario.simulation.loop.now
    for _ in range(changes):
        scenario.run(20.0)
        target = next(node for node in scenario.nodes if node is not leader)
        leader.member.transfer_leadership(target.id)
        scenario.until(lambda target=target: target.lessor.is_primary)
        leader = target
    assert leader.lessor.exists(LEASE)
    given_away = changes * (CHECKPOINT_INTERVAL_S + 2 * ELECTION_S + 1)
    assert given_away < changes * 20.0, "else it could not be told from a full TTL each time"
    scenario.until(lambda: not leader.lessor.exists(LEASE), ttl)
    ended = scenario.simulation.loop.now
    assert started + ttl <= ended < started + ttl + given_away


def test_scenario_13508_a_renewal_counts_whoever_leads_afterwards(scenario: Scenario) -> None:
    """Scenario 6: after each renewal the leader goes; nobody ends the lease before its time."""
    ttl = 8
    leader = scenario.leader
    grant(scenario, leader, LEASE, ttl)
    for _ in range(CHANGES):
        scenario.run(0.6 * ttl)
        assert renewal(scenario, leader, LEASE) == ttl
        target = next(node for node in scenario.nodes if node is not leader)
        leader.member.transfer_leadership(target.id)
        scenario.until(lambda target=target: target.lessor.is_primary)
        leader = target
        assert leader.lessor.exists(LEASE)
    scenario.run(0.9 * ttl)
    assert leader.lessor.exists(LEASE)


def test_scenario_14239_members_agree_on_negative_ids_and_renewals_during_a_grant(
    scenario: Scenario,
) -> None:
    """Scenario 7 (PR 14239, 13932): whatever the id, and whoever starts again from its disk."""
    leader = scenario.leader
    for lease in (-1, -(2**63), 2**63 - 1, -LEASE):
        early = begin_renewal(leader, lease)
        grant(scenario, leader, lease, 60)
        assert renewal(scenario, leader, lease) == 60
        put(scenario, leader, b"leased by %d" % lease, lease=lease)
        assert early in ([0], [60])
    scenario_requests.revoke(scenario, leader, -1)
    scenario.run(2.0)
    expected = sorted((-(2**63), 2**63 - 1, -LEASE))
    crashed = scenario.followers[0]
    crashed.crash()
    crashed.start()
    scenario.until(lambda: crashed.store.revision == leader.store.revision)
    for node in scenario.nodes:
        assert sorted(node.lessor.ids()) == expected
        assert node.store.get(b"leased by -1") is None
        assert all(node.lessor.keys(lease) == [b"leased by %d" % lease] for lease in expected)
