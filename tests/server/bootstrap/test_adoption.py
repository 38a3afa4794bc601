"""Directories that real etcd made: those that start here, and those that are refused untouched."""

import shutil
import signal
import sys
import urllib.request
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from kvstore.cluster.processes.launch import PROGRAM, free_ports
from kvstore.pb import rpc_pb2
from kvstore.server.bootstrap.datadir import DataDirError
from kvstore.server.config.config import Config
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.errors import StorageError
from tests.clients.install import ETCD_34, ETCDCTL_34
from tests.harness.client import Client, delete_op, put_op
from tests.harness.cluster import Cluster
from tests.harness.etcdctl import ok
from tests.harness.snapshots import ETCD, ETCDUTL, TTL_S, View, fill, restore, run, save, view
from tests.server.bootstrap.directories import config_for, opened
from tests.server.storage.disks import mounted_tmpfs

pytestmark = pytest.mark.medium

OLD = [
    pytest.mark.long,
    pytest.mark.skipif(not ETCD_34.exists(), reason="etcd 3.4 is missing: make tools installs it"),
]
SERVERS = [pytest.param(ETCD, id="3.5"), pytest.param((str(ETCD_34),), id="3.4", marks=OLD)]
RESTORERS = [
    pytest.param(ETCDUTL, id="3.5"),
    pytest.param((str(ETCDCTL_34), "snapshot"), id="3.4", marks=OLD),
]
ZEROS = bytes(1 << 16)
KILLED_STARTS = """
import itertools, os, signal, sys
from kvstore.server.bootstrap.datadir import open_state
from kvstore.server.config.config import Config
steps = itertools.count()
def kill(event, _):
    if event in ("os.rename", "os.mkdir", "os.remove") and next(steps) == int(step):
        os.kill(os.getpid(), signal.SIGKILL)
for step in sys.stdin:
    if not (pid := os.fork()):
        signal.alarm(120)
        sys.addaudithook(kill)
        open_state(Config(data_dir=sys.argv[1]))
        os._exit(0)
    print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), flush=True)
"""
"""Reads steps. For each, it kills a new process there, and prints that one's exit code."""


@dataclass(frozen=True)
class Saved:
    path: Path
    view: View


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Saved:
    folder = tmp_path_factory.mktemp("saved")
    with Cluster(1, folder, program=ETCD) as etcd:
        etcd.start()
        client = etcd.client(0)
        fill(client)
        ok(etcd.etcdctl("user", "add", "someone:secret"))
        return Saved(save(etcd, 0, folder / "db"), view(client, client.get(b"k").header.revision))


@pytest.fixture(params=SERVERS)
def etcd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(1, tmp_path, request.param, ["--snapshot-count=100", "--enable-v2"]) as cluster:
        cluster.start()
        yield cluster


def checksums(path: Path) -> list[int | None]:
    """Return one for each piece of a file. Most of a log is zeros, which are only compared."""
    with path.open("rb", buffering=0) as file:
        pieces = iter(lambda: file.read(len(ZEROS)), b"")
        return [None if piece == ZEROS else zlib.crc32(piece) for piece in pieces]


def files(folder: Path) -> dict[Path, list[int | None]]:
    paths = filter(Path.is_file, folder.rglob("*"))
    return {path.relative_to(folder): checksums(path) for path in paths}


def restored(saved: Saved, folder: Path, *flags: str) -> Config:
    ok(run(*ETCDUTL, "restore", saved.path, f"--data-dir={folder}", *flags))
    return config_for(folder)


def revision_at_start(config: Config) -> int:
    with closing(opened(config).backend) as backend:
        return Store(backend).revision


def assert_refused(folder: Path, reason: str) -> None:
    before = files(folder)
    with pytest.raises((DataDirError, StorageError), match=reason):
        opened(config_for(folder))
    assert files(folder) == before


