"""Finds a way to call a local cluster as root, for a repair or a reset."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvstore.cli.local import swap
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.planning.facts import Answer
from kvstore.cli.local.ports import HOST
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.startup import wait_serving
from kvstore.client import AuthenticationFailed, Client, ClientError, Tls
from kvstore.cluster.credentials.certs import Folder, make_certificates
from kvstore.cluster.credentials.rpc_errors import needs_login
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.processes.launch import Member, free_ports

STEP_S: Final = 120.0
"""Timeout of one step, such as a member's join."""
CALL_S: Final = 20.0


@dataclass(frozen=True, slots=True)
class Access:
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
        """Return why this caller is not root, or ""."""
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


@contextmanager
def as_root(cluster: LocalCluster, serving: Answer, login: RepairOptions) -> Iterator[Access]:
    access = Access(serving.client_url, cluster.tls)
    refusal = access.refusal()
    if refusal and cluster.root_password and not login.is_login_explicit:
        access = Access(serving.client_url, cluster.tls, ROOT, cluster.root_password)
        refusal = access.refusal()
    if refusal and login.user:
        access = Access(serving.client_url, cluster.tls, login.user, login.password)
        if refusal := access.refusal():
            why = f"the user {login.user!r} cannot act as root ({refusal})"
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
            yield Access(url, folder.of_user(ROOT))
        finally:
            cluster.raise_if_stopping()
            cluster.say(f"Restarting {member.name} without that certificate...\n")
            _restart(cluster, member, ())


def _restart(cluster: LocalCluster, member: Member, flags: Sequence[str]) -> None:
    if member.running:
        cluster.stop(member.name, STEP_S)
    cluster.launch(member, flags=flags)
    require_serving(cluster, member)


def require_serving(cluster: LocalCluster, member: Member) -> None:
    if not wait_serving(cluster, [member], STEP_S).serving:
        how = f"does not serve after {STEP_S:.0f} s" if member.running else "ended before it served"
        raise LocalError(f"{member.name} {how}{cluster.cause(member)}")
