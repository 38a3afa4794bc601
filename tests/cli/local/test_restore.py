"""``kvstore local --restore``."""

import contextlib
import itertools
import json
import os
import shutil
from pathlib import Path

import pytest

from kvstore.cli.local import restore, swap
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.contents import Contents
from kvstore.cli.local.options_file import read_options, write_options
from kvstore.cli.local.planning.facts import LastSeen
from kvstore.client import Client, Compacted
from kvstore.testing import Cluster, wait_until
from tests.cli.local.project import WAIT_S, client_of
from tests.harness.etcd_programs import etcd_binary
from tests.harness.ports import free_base_port

pytestmark = pytest.mark.medium


def save(directory, **options):
    with Cluster(1, directory, links=False, **options) as cluster:
        cluster.start()
        client = cluster.client(timeout_s=60)
        client.put("saved", "1")
        client.put("leased", "2", lease=client.grant_lease(3600).ID)
        return cluster.snapshot()


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory):
    return save(tmp_path_factory.mktemp("saved"))


def keys(client):
    return [entry.key for entry in client.scan("")]


def test_a_running_cluster_is_restored_only_with_consent_and_its_watchers_notice(project, snapshot):
    cluster = project.detach()
    data_dir = Path(cluster["data_dir"])
    (project.path / "cut.db").write_bytes(snapshot.read_bytes()[:-4000])
    with client_of(cluster) as client:
        for _ in range(10):
            revision = client.put("mine", "x").header.revision
        for words, why in [
            ([f"--restore={snapshot}"], "add --yes"),
            (["--restore=cut.db", "--yes"], "cannot restore, so nothing has changed"),
            ([f"--restore={snapshot}", "--yes", "--size=3"], "differs in --size"),
        ]:
            done = project.run("local", *words)
            assert done.returncode == 1 and why in done.stderr
            assert (keys(client), swap.backups(data_dir)) == (["mine"], [])
        with client.events("", prefix=True, start_revision=revision) as events:
            assert next(events).key == "mine"
            assert project.run("local", f"--restore={snapshot}", "--yes").returncode == 0
            with pytest.raises(Compacted):
                next(events)
        assert keys(client) == ["leased", "saved"]
        assert client.get_lease(client.entry("leased").lease).TTL > 3000
        [first] = swap.backups(data_dir)
        assert project.run("local", f"--restore={snapshot}", "--yes").returncode == 0
        assert swap.backups(data_dir) == [first]  # nothing was written in between
        client.put("mine", "y")
        assert f"replaces the one from the last restore, {first.name}" in (
            project.run("local", f"--restore={snapshot}").stderr
        )
        assert project.run("local", f"--restore={snapshot}", "--yes").returncode == 0
        [second] = swap.backups(data_dir)
        assert first != second


def test_a_restore_whose_command_was_killed_keeps_the_original_when_it_runs_again(
    project, snapshot
):
    cluster = project.detach()
    data_dir = Path(cluster["data_dir"])
    killed = project.start("local", f"--restore={snapshot}", "--yes")
    assert killed.stdout.readline().startswith("Restoring")
    killed.kill()
    wait_until(lambda: Contents.load(data_dir).restored_revision > 0, WAIT_S, "the restore ends")
    [original] = swap.backups(data_dir)
    with client_of(cluster) as client:
        client.put("of a running program", "x")
    assert f"Older data stays in {original}" in (
        project.run("local", f"--restore={snapshot}", "--yes").stdout.replace(
            ".kvstore/local", str(data_dir)
        )
    )
    assert original.exists()


@pytest.mark.long
def test_etcds_snapshot_with_users_opens_at_another_size_and_the_old_data_still_does(
    project, tmp_path
):
    snapshot = save(tmp_path / "etcd", program=[etcd_binary("etcd")], users={"app": "pw"})
    old = project.detach("--size=3")
    with client_of(old) as client:
        client.put("mine", "x")
    project.run("local", "--stop")
    port = free_base_port()
    new = project.detach(f"--restore={snapshot}", "--yes", f"--base-port={port}")
    assert new["endpoints"] == [f"127.0.0.1:{port}"]
    with Client(new["urls"], user="app", password="pw", timeout_s=60) as client:
        assert keys(client) == ["leased", "saved"]
        assert project.run("local", "--reset", "--yes").returncode == 0  # without root's password
        assert keys(client) == []
    [copy] = swap.backups(Path(new["data_dir"]))
    reopened = json.loads(project.run("local", f"--data-dir={copy}", "--detach", "--json").stdout)
    assert reopened["endpoints"] == old["endpoints"]
    with client_of(reopened) as client:
        assert keys(client) == ["mine"]


class Killed(BaseException):
    pass


def test_a_restore_that_is_killed_at_any_change_keeps_the_original_when_it_runs_again(
    tmp_path, snapshot, monkeypatch
):
    monkeypatch.setattr("kvstore.server.storage.wal.log.SEGMENT_BYTES", 1 << 16)
    port = free_base_port()
    old, new = {"size": 2, "base_port": 5000}, {"size": 1, "base_port": port}

    def run(directory):
        with LocalCluster([port], directory, None, faults=False, say=lambda _: None) as cluster:
            restore.restore(cluster, snapshot, new)
            return cluster

    for count in range(100):
        directory, is_finished = tmp_path / str(count), False
        earlier = swap.new_backup(directory)
        for name in ("infra1.etcd", "infra2.etcd", earlier.name):
            (directory / name / "member/snap").mkdir(parents=True)
            (directory / name / "member/snap/db").write_text(f"original {name}")
        write_options(directory, old)
        Contents(unfinished="reset", previous=earlier.name).save(directory)
        calls = itertools.count()

        def counted(function, calls=calls, count=count):
            def call(*arguments, **keywords):
                if next(calls) >= count:
                    raise Killed
                return function(*arguments, **keywords)

            return call

        with monkeypatch.context() as patch, contextlib.suppress(Killed):
            for module, name in [(os, "rename"), (os, "replace"), (shutil, "copyfile")]:
                patch.setattr(module, name, counted(getattr(module, name)))
            patch.setattr(swap, "write_options", counted(write_options))
            is_finished = bool(run(directory))
        is_committed = is_finished or swap.unfinished(directory)
        assert read_options(directory) == (new if is_committed else old)
        restore.finish(run(directory))
        [copy] = swap.backups(directory)
        originals = [path.read_text() for path in sorted(copy.glob("*/member/snap/db"))]
        assert originals == ["original infra1.etcd", "original infra2.etcd"]
        assert (read_options(copy), read_options(directory)) == (old, new)
        assert [path.name for path in directory.glob("*.etcd")] == ["infra1.etcd"]
        assert Contents.load(directory) == Contents(previous=copy.name)
        if is_finished:
            break
    assert 8 < count < 99


@pytest.mark.parametrize(
    ("revision", "was_killed", "kept"),
    [(7, False, {"old"}), (7, True, {"old", "new"}), (8, False, {"new"}), (8, True, {"new"})],
)
def test_the_last_copy_goes_only_if_keys_have_changed_since(tmp_path, revision, was_killed, kept):
    (tmp_path / "infra1.etcd/member/snap/db").mkdir(parents=True)
    Contents(previous="old", restored_revision=7).save(tmp_path)
    with LocalCluster([free_base_port()], tmp_path, None, faults=False) as cluster:
        cluster.record.set(LastSeen(revision=revision, is_running=was_killed))
        assert {"old", "new"} - set(restore._after_restore(cluster, "new").obsolete) == kept
