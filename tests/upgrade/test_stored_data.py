"""What any release has stored opens whole."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import product
from pathlib import Path

import grpc
import pytest

from kvstore.client import PermissionDenied
from kvstore.pb.rpc_pb2 import NOSPACE, AlarmRequest
from kvstore.testing import Cluster, User
from kvstore.testing.launch.processes import free_ports, wait_until
from tests.cli import local_process
from tests.harness.client import Client
from tests.harness.ports import free_base_port
from tests.upgrade.contents import (
    CALM,
    LOG_ONLY,
    WAIT_S,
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


@pytest.mark.parametrize("release", list(RELEASES)[1:], indirect=True)  # 0.1.0 had no users
@pytest.mark.long
def test_users_and_their_permissions_open(tmp_path: Path, release: Version) -> None:
    users = {"app": User("secret", read="app/")}
    with Cluster(1, tmp_path, users=users, links=False) as cluster:
        start(cluster, release)
        cluster.client(timeout_s=WAIT_S).put("app/k", "v")
        cluster.stop(0)

        start(cluster, PRESENT)

        app = cluster.client(user="app", timeout_s=WAIT_S)
        assert app.value("app/k") == "v"
        with pytest.raises(PermissionDenied):
            app.put("app/k")


@pytest.mark.long
def test_members_stopped_at_different_positions_agree(tmp_path: Path, release: Version) -> None:
    """One lacks the entries, one has applied them, and one has them only in its log."""
    with Cluster(3, tmp_path, flags=[LOG_ONLY, *CALM], links=False) as cluster:
        start(cluster, release)
        leader, (behind, applied) = cluster.leader(), cluster.followers()
        cluster.kill(behind)
        fill(cluster.endpoints[leader])
        written = contents(cluster.endpoints[applied])
        with closing(Client(cluster.endpoints[applied])) as client:
            client.put(b"expires", lease=client.grant(8).ID)
        cluster.kill(leader)
        cluster.stop(applied)

        start(cluster, PRESENT)

        for endpoint in cluster.endpoints:
            with closing(Client(endpoint)) as client:
                wait_until(
                    lambda c=client: not c.get(b"expires").kvs, WAIT_S, "the lease ends", 0.2
                )
            found = contents(endpoint)
            assert found["history"][:-2] == written["history"]
            assert (found["leases"], found["cluster"]) == (written["leases"], written["cluster"])
        wait_for_equal_hashes(cluster)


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
    def snapshot(version: Version, *words: str) -> None:
        command = [version.python, "-m", "kvstore", "snapshot", *words, tmp_path / "saved.db"]
        subprocess.run(command, env=os.environ | version.environment, check=True, timeout=WAIT_S)

    with Cluster(1, tmp_path / "old", links=False) as cluster:
        start(cluster, release)
        fill(cluster.endpoints[0])
        written = keys_and_leases(cluster.endpoints[0])
        snapshot(release, "save", f"--endpoints={cluster.endpoints[0]}")
    with Cluster(1, tmp_path / "new", links=False) as cluster:
        shared = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-advertise")
        snapshot(PRESENT, "restore", *(f for f in cluster.command(0) if f.startswith(shared)))
        cluster.start()
        assert keys_and_leases(cluster.endpoints[0]) == written
