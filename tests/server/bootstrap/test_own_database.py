"""What can be done with a stopped member's own ``member/snap/db``."""

import json
import os
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from kvstore.cli.main import main
from kvstore.cluster.processes.launch import PROGRAM
from tests.harness.client import Client
from tests.harness.cluster import Cluster
from tests.harness.data_directory import set_format
from tests.harness.snapshots import KEEP_HISTORY, OURS, View, fill, restore, view
from tests.server.bootstrap.directories import config_for, started
from tests.upgrade.versions import unpack


def seen(cluster: Cluster) -> View:
    with closing(Client(cluster.members[0].endpoint)) as client:
        return view(client, client.get(b"k").header.revision)


@pytest.mark.parametrize("release", ["", pytest.param("3e84e06", marks=pytest.mark.long)])
@pytest.mark.long
@pytest.mark.usefixtures("real_starts")
def test_a_database_without_its_log_is_restored_or_forced(
    release: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Cluster(1, tmp_path, PROGRAM) as old:
        if release:
            unpack(release, tmp_path / "release").give_to(old.members[0])
        old.start()
        fill(old.client(0))
        expected, member = seen(old), old.members[0].data_dir / "member"
        assert main(["snapshot", "status", f"{member}/snap/db"]) == 1
        assert "in use by a running member" in capsys.readouterr().err
        old.stop(0)
    content = (member / "snap/db").read_bytes()

    assert main(["snapshot", "status", "-wjson", f"{member}/snap/db"]) == 0
    assert json.loads(capsys.readouterr().out)["revision"] == expected.revision
    (tmp_path / "new").mkdir()
    with Cluster(1, tmp_path / "new", PROGRAM) as new:
        restore(OURS, member / "snap/db", new, "--skip-hash-check")
        new.start()
        assert seen(new) == expected
    assert (member / "snap/db").read_bytes() == content

    (member / "wal").rename(tmp_path / "lost")
    (tmp_path / "forced").mkdir()
    with Cluster(1, tmp_path / "forced", PROGRAM, ["--force-new-cluster", KEEP_HISTORY]) as forced:
        member.parent.rename(forced.members[0].data_dir)
        forced.start()
        assert seen(forced) == expected
        assert forced.client(0).put(b"next").header.revision == expected.revision + 1


@pytest.mark.parametrize("reason", ["cut short", "newer kvstore"])
def test_an_unreadable_database_is_refused(
    reason: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    started(config_for(tmp_path))
    path = tmp_path / "member/snap/db"
    if reason == "cut short":
        os.truncate(path, 10_000)
    else:
        set_format(path, 999)
    content = path.read_bytes()
    for command in (
        ["snapshot", "restore", "--skip-hash-check", str(path), f"--data-dir={tmp_path}/new"],
        ["defrag", f"--data-dir={tmp_path}"],
    ):
        assert main(command) == 1
        assert reason in capsys.readouterr().err
    assert path.read_bytes() == content
    assert not (tmp_path / "new").exists()


def test_the_status_needs_no_temporary_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    started(config_for(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert main(["snapshot", "status", "-wjson", f"{tmp_path}/member/snap/db"]) == 0
    assert json.loads(capsys.readouterr().out)["totalKey"] == 0


@pytest.mark.medium
def test_a_member_is_defragmented_once_it_has_stopped(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Cluster(1, tmp_path, PROGRAM) as cluster:
        folder, client = cluster.members[0].data_dir, cluster.client(0)
        command, path = ["defrag", f"--data-dir={folder}"], folder / "member/snap/db"
        assert main(command) == 1
        assert not folder.exists()
        cluster.start()
        client.put(b"k", bytes(1_000_000))
        client.defragment()  # commits the value
        client.compact(client.put(b"k", b"small").header.revision, physical=True)
        assert main(command) == 1
        assert "in use by another process" in capsys.readouterr().err
        assert main(["snapshot", "status", str(path)]) == 1
        assert "in use by a running member" in capsys.readouterr().err
        cluster.stop(0)
        before = path.stat().st_size
        assert main(command) == 0
        assert path.stat().st_size <= before - 1_000_000
        cluster.start()
        assert cluster.etcdctl("get", "k").stdout == "k\nsmall\n"
