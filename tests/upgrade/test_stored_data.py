"""What any release has stored opens whole."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from itertools import product
from pathlib import Path

import grpc
import pytest

from kvstore.client import PermissionDenied
from kvstore.cluster.processes.launch import free_ports, wait_until
from kvstore.pb.rpc_pb2 import NOSPACE, AlarmRequest
from kvstore.testing import Cluster, User
from tests.cli import local_process
from tests.harness.client import Client
from tests.harness.ports import free_base_port
from tests.upgrade import killed_start
from tests.upgrade.contents import (
    CALM,
    COMPACTED,
    LOG_ONLY,
    WAIT_S,
    as_root,
    connected,
    contents,
    fill,
    keys_and_leases,
    start,
    wait_for_equal_hashes,
)
from tests.upgrade.versions import PRESENT, RELEASES, Version

SHORT = ("0.1.0", "kill")
"""The case with the most to do: the data is migrated, and then the log is replayed."""


@pytest.mark.parametrize(
    ("release", "end"),
    [
        pytest.param(*case, marks=() if case == SHORT else pytest.mark.long)
        for case in product(RELEASES, ["kill", "stop"])
    ],
    indirect=["release"],
)
def test_a_data_directory_opens(tmp_path: Path, release: Version, end: str) -> None:
    flags = [LOG_ONLY, f"--wal-dir={tmp_path / 'wal'}"]
    with Cluster(1, tmp_path, flags=flags, links=False) as cluster:
        start(cluster, release)
        (endpoint,) = cluster.endpoints
        fill(endpoint)
        with closing(Client(endpoint)) as client:
            first, second, third = (f"http://127.0.0.1:{port}" for port in free_ports(3))
            client.member_remove(client.member_add(first, learner=True).member.ID)
            client.member_update(client.member_add(second, learner=True).member.ID, third)
            member = client.status().header.member_id
            client.alarm(AlarmRequest.ACTIVATE, member, NOSPACE)
        written = contents(endpoint)
        getattr(cluster, end)(0)

        start(cluster, PRESENT)

        assert contents(endpoint) == written
        with closing(Client(endpoint)) as client:
            client.alarm(AlarmRequest.DEACTIVATE, member, NOSPACE)
            client.put(b"new", b"v")
        written = contents(endpoint)
        cluster.kill()
        cluster.start()
        assert contents(endpoint) == written


def secure_cluster(release: Version, folder: Path, *flags: str) -> Cluster:
    """Return three members with TLS and users, unless the release is 0.1.0, which had neither."""
    if release.name == "release 0.1.0":
        return Cluster(3, folder, flags=flags, links=False)
    users = {"app": User("secret", read="key")}
    return Cluster(3, folder, flags=flags, links=False, tls="mutual", peer_tls=True, users=users)


def check_permissions(cluster: Cluster) -> None:
    for number in cluster.numbers if cluster.tls else ():
        app = cluster.client(number, user="app", timeout_s=WAIT_S)
        assert app.get("key", revision=COMPACTED).count == 1
        with pytest.raises(PermissionDenied):
            app.put("key")


def kill_first_starts(cluster: Cluster, *numbers: int) -> None:
    """Start the present tree again and again, and kill all members a little later each time."""
    members = [cluster.members[number] for number in numbers or cluster.numbers]
    for moment in killed_start.MOMENTS:
        program = (killed_start.__file__, moment, "server")
        start(cluster, replace(PRESENT, program=program), *numbers, wait=False)
        wait_until(lambda: not all(member.running for member in members), WAIT_S, moment)
        assert {m.wait_exit() for m in members if not m.running} == {-signal.SIGKILL}
        cluster.kill()


@pytest.mark.long
def test_members_stopped_at_different_positions_agree_although_their_first_start_is_killed(
    tmp_path: Path, release: Version
) -> None:
    """One lacks the entries, one has applied them, and one has them only in its log."""
    with secure_cluster(release, tmp_path, LOG_ONLY, *CALM) as cluster:
        start(cluster, release)
        leader, (behind, applied) = cluster.leader(), cluster.followers()
        cluster.kill(behind)
        fill(as_root(cluster, leader))
        written = contents(as_root(cluster, applied))
        with connected(as_root(cluster, applied)) as client:
            client.put(b"expires", lease=client.grant(8).ID)
        cluster.kill(leader)
        cluster.stop(applied)

        kill_first_starts(cluster)
        start(cluster, PRESENT)

        for number in cluster.numbers:
            with connected(as_root(cluster, number)) as client:
                wait_until(
                    lambda c=client: not c.get(b"expires").kvs, WAIT_S, "the lease ends", 0.2
                )
            found = contents(as_root(cluster, number))
            assert found["history"][:-2] == written["history"]
            assert (found["leases"], found["cluster"]) == (written["leases"], written["cluster"])
        wait_for_equal_hashes(cluster)
        check_permissions(cluster)


@contextmanager
def local(version: Version, folder: Path, port: int) -> Iterator[str]:
    """Run ``kvstore local`` in a folder, and yield its endpoint."""
    endpoint = f"127.0.0.1:{port}"

    def serves() -> bool:
        assert process.poll() is None
        with closing(Client(endpoint)) as client:
            try:
                client.get(b"key")
            except grpc.RpcError:
                return False
        return True

    command = [version.python, "-m", "kvstore", "local", "--size=1", f"--base-port={port}"]
    with subprocess.Popen(command, cwd=folder, env=os.environ | version.environment) as process:
        try:
            wait_until(serves, WAIT_S, "the cluster serves", 0.2)
            yield endpoint
        finally:
            process.terminate()


@pytest.mark.long
def test_a_folder_of_kvstore_local_opens(tmp_path: Path, release: Version) -> None:
    port = free_base_port()
    with local(release, tmp_path, port) as endpoint:
        fill(endpoint)
        written = contents(endpoint)
    with local(PRESENT, tmp_path, port) as endpoint:
        assert contents(endpoint) == written


@pytest.mark.long
def test_a_local_member_with_its_log_elsewhere_opens_after_the_advised_step(
    tmp_path, unpacked, monkeypatch
):
    monkeypatch.setenv("ETCD_WAL_DIR", str(tmp_path / "other disk"))
    port, data = free_base_port(), tmp_path / "data"
    options = ("--size=1", "--no-ui", f"--data-dir={data}")
    with monkeypatch.context() as old:
        old.setattr(local_process, "ROOT", unpacked("0.6.0").tree)
        with local_process.local(tmp_path, *options, port=port) as running:
            running.read_until("Ctrl-C stops")
            fill(f"127.0.0.1:{port}")
            written = contents(f"127.0.0.1:{port}")
    with local_process.local(tmp_path, *options, port=port) as refused:
        advice = refused.read_until("run `(.*)`|Ctrl-C stops")[1]
    subprocess.run(advice, shell=True, check=True)
    with local_process.local(tmp_path, *options, port=port) as running:
        running.read_until("Ctrl-C stops")
        assert contents(f"127.0.0.1:{port}") == written


@pytest.mark.long
def test_a_snapshot_file_restores(tmp_path: Path, release: Version) -> None:
    """The third member is restored with the others, but starts late."""

    def snapshot(version: Version, *words: str) -> None:
        command = [version.python, "-m", "kvstore", "snapshot", *words, tmp_path / "saved.db"]
        subprocess.run(command, env=os.environ | version.environment, check=True, timeout=WAIT_S)

    with secure_cluster(release, tmp_path / "old", *CALM) as cluster:
        start(cluster, release)
        fill(as_root(cluster, 0))
        written = keys_and_leases(as_root(cluster, 0))
        flags = [f"--endpoints={cluster.client_urls[0]}"]
        if tls := cluster.tls:
            flags += [f"--cacert={tls.cacert}", f"--cert={tls.cert}", f"--key={tls.key}"]
            flags.append(f"--user=root:{cluster.root_password}")
        snapshot(release, "save", *flags)
    with secure_cluster(release, tmp_path / "new") as cluster:
        shared = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise")
        for number in cluster.numbers:
            own = [flag for flag in cluster.command(number) if flag.startswith(shared)]
            snapshot(PRESENT, "restore", "--bump-revision=0", *own)

        kill_first_starts(cluster, 0, 1)
        start(cluster, PRESENT)

        for number in cluster.numbers:
            assert keys_and_leases(as_root(cluster, number)) == written
        check_permissions(cluster)
