"""Keep-alive streams: many renewals under way at once, on virtual time."""

import pytest

from kvstore.api.errors import NO_LEADER, TIMEOUT, Status
from kvstore.server.client_port import pipelined
from kvstore.server.services import renewals
from kvstore.testing.simulation.machines.node import ELECTION_S, REQUEST_TIMEOUT_S
from kvstore.testing.simulation.machines.rpc import OK, WINDOW
from tests.harness.scenario import Scenario
from tests.harness.scenario_leases import MIN_TTL_S, PATH, KeepAlive, grant, grant_many, revoke

LONG_S = 60


@pytest.fixture(params=range(2))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(request.param)


@pytest.mark.parametrize("through", ["leader", "follower"])
def test_all_leases_live_that_one_stream_renews_in_time(scenario: Scenario, through: str) -> None:
    """LSE-05, LSE-08, LSE-20: though members are far apart, and clients send them all at once."""
    scenario.simulation.network.delay_s = 0.01
    leases = grant_many(scenario, 600, MIN_TTL_S)
    stream = KeepAlive(scenario, scenario.leader if through == "leader" else scenario.followers[0])
    for _ in range(8):
        stream.renew(leases)
        scenario.run(MIN_TTL_S / 3)
    scenario.until(lambda: len(stream.answers) == 8 * len(leases))
    assert stream.answers == [(lease, MIN_TTL_S) for _ in range(8) for lease in leases]
    assert len(scenario.leader.lessor) == len(leases)


def test_a_lease_that_ends_is_answered_in_its_place_and_the_others_are_renewed(
    scenario: Scenario,
) -> None:
    """LSE-05, LSE-06, LSE-11: its answer waits for its revocation, later renewals do not."""
    grant(scenario, 1, ttl=LONG_S)
    grant(scenario, 2, ttl=MIN_TTL_S)
    grant(scenario, 3, ttl=LONG_S)
    leader = scenario.leader
    scenario.until(lambda: leader.lessor._get(2).expiry <= scenario.simulation.loop.now)
    before = leader.lessor._get(3).expiry
    stream = KeepAlive(scenario, scenario.followers[0])
    stream.renew([1, 2, 3])
    scenario.until(lambda: leader.lessor._get(3).expiry > before)
    scenario.until(lambda: len(stream.answers) == 3)
    assert stream.answers == [(1, LONG_S), (2, 0), (3, LONG_S)]


def test_a_half_close_ends_the_stream_after_the_last_answer(scenario: Scenario) -> None:
    """LSE-15."""
    leases = grant_many(scenario, 20, LONG_S)
    stream = KeepAlive(scenario, scenario.followers[0])
    stream.renew(leases, last=99)
    scenario.until(lambda: bool(stream.ends))
    assert stream.ends == [OK]
    assert stream.answers == [*((lease, LONG_S) for lease in leases), (99, 0)]


