"""Carries out `steps.Replace`: members join a serving cluster anew, with empty directories."""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.api import errors
from kvstore.cli.local import swap
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.planning.facts import Answer, MemberList, label
from kvstore.cli.local.planning.steps import Replace
from kvstore.cli.local.ports import HOST
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.startup import wait_serving
from kvstore.client import AuthenticationFailed, Client, ClientError, Tls
from kvstore.cluster.credentials.certs import Folder, make_certificates
from kvstore.cluster.credentials.rpc_errors import ignoring, needs_login, retry
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.processes.launch import Member, free_ports
from kvstore.pb import rpc_pb2
from kvstore.server.membership.cluster import MemberInfo

STEP_S: Final = 120.0
"""Timeout of one step, such as a member's join."""
CALL_S: Final = 20.0


@dataclass(frozen=True, slots=True)
class _Access:
    """A way to call a serving member."""

    url: str
    tls: Tls | None
    user: str = ""
    password: str = ""

    def connect(self) -> Client:
        return Client(
            self.url, tls=self.tls, user=self.user, password=self.password, timeout_s=CALL_S
        )

    def refusal(self) -> str:
        """Return why this caller may not change the member list, or ""."""
        try:
            with self.connect() as client:
                client.list_users()  # it needs root, too
        except ClientError as error:
            if isinstance(error, AuthenticationFailed) or needs_login(error):
                return error.details()
            raise
        return ""


def temporary_certificates(scratch: Path) -> Folder:
    """Create an authority, with certificates for one member and for root."""
    folder = Folder(scratch / "certs")
    make_certificates(folder, [HOST], [ROOT], datetime.now(UTC))
    return folder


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
    with _as_root(cluster, step.serving[0], login) as access, access.connect() as client:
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
            _require_serving(cluster, member)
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


@contextmanager
def _as_root(cluster: LocalCluster, serving: Answer, login: RepairOptions) -> Iterator[_Access]:
    access = _Access(serving.client_url, cluster.tls)
    refusal = access.refusal()
    if refusal and login.user:
        access = _Access(serving.client_url, cluster.tls, login.user, login.password)
        if refusal := access.refusal():
            why = f"the user {login.user!r} cannot change the member list ({refusal})"
            if login.is_login_explicit:
                raise LocalError(f"{why}: pass --user root:PASSWORD")
            cluster.say(f"Ignoring ETCDCTL_USER, because {why}.\n")
    if not refusal:
        yield access
        return
    if not serving.owner or cluster.tls:
        raise LocalError(f"{serving.name} serves, and asks for a login: pass --user root:PASSWORD")
    # The owner of a member's files and flags can act as root anyway. A rebuild would need no login
    # either, but it would drop the added members.
    [member] = cluster.named([serving.owner])
    with swap.scratch_in(cluster.directory) as scratch:
        folder = temporary_certificates(scratch)
        url = f"https://{HOST}:{free_ports(1)[0]}"
        flags = [flag for flag in folder.server_flags() if not flag.startswith("--peer-")]
        flags.append(f"--listen-client-urls={','.join([*cluster.listen_urls(member), url])}")
        cluster.say(
            f"Restarting {member.name} with a temporary root certificate (or pass --user)...\n"
        )
        try:
            _restart(cluster, member, flags)
            yield _Access(url, folder.of_user(ROOT))
        finally:
            cluster.raise_if_stopping()
            cluster.say(f"Restarting {member.name} without that certificate...\n")
            _restart(cluster, member, ())


def _restart(cluster: LocalCluster, member: Member, flags: Sequence[str]) -> None:
    if member.running:
        cluster.stop(member.name, STEP_S)
    cluster.launch(member, flags=flags)
    _require_serving(cluster, member)


def _require_serving(cluster: LocalCluster, member: Member) -> None:
    if not wait_serving(cluster, [member], STEP_S).serving:
        how = f"does not serve after {STEP_S:.0f} s" if member.running else "ended before it served"
        raise LocalError(f"{member.name} {how}{cluster.cause(member)}")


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


def _join(cluster: LocalCluster, member: Member, access: _Access) -> None:
    flags = [f"--join={access.url}"]
    if tls := access.tls:
        flags += [f"--join-cacert={tls.cacert}", f"--join-cert={tls.cert}", f"--join-key={tls.key}"]
    if access.user:  # other users could read a flag
        member.environment["ETCD_JOIN_USER"] = f"{access.user}:{access.password}"
    try:
        cluster.launch(member, flags=flags)
    finally:
        member.environment.pop("ETCD_JOIN_USER", None)
