"""Carries out `steps.Replace`: members join a serving cluster anew, with empty directories."""

import shutil
from functools import partial
from pathlib import Path

from kvstore.api import errors
from kvstore.cli.local import swap
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.planning.facts import MemberList, label
from kvstore.cli.local.planning.steps import Replace
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.root_access import STEP_S, Access, as_root, require_serving
from kvstore.client import Client
from kvstore.cluster.credentials.rpc_errors import ignoring, retry
from kvstore.cluster.processes.launch import Member
from kvstore.pb import rpc_pb2
from kvstore.server.membership.cluster import MemberInfo


def rejoin(
    cluster: LocalCluster,
    step: Replace,
    login: RepairOptions,
    backup: Path,
) -> None:
    """Replace members, and wait until they serve."""
    members = cluster.named(step.names)
    cluster.require_replaceable(members)
    _require_space(cluster, len(members), step.serving[0].database_bytes)
    with as_root(cluster, step.serving[0], login) as access, access.connect() as client:
        cluster.release(members)
        swap.move_aside((member.data_dir for member in members), backup)
        for info in step.old:
            cluster.say(f"Removing the old {label(info)} from the member list...\n")
            retry(partial(_remove, cluster, client, info), STEP_S, f"{label(info)} is removed")
        for member in members:
            cluster.say(f"Adding {member.name} again...\n")
            if step.as_learners:
                _join(cluster, member, access)
            else:
                retry(
                    partial(_add_voter, cluster, client, member), STEP_S, f"{member.name} is added"
                )
                cluster.launch(member, _member_list(client))
            require_serving(cluster, member)
    cluster.say(f"Replaced {', '.join(step.names)}.\n")


def _require_space(cluster: LocalCluster, count: int, database_bytes: int) -> None:
    # Imported late, because Windows cannot import it.
    from kvstore.server.storage.wal.log import SEGMENT_BYTES, UNSYNCED_SEGMENT_BYTES

    skips_syncs = any("unsafe-no-fsync" in word for word in cluster.command(0))
    needed = count * (database_bytes + (UNSYNCED_SEGMENT_BYTES if skips_syncs else SEGMENT_BYTES))
    if (free := shutil.disk_usage(cluster.directory).free) < needed:
        raise LocalError(
            f"the new directories need {needed >> 20} MiB, but only {free >> 20} MiB are free in"
            f" {cluster.directory}"
        )


def _remove(cluster: LocalCluster, client: Client, info: MemberInfo) -> None:
    cluster.raise_if_stopping()
    with ignoring(errors.MEMBER_NOT_FOUND):  # the response to an earlier attempt was lost
        client.remove_member(info.id)


def _add_voter(cluster: LocalCluster, client: Client, member: Member) -> None:
    cluster.raise_if_stopping()
    with ignoring(errors.PEER_URL_EXIST):
        client.add_member([member.peer_url], learner=False)


def _member_list(client: Client) -> MemberList:
    listed = client.call("Cluster/MemberList", rpc_pb2.MemberListRequest()).members
    return tuple(MemberInfo(each.ID, each.name, tuple(each.peerURLs)) for each in listed)


def _join(cluster: LocalCluster, member: Member, access: Access) -> None:
    flags = [f"--join={access.url}"]
    if tls := access.tls:
        flags += [f"--join-cacert={tls.cacert}", f"--join-cert={tls.cert}", f"--join-key={tls.key}"]
    if access.user:  # other users could read a flag
        member.environment["ETCD_JOIN_USER"] = f"{access.user}:{access.password}"
    try:
        cluster.launch(member, flags=flags)
    finally:
        member.environment.pop("ETCD_JOIN_USER", None)