def test_a_client_that_does_not_read_is_not_read_either(
    scenario: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LSE-05: what may be unanswered is bounded; nothing is lost when it goes on."""
    monkeypatch.setattr(pipelined, "MAX_UNANSWERED", 10)
    grant(scenario, 1)
    node = scenario.leader
    method = node.parts.router.methods[PATH]
    stream = KeepAlive(scenario, node)
    stream.exchange.read_slowly()
    sent = 0
    for _ in range(20):
        stream.renew([1] * 10)
        sent += 10
        scenario.run(0.1)
    assert method.received <= 10 * (WINDOW + 2)
    while len(stream.answers) < sent:
        stream.exchange.read_next()
        scenario.run(0.01)
    assert method.received == sent


def test_more_renewals_than_one_call_takes_go_in_several(
    scenario: Scenario, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LSE-05."""
    monkeypatch.setattr(renewals, "CALL_RENEWALS", 3)
    leases = grant_many(scenario, 10, LONG_S)
    stream = KeepAlive(scenario, scenario.followers[0])
    stream.renew(leases)
    scenario.until(lambda: len(stream.answers) == 10)
    assert stream.answers == [(lease, LONG_S) for lease in leases]


def test_a_renewal_does_not_wait_for_a_leader_that_stands_still(scenario: Scenario) -> None:
    """LSE-08: it goes to the next one as soon as there is one."""
    grant(scenario, 1)
    scenario.run(ELECTION_S)
    stream = KeepAlive(scenario, scenario.followers[0])
    loop = scenario.simulation.loop
    scenario.leader.pause(LONG_S)
    stream.renew([1])
    began = loop.now
    scenario.until(lambda: any(node.lessor.is_primary for node in scenario.followers))
    if loop.now > began + REQUEST_TIMEOUT_S:
        return  # an election with a split vote takes longer than a renewal may wait
    scenario.until(lambda: bool(stream.answers or stream.ends), ELECTION_S)
    assert stream.ends == []
    assert stream.answers == [(1, 600)]


def test_a_follower_among_three_confirms_the_leader_without_heartbeats(scenario: Scenario) -> None:
    """LSE-09: the two are a quorum."""
    grant(scenario, 1)
    reads = scenario.leader.member.raft.read_only
    rounds = reads.last_round
    for node, needed in (scenario.followers[0], 0), (scenario.leader, 1):
        stream = KeepAlive(scenario, node)
        stream.renew([1])
        scenario.until(lambda stream=stream: bool(stream.answers))
        assert (stream.answers, reads.last_round - rounds) == ([(1, 600)], needed)


def test_a_leader_and_one_follower_among_five_renew_nothing() -> None:
    """LSE-09: the other three may have elected a leader and revoked the lease."""
    scenario = Scenario(0, members=5)
    grant(scenario, 1)
    for node in scenario.followers[1:]:
        scenario.isolate(node)
    stream = KeepAlive(scenario, scenario.followers[0])
    stream.renew([1])
    scenario.until(lambda: bool(stream.answers or stream.ends))
    assert stream.answers == []
    assert stream.ends in ([NO_LEADER], [TIMEOUT])


def test_a_lease_outlives_a_time_in_which_all_members_stood_still(scenario: Scenario) -> None:
    """LSE-20: its client renewed it all the time, and nobody could hear that."""
    grant(scenario, 1, ttl=MIN_TTL_S)
    for second in range(12):
        if second == 2:
            for node in scenario.nodes:
                node.pause(3 * MIN_TTL_S)
        KeepAlive(scenario, scenario.leader).renew([], last=1)
        scenario.run(1.0)
    assert all(node.lessor.exists(1) for node in scenario.nodes)


def test_without_a_leader_a_stream_ends_with_the_reason(scenario: Scenario) -> None:
    """LSE-08: after the request time-out, once the answers before are sent."""
    node = scenario.followers[0]
    grant(scenario, 1)
    stream = KeepAlive(scenario, node)
    stream.renew([1])
    scenario.until(lambda: len(stream.answers) == 1)
    scenario.isolate(node)
    scenario.until(lambda: not node.member.raft.leader)
    stream.renew([1, 1])
    scenario.until(lambda: bool(stream.ends))
    assert stream.ends == [Status(NO_LEADER.code, NO_LEADER.message)]


def test_nothing_is_kept_of_a_stream_whose_client_has_gone(scenario: Scenario) -> None:
    """LSE-08: renewals that wait for a leader go with it."""
    node = scenario.followers[0]
    scenario.isolate(node)
    scenario.until(lambda: not node.member.raft.leader)
    stream = KeepAlive(scenario, node)
    stream.renew(range(1, 50))
    waiting = node.parts.services.lease._renewals
    method = node.parts.router.methods[PATH]
    scenario.until(lambda: method.received == 49)
    stream.exchange.cancel()
    scenario.run(2 * renewals.RETRY_S)
    assert not waiting._waiting


def test_a_lease_revoked_while_renewals_are_under_way_is_gone_in_the_next_answers(
    scenario: Scenario,
) -> None:
    """LSE-06, LSE-07."""
    grant(scenario, 1)
    stream = KeepAlive(scenario, scenario.followers[0])
    stream.renew([1] * 50)
    revoke(scenario, 1)
    stream.renew([1] * 50)
    scenario.until(lambda: not scenario.leader.lessor.exists(1))
    stream.renew([1])
    scenario.until(lambda: len(stream.answers) == 101)
    ttls = [ttl for _, ttl in stream.answers]
    assert ttls == sorted(ttls, reverse=True)
    assert ttls[-1] == 0