@pytest.mark.long
@pytest.mark.usefixtures("real_starts")
@pytest.mark.parametrize("tool", RESTORERS)
def test_three_members_restored_by_etcds_tool_start(
    saved: Saved, tool: tuple[str, ...], tmp_path: Path
) -> None:
    with Cluster(3, tmp_path, PROGRAM) as cluster:
        restore(tool, saved.path, cluster)
        first = cluster.members[0]
        before = files(first.data_dir / "member")
        cluster.start()
        assert view(cluster.client(2), saved.view.revision) == saved.view
        assert "someone" in cluster.etcdctl("user", "list").stdout
        cluster.client(1).put(b"next")
        assert cluster.wait_equal_hashes() == saved.view.revision + 1
        assert files(first.data_dir / "member.etcd") == before
        assert str(first.data_dir / "member.etcd") in first.log_path.read_text()


@pytest.mark.usefixtures("real_starts")
def test_a_stopped_single_member_continues_and_can_go_back(etcd: Cluster) -> None:
    client, folder = etcd.client(0), etcd.members[0].data_dir
    fill(client)
    # None of these moves the index in the database of etcd 3.4.
    client.grant(TTL_S)
    client.revoke(client.grant(TTL_S).ID)
    client.delete(b"absent")
    client.txn(success=[delete_op(b"absent")], failure=[put_op(b"not taken", b"")])
    ok(etcd.etcdctl("alarm", "list"))
    etcd.stop(0)
    etcd.start()
    with closing(Client(etcd.members[0].endpoint)) as client:
        before = client.get(b"k").header
        expected = view(client, before.revision)
    etcd.stop(0)

    original, etcd.program, etcd.flags = etcd.program, PROGRAM, ()
    etcd.start()
    with closing(Client(etcd.members[0].endpoint)) as client:
        assert view(client, before.revision) == expected
        after = client.put(b"next").header
    etcd.stop(0)
    etcd.program = original
    assert (after.cluster_id, after.member_id) == (before.cluster_id, before.member_id)
    assert after.raft_term > before.raft_term

    shutil.rmtree(folder / "member")
    (folder / "member.etcd").rename(folder / "member")
    etcd.start()
    with closing(Client(etcd.members[0].endpoint)) as client:
        assert view(client, before.revision) == expected


@pytest.mark.long
def test_a_log_that_is_ahead_of_its_database_is_refused(etcd: Cluster, tmp_path: Path) -> None:
    """The database is put back by one request, as a kill before its commit would leave it."""
    folder, client = etcd.members[0].data_dir, etcd.client(0)
    alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")
    writes: list[Callable[[], object]] = [
        lambda: client.put(b"k"),
        lambda: client.txn(success=[put_op(b"k", b"2")]),
        lambda: client.delete(b"k"),
        lambda: client.grant(TTL_S, 5),
        lambda: client.revoke(5),
        lambda: client.compact(3),
        lambda: ok(etcd.etcdctl("role", "add", "reader")),
        lambda: client.call("Maintenance/Alarm", alarm),
    ]
    for write in writes:
        copy = tmp_path / "copy"
        (copy / "member/snap").mkdir(parents=True)
        save(etcd, 0, copy / "member/snap/db")
        write()
        client.call("Maintenance/Alarm", rpc_pb2.AlarmRequest())  # the log has the write now
        ignore = shutil.ignore_patterns("db", "*.tmp")
        shutil.copytree(folder, copy, ignore=ignore, dirs_exist_ok=True)
        assert_refused(copy, "its log may hold writes that its database lacks")
        shutil.rmtree(copy)


def test_a_member_is_refused_while_it_runs_or_has_company(etcd: Cluster) -> None:
    folder = etcd.members[0].data_dir
    with pytest.raises(DataDirError, match="stop etcd first"):
        opened(config_for(folder))
    urls = [f"http://127.0.0.1:{free_ports(1)[0]}"]
    request = rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=True)
    learner = etcd.client(0).call("Cluster/MemberAdd", request).member.ID
    etcd.stop(0)
    assert_refused(folder, "one of 2 members")
    etcd.start()
    ok(etcd.etcdctl("member", "remove", f"{learner:x}"))
    etcd.stop(0)
    assert revision_at_start(config_for(folder)) == 1


