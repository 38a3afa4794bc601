"""Brings a cluster into its conditions, and carries out the event of its case."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from jepsen.simulator.operator_errors.site import PATIENCE_S, RETRY_S, initial_cluster, set_flags
from jepsen.simulator.operator_errors.upkeep import plan_founding
from kvstore.pb import rpc_pb2
from kvstore.testing.simulation.machines.loop import Violation
from tests.simulated_cluster.lasting import bounds
from tests.simulated_cluster.lasting.cluster import SlowCluster
from tests.simulated_cluster.lasting.slow_hosts import SlowHost

SNAPSHOT_COUNT: Final = 20


async def prepare(cluster: SlowCluster) -> None:
    """Found a healthy cluster unless that is the event, then begin the conditions."""
    case = cluster.case
    plan_founding(cluster, [cluster.new_host() for _ in range(case.size)])
    if case.event == "snapshot":
        for host in cluster.members:
            set_flags(host, snapshot_count=SNAPSHOT_COUNT, snapshot_catchup_entries=SNAPSHOT_COUNT)
    if case.event != "found":
        await cluster.settle()
        leader = cluster.leader()
        cluster.numbered.sort(key=lambda host: host is not leader)
    if case.event == "snapshot":
        await _leave_behind(cluster, cluster.numbered[case.lagging])
    if case.event == "add":
        cluster.new_host()
    cluster.begin_conditions()
    if case.event != "none":
        await asyncio.sleep(cluster.random.uniform(0.0, 2 * case.request_timeout_s))


async def _leave_behind(cluster: SlowCluster, lagging: SlowHost) -> None:
    """Kill a follower, and write until no other member has the entries that it needs."""
    lagging.kill()
    logs = [host.parts.member.raft.log for host in cluster.members if host.up]
    deadline = cluster.loop.now + PATIENCE_S
    while min(log.snapshot_index for log in logs) <= lagging.directory.last_index:
        assert cluster.loop.now < deadline, "the logs are not compacted"
        await cluster.write(cluster.numbered[0])
        await asyncio.sleep(0.1)


async def _do_nothing(cluster: SlowCluster) -> None:
    pass


def _leader_to_kill(cluster: SlowCluster) -> SlowHost:
    """Return the leader, or the first leader if no quorum would remain without its successor."""
    leader = cluster.leader()
    if leader and cluster.case.has_quorum_without([cluster.numbered.index(leader)]):
        return leader
    return cluster.numbered[0]


def _kill(cluster: SlowCluster, host: SlowHost) -> None:
    cluster.members.remove(host)
    host.kill()


async def _kill_leader(cluster: SlowCluster) -> None:
    _kill(cluster, _leader_to_kill(cluster))


async def _unplug_leader(cluster: SlowCluster) -> None:
    """Kill the leader so that its peers get neither a reset nor a refusal."""
    leader = _leader_to_kill(cluster)
    cluster.isolate([leader])
    _kill(cluster, leader)


async def _start_all(cluster: SlowCluster) -> None:
    for host in cluster.members:
        host.kill()
    spread_s = cluster.random.choice((0.01, cluster.case.election_s / 2))
    for host in cluster.shuffled(cluster.members):
        await asyncio.sleep(cluster.random.uniform(0.0, spread_s))
        host.start()
        pause_s = cluster.case.pause_s.get(cluster.numbered.index(host), 0.0)
        host.process.paused_until = cluster.loop.now + pause_s  # the kill has ended its pause


async def _change(
    cluster: SlowCluster, method: str, request: Any, is_done: Callable[[Any], bool]
) -> None:
    """Retry a membership change until `is_done(members)` holds at a member."""
    within_s = bounds.recovery_s(cluster.case)
    deadline = cluster.loop.now + within_s
    while not any(is_done(h.parts.core.cluster.members) for h in cluster.members if h.up):
        if cluster.loop.now > deadline:
            raise Violation(f"no {method} within {within_s:.1f} s")
        host = cluster.random.choice(cluster.expected_to_serve())
        await cluster.ask(host, f"Cluster/{method}", request)
        await asyncio.sleep(RETRY_S)


async def _add(cluster: SlowCluster) -> None:
    host, case = cluster.numbered[-1], cluster.case
    request = rpc_pb2.MemberAddRequest(peerURLs=[host.url])
    await _change(cluster, "MemberAdd", request, lambda members: len(members) > case.size)
    cluster.members.append(host)
    set_flags(
        host, initial_cluster=initial_cluster(cluster.members), initial_cluster_state="existing"
    )
    # As with etcd, the new member exits if it asks a peer that has not applied the change yet.
    # The operator tries again, after stopping such peers if they are cut off or hang.
    deadline = cluster.loop.now + bounds.recovery_s(case)
    while not host.up and cluster.loop.now < deadline:
        if host.refusal:
            _kill_outdated(cluster)
        host.start()
        await asyncio.sleep(RETRY_S)


def _kill_outdated(cluster: SlowCluster) -> None:
    expected = cluster.expected_to_serve()
    for host in [host for host in cluster.members if host.up and host not in expected]:
        if len(host.parts.core.cluster.members) == cluster.case.size:
            _kill(cluster, host)


async def _remove(cluster: SlowCluster) -> None:
    host = cluster.numbered[cluster.case.victims[0]]
    member_id = host.parts.member.raft.id
    request = rpc_pb2.MemberRemoveRequest(ID=member_id)
    await _change(cluster, "MemberRemove", request, lambda members: member_id not in members)
    cluster.members.remove(host)


async def _need_snapshot(cluster: SlowCluster) -> None:
    """Start the lagging follower, and kill so many others that the quorum needs it."""
    case = cluster.case
    lagging = cluster.numbered[case.lagging]
    lagging.start()
    await cluster.until(lambda: lagging.up, bounds.recovery_s(case))
    await asyncio.sleep(cluster.random.uniform(0.0, 2 * case.election_s))
    for victim in case.victims:
        _kill(cluster, cluster.numbered[victim])


ACTIONS: Final[dict[str, Callable[[SlowCluster], Awaitable[None]]]] = {
    "none": _do_nothing,
    "kill leader": _kill_leader,
    "unplug leader": _unplug_leader,
    "restart": _start_all,
    "found": _start_all,
    "add": _add,
    "remove": _remove,
    "snapshot": _need_snapshot,
}
