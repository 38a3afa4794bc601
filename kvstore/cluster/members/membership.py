"""Adds and removes members of a running cluster, as an operator would.

etcd checks whether the other members are healthy before it accepts a change, and refuses for some
seconds after each change. So everything here retries until its deadline.
"""

import contextlib
import shutil
from functools import partial
from typing import Any, Final

import grpc

from kvstore.cluster.credentials.rpc_errors import retry
from kvstore.cluster.members.view import ClusterView
from kvstore.cluster.processes.launch import NotInTime
from kvstore.pb import rpc_pb2

CHANGE_S: Final = 60.0
"""How long to wait for one membership change."""


def add(cluster: ClusterView, number: int, learner: bool, timeout_s: float) -> None:
    """Add a member to the member list, and set the ``--initial-cluster`` that it will join with."""
    member = cluster.members[number]
    request = rpc_pb2.MemberAddRequest(peerURLs=[member.peer_url], isLearner=learner)

    def added() -> bool:
        if id_of(cluster, number) is None:  # the response to an earlier attempt may have been lost
            _call_other_member(cluster, number, "MemberAdd", request)
        return True

    retry(added, timeout_s, f"{member.name} is added")
    # A joining etcd contacts any peer, and exits if that peer has not applied the addition yet.
    for other in cluster.numbers:
        if cluster.members[other].running:
            knows_member = partial(_lists_peer, cluster, other, member.peer_url)
            retry(knows_member, timeout_s, f"{cluster.members[other].name} knows {member.name}")
    member.removed = False
    member.learner = learner
    initial_cluster = [cluster.members[i] for i in cluster.numbers]
    member.joins = ",".join(f"{m.name}={m.peer_url}" for m in initial_cluster)


def update_initial_cluster(cluster: ClusterView, number: int) -> None:
    """Update a joining member's ``--initial-cluster`` to the current member list."""
    with contextlib.suppress(grpc.RpcError):
        listed = _call_other_member(
            cluster, number, "MemberList", rpc_pb2.MemberListRequest()
        ).members
        urls = {url for each in listed for url in each.peerURLs}
        initial_cluster = [f"{m.name}={m.peer_url}" for m in cluster.members if m.peer_url in urls]
        cluster.members[number].joins = ",".join(initial_cluster)


def promote(cluster: ClusterView, number: int, timeout_s: float) -> None:
    """Promote a learner to a voter once it has caught up."""
    member = cluster.members[number]

    def promoted() -> bool:
        listed = _list_entry(cluster, number)
        if listed is None or not listed.isLearner:
            return listed is not None
        request = rpc_pb2.MemberPromoteRequest(ID=listed.ID)
        _call_other_member(cluster, number, "MemberPromote", request)
        return True

    retry(promoted, timeout_s, f"{member.name} is promoted")
    member.learner = False


def remove(cluster: ClusterView, number: int, timeout_s: float) -> None:
    """Remove a member. Its process ends by itself, or is killed after a while."""
    member = cluster.members[number]
    unlist(cluster, number, timeout_s)
    with contextlib.suppress(NotInTime):
        if member.process is not None:
            member.wait_exit()
    member.kill()


def unlist(cluster: ClusterView, number: int, timeout_s: float) -> None:
    """Remove a member from the member list, and leave its process alone."""
    member = cluster.members[number]

    def removed() -> bool:
        member_id = id_of(cluster, number)
        if member_id is not None:
            request = rpc_pb2.MemberRemoveRequest(ID=member_id)
            _call_other_member(cluster, number, "MemberRemove", request)
        return True

    retry(removed, timeout_s, f"{member.name} is removed")
    member.removed = True


def wipe(cluster: ClusterView, number: int) -> None:
    """Delete the data of a member that is not running."""
    member = cluster.members[number]
    if member.running:
        raise RuntimeError(f"{member.name} is running")
    shutil.rmtree(member.data_dir, ignore_errors=True)


def _lists_peer(cluster: ClusterView, other: int, url: str) -> bool:
    request = rpc_pb2.MemberListRequest(linearizable=False)
    response = cluster.admin.call(other, "Cluster/MemberList", request)
    return any(url in member.peerURLs for member in response.members)


def _call_other_member(cluster: ClusterView, excluded: int, method: str, request: Any) -> Any:
    """Send a request to a member other than `excluded`. If it does not answer, try the next."""
    others = [i for i in cluster.numbers if i != excluded and cluster.members[i].running]
    failure: grpc.RpcError | None = None
    for number in others:
        if cluster.members[number].learner:
            continue
        try:
            return cluster.admin.call(number, f"Cluster/{method}", request)
        except grpc.RpcError as error:
            failure = error
            if error.code() not in (
                grpc.StatusCode.UNAVAILABLE,
                grpc.StatusCode.DEADLINE_EXCEEDED,
            ):
                raise
    if failure is None:
        raise RuntimeError("no other member is running")
    raise failure


def _list_entry(cluster: ClusterView, number: int) -> Any:
    """Return a member's entry in its peers' member list, or None if it is not listed."""
    url = cluster.members[number].peer_url
    request = rpc_pb2.MemberListRequest(linearizable=True)
    response = _call_other_member(cluster, number, "MemberList", request)
    return next((m for m in response.members if url in m.peerURLs), None)


def id_of(cluster: ClusterView, number: int) -> int | None:
    """Return a member's id, or None if the others do not list it. Raises grpc.RpcError."""
    listed = _list_entry(cluster, number)
    return None if listed is None else int(listed.ID)