@pytest.mark.long
@pytest.mark.parametrize("later_puts", [0, 110], ids=["in the log", "in a snapshot"])
def test_keys_of_the_v2_api_are_not_dropped(etcd: Cluster, later_puts: int) -> None:
    url = f"http://{etcd.members[0].endpoint}/v2/keys/k"
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    direct.open(urllib.request.Request(url, b"value=v", method="PUT"), timeout=30).close()
    for _ in range(later_puts):
        etcd.client(0).put(b"k")
    etcd.stop(0)
    assert_refused(etcd.members[0].data_dir, "keys of the v2 API")


@pytest.mark.parametrize("offset", [40, 150, 100_000])
@pytest.mark.long
def test_a_damaged_log_is_refused(saved: Saved, tmp_path: Path, offset: int) -> None:
    restored(saved, tmp_path / "data")
    with next(tmp_path.glob("data/member/wal/*.wal")).open("r+b") as file:
        file.seek(offset)
        file.write(b"\xff\xfe\xfd")
    assert_refused(tmp_path / "data", "torn or damaged")


@pytest.mark.long
def test_a_second_restore_keeps_earlier_files_and_the_users(saved: Saved, tmp_path: Path) -> None:
    folder = tmp_path / "data"
    config = replace(restored(saved, folder, f"--wal-dir={tmp_path}/w"), wal_dir=f"{tmp_path}/w")
    kept = [folder / "member.etcd/snap/db", folder / "member/snap/db.bak", tmp_path / "w/notes"]
    for path in kept:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"mine")
    assert_refused(folder, "was another --wal-dir used")
    assert revision_at_start(config) == saved.view.revision
    assert {path.read_bytes() for path in kept} == {b"mine"}
    assert len(list(folder.glob("member.etcd.1/wal/*.wal"))) == 1


def test_a_log_on_another_disk_is_moved_aside_there(saved: Saved, tmp_path: Path) -> None:
    with mounted_tmpfs(tmp_path / "disk", "size=200m") as disk:
        config = restored(saved, tmp_path / "data", f"--wal-dir={disk}/wal")
        before = files(disk / "wal")
        assert revision_at_start(replace(config, wal_dir=f"{disk}/wal")) == saved.view.revision
        assert files(disk / "wal/member.etcd") == before


@pytest.mark.long
def test_a_full_disk_leaves_etcds_files_as_they_were(saved: Saved, tmp_path: Path) -> None:
    with mounted_tmpfs(tmp_path / "disk", "size=150m") as disk:
        config = restored(saved, disk / "data")
        for space in (0, 500_000, 20_000_000):
            (disk / "filler").write_bytes(bytes(shutil.disk_usage(disk).free - space))
            assert_refused(disk / "data", "(?i)no space left")
            (disk / "filler").unlink()
        assert revision_at_start(config) == saved.view.revision


@pytest.mark.long
def test_a_start_that_is_killed_at_any_step_is_completed(saved: Saved, tmp_path: Path) -> None:
    folder = tmp_path / "data"
    command = [sys.executable, "-c", KILLED_STARTS, folder]
    with Popen(command, stdin=PIPE, stdout=PIPE, text=True) as starts:
        for step in range(100):
            restored(saved, folder)
            before = files(folder / "member")
            print(step, file=starts.stdin, flush=True)
            code = int(starts.stdout.readline())
            moved = folder.rename(tmp_path / "mounted elsewhere")
            assert revision_at_start(config_for(moved)) == saved.view.revision
            assert files(moved / "member.etcd") == before
            assert not list(moved.rglob("kvstore-*"))
            shutil.rmtree(moved)
            if code != -signal.SIGKILL:
                break
    assert (code, step > 10) == (0, True)


def test_a_snapshot_in_the_databases_place_starts_if_forced(saved: Saved, tmp_path: Path) -> None:
    config = config_for(tmp_path)
    assert revision_at_start(config) == 1
    shutil.copyfile(saved.path, tmp_path / "member/snap/db")
    assert_refused(tmp_path, "move the log away")
    shutil.rmtree(tmp_path / "member/wal")
    assert_refused(tmp_path, "--force-new-cluster")
    assert (
        revision_at_start(replace(config, force_new_cluster=True, bump_revision=7))
        == saved.view.revision + 7
    )
    assert (tmp_path / "member.old/snap/db").read_bytes() == saved.path.read_bytes()
