"""In a failover, a client gets no error that etcd would not give it."""

import pytest

from kvstore.api.errors import NO_LEADER, Code
from kvstore.pb import election_pb2, lock_pb2, rpc_pb2
from kvstore.server.observability.health import HealthChecks
from kvstore.testing.simulation.machines.node import ELECTION_S
from kvstore.testing.simulation.machines.rpc import Exchange
from tests.harness.scenario import Scenario
from tests.harness.scenario_requests import grant

LEASE = 7
PUT = "/etcdserverpb.KV/Put"
WATCH = "/etcdserverpb.Watch/Watch"
UNARY = {
    PUT: rpc_pb2.PutRequest(key=b"refused"),
    "/etcdserverpb.KV/Range": rpc_pb2.RangeRequest(key=b"k", serializable=True),
    "/etcdserverpb.Lease/LeaseTimeToLive": rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE),
    "/v3lockpb.Lock/Lock": lock_pb2.LockRequest(name=b"lock", lease=LEASE),
}
STREAMS = {
    WATCH: rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k")),
    "/etcdserverpb.Lease/LeaseKeepAlive": rpc_pb2.LeaseKeepAliveRequest(ID=LEASE),
    "/v3electionpb.Election/Observe": election_pb2.LeaderRequest(name=b"vote"),
}


class Client:
    """One call that requires a leader."""

    def __init__(self, scenario, node, path, request, hasleader="true"):
        self.messages = []
        self.ends = []
        exchange = Exchange(
            scenario.simulation.loop,
            node,
            path,
            "client",
            metadata={"hasleader": hasleader},
            on_message=self.messages.append,
            on_end=self.ends.append,
        )
        exchange.send(request.SerializeToString())


def after_a_kill(*, keeps_quorum=True):
    """Return a scenario and a follower that has just noticed the end of its leader."""
    scenario = Scenario(1)
    grant(scenario, scenario.leader, LEASE, 60)
    written = scenario.put(scenario.leader, b"vote/1")
    scenario.until(lambda: written)
    scenario.run(ELECTION_S)
    follower, other = scenario.followers
    if not keeps_quorum:
        other.crash()
    scenario.leader.crash()
    scenario.until(lambda: not follower.member.raft.leader, ELECTION_S / 2)
    return scenario, follower


def health_of(scenario, node):
    checks = HealthChecks(node.parts.core, node.parts.applier.alarms)
    check = checks.health(frozenset(), serializable=False)
    task = node.aio.enter(lambda: node.aio.create_task(check))
    scenario.until(task.done, 1.1 * ELECTION_S)
    return task.result()


def errors_in_status(scenario, node):
    path = "/etcdserverpb.Maintenance/Status"
    client = Client(scenario, node, path, rpc_pb2.StatusRequest(), hasleader="false")
    scenario.until(lambda: client.ends)
    response = rpc_pb2.StatusResponse.FromString(client.messages[0])
    assert not response.leader
    return list(response.errors)


@pytest.mark.parametrize("path", [*UNARY, *STREAMS])
def test_a_call_that_arrives_during_the_election_is_served(path):
    scenario, follower = after_a_kill()
    client = Client(scenario, follower, path, (UNARY | STREAMS)[path])
    scenario.run(5 * ELECTION_S)
    assert len(client.messages) == 1
    assert [end.code for end in client.ends] == ([Code.OK] if path in UNARY else [])


def test_the_health_check_waits_for_the_election():
    assert health_of(*after_a_kill()) == (True, "")


def test_the_health_check_fails_within_an_election_timeout_if_nobody_is_elected():
    assert health_of(*after_a_kill(keeps_quorum=False)) == (False, "RAFT NO LEADER")


def test_the_status_reports_the_missing_leader_as_an_error_only_after_an_election_timeout():
    scenario, follower = after_a_kill(keeps_quorum=False)
    assert errors_in_status(scenario, follower) == []
    scenario.run(ELECTION_S)
    assert errors_in_status(scenario, follower) == [NO_LEADER.message]


@pytest.mark.parametrize("path", UNARY)
def test_a_call_that_waited_in_vain_is_refused_after_one_election_timeout(path):
    scenario, follower = after_a_kill(keeps_quorum=False)
    client = Client(scenario, follower, path, UNARY[path])
    scenario.until(lambda: client.ends, 1.05 * ELECTION_S)
    assert client.ends == [NO_LEADER]
    assert not follower.member.proposals.waiting


@pytest.mark.parametrize("path", [PUT, WATCH])
def test_a_later_call_is_refused_at_once(path):
    scenario, follower = after_a_kill(keeps_quorum=False)
    scenario.run(ELECTION_S)
    client = Client(scenario, follower, path, (UNARY | STREAMS)[path])
    scenario.until(lambda: client.ends, ELECTION_S / 10)
    assert client.ends == [NO_LEADER]


def test_a_watch_that_was_admitted_in_vain_ends_after_three_election_timeouts():
    scenario, follower = after_a_kill(keeps_quorum=False)
    client = Client(scenario, follower, WATCH, STREAMS[WATCH])
    scenario.until(lambda: client.ends, 3.2 * ELECTION_S)
    assert len(client.messages) == 1
    assert client.ends == [NO_LEADER]


def test_a_member_that_is_cut_off_gets_no_extra_time():
    scenario = Scenario(1)
    follower = scenario.followers[0]
    scenario.isolate(follower)
    scenario.until(lambda: not follower.member.raft.leader)
    client = Client(scenario, follower, PUT, UNARY[PUT])
    scenario.until(lambda: client.ends, ELECTION_S / 10)
    assert client.ends == [NO_LEADER]
