"""The migration from 0.1.0: crashes, a full disk, unusual states, and what it must leave alone."""

import errno
import os
import shutil
import signal
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.cli.defrag import defragment
from kvstore.cluster.members import membership
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb.rpc_pb2 import LeaseGrantRequest
from kvstore.server.config.config import Config
from kvstore.server.main.outside import FATAL_EXIT
from kvstore.server.migrate import directory as migration
from kvstore.server.migrate.format1 import convert_entry
from kvstore.server.node.request import HEADER_SIZE
from kvstore.server.storage.backend.contract import META, TABLES
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.readonly import LmdbFile
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.log import Wal
from kvstore.testing import Cluster
from raft import NORMAL
from tests.harness.client import Client
from tests.server.storage.disks import mounted_tmpfs
from tests.upgrade.contents import (
    CALM,
    LEASE,
    LOG_ONLY,
    WAIT_S,
    contents,
    fill,
    keys_and_leases,
    start,
    wait_for_equal_hashes,
)
from tests.upgrade.versions import PRESENT, Version

WRITES = (
    os.open,
    os.mkdir,
    os.posix_fallocate,
    os.pwrite,
    os.pwritev,
    os.fsync,
    os.fdatasync,
    os.replace,
    os.unlink,
    os.rmdir,
)


@pytest.fixture(scope="module")
def first(unpacked: Callable[[str], Version]) -> Version:
    program = (str(Path(__file__).with_name("first_release.py")), "server")
    return replace(unpacked("0.1.0"), program=program)


@pytest.fixture(scope="module")
def original(first: Version, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A data directory of 0.1.0 with several segments."""
    with Cluster(1, tmp_path_factory.mktemp("original"), links=False) as cluster:
        start(cluster, first)
        fill(cluster.endpoints[0])
        cluster.stop(0)
    assert len(os.listdir(cluster.members[0].data_dir / "member/wal")) > 1
    return cluster.members[0].data_dir


@pytest.fixture
def data(original: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy of `original`. Its log counts as large: it exceeds a batch and a segment."""
    monkeypatch.setattr(migration, "SEGMENT_BYTES", 1024)
    monkeypatch.setattr(migration, "_BATCH_BYTES", 1024)
    return shutil.copytree(original, tmp_path / "data")


def migrate(data: Path, before_write: Callable[[], object] = lambda: None) -> None:
    """Migrate a directory, and call a function before each system call that may change it."""
    sys.setprofile(
        lambda _, event, called: event == "c_call" and called in WRITES and before_write()
    )
    try:
        migration.migrate(Config(data_dir=str(data)))
    finally:
        sys.setprofile(None)


def stored(data: Path) -> tuple[Any, ...]:
    """Return the names in a data directory, its log and its tables."""
    names = sorted(path.relative_to(data) for path in data.rglob("*"))
    wal, recovered = Wal.open(data / "member/wal")
    with closing(wal), closing(LmdbFile(str(data / "member/snap/db"))) as file:
        return names, recovered, {table: list(file.scan(table, b"", None)) for table in TABLES}


def files(data: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in data.rglob("*") if path.is_file()}


@pytest.mark.long
def test_the_next_start_finishes_a_migration_that_was_killed_at_any_step(data: Path) -> None:
    """A copy taken between two system calls is what a kill there leaves."""
    copies: list[Path] = []
    migrate(data, lambda: copies.append(shutil.copytree(data, data.with_name(str(len(copies))))))
    assert len(copies) > 20
    expected = stored(data)
    for copy in copies:
        migrate(copy)
        assert stored(copy) == expected, copy.name


def test_nothing_is_lost_whichever_write_fails(original: Path, data: Path) -> None:
    steps = count()
    migrate(data, steps.__next__)
    expected = stored(data)
    for step in range(next(steps)):
        copy, calls = shutil.copytree(original, data.with_name(str(step))), count(-step)

        def fail(calls: count[int] = calls) -> None:
            if next(calls) == 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        with pytest.raises(StorageError, match=r"No space left on device.*No data is lost"):
            migrate(copy, fail)
        migrate(copy)
        assert stored(copy) == expected, step


def test_only_our_own_files_are_removed(data: Path) -> None:
    names = ("snap/backup.snap", "snap/db.copy", "wal/saved.wal", f"wal/{migration.STAGING}/note")
    theirs = [data / "member" / name for name in names]
    ours = [data / "member/snap" / name for name in ("to-ab-1.copy", f"{9:016x}.snap.receiving")]
    for path in theirs + ours:
        path.parent.mkdir(exist_ok=True)
        path.write_text("content")
    migrate(data)
    assert [path for path in theirs + ours if path.exists()] == theirs


def test_migrated_data_and_a_backup_copied_over_it_are_left_alone(
    original: Path, data: Path
) -> None:
    migrate(data)
    migrate(data, lambda: pytest.fail("a write to migrated data"))
    shutil.copy(max((original / "member/wal").iterdir()), data / "member/wal")
    with pytest.raises(StorageError, match="segments of both"):
        migrate(data, lambda: pytest.fail("a write to mixed data"))


@pytest.mark.parametrize(
    ("key", "value", "text"),
    [
        (b"cluster_id", bytes(8), "another cluster"),
        (b"applied", b"[999,1,[],[],[],[],false]", "at log index 999"),
        (b"lives", b"[]", "did not write this database"),
    ],
)
def test_a_database_that_does_not_fit_is_refused_untouched(
    data: Path, key: bytes, value: bytes, text: str
) -> None:
    with closing(LmdbBackend(data / "member/snap/db")) as backend:
        backend.put(META, key, value)
        backend.commit()
    before = files(data)
    with pytest.raises(StorageError, match=text):
        migrate(data)
    assert files(data) == before


@pytest.mark.parametrize("pattern", ["snap/db", "wal/*"])
def test_damaged_data_is_refused_untouched(data: Path, pattern: str) -> None:
    for path in (data / "member").glob(pattern):
        path.write_bytes(path.read_bytes().replace(b"leased", b"leaked"))
    before = files(data)
    with pytest.raises(StorageError, match="corrupt"):
        migrate(data)
    assert files(data) == before


@pytest.mark.parametrize(("asked", "granted"), [(-1, 2), (1, 2), (3, 3)])
def test_a_grant_gets_the_ttl_that_0_1_0_gave_it(asked: int, granted: int) -> None:
    old = b"\x05" + bytes(8) + LeaseGrantRequest(ID=1, TTL=asked).SerializeToString()
    _, _, new = convert_entry((1, NORMAL, old), min_ttl_s=2)
    assert LeaseGrantRequest.FromString(new[HEADER_SIZE:]) == LeaseGrantRequest(ID=1, TTL=granted)


@pytest.mark.parametrize("old", [b"\x01", b"\x0d" + bytes(8), b"\x0a" + bytes(9)])
def test_an_entry_that_0_1_0_did_not_write_is_refused(old: bytes) -> None:
    with pytest.raises(ValueError, match=r"unknown kind|buffer"):
        convert_entry((1, NORMAL, old), min_ttl_s=2)


@pytest.mark.long
def test_after_a_full_disk_0_1_0_still_starts(tmp_path: Path, first: Version) -> None:
    with (
        mounted_tmpfs(tmp_path / "disk", "size=100m") as disk,
        Cluster(1, tmp_path, flags=[f"--wal-dir={disk}"], links=False) as cluster,
    ):
        (member,) = cluster.members
        start(cluster, first)
        fill(member.endpoint)
        cluster.kill()
        (disk / "filler").write_bytes(bytes(50 << 20))

        start(cluster, PRESENT, wait=False)
        assert member.wait_exit(WAIT_S) == FATAL_EXIT
        assert "No space left on device" in member.log_tail()

        start(cluster, first)
        written = contents(member.endpoint)
        cluster.kill()
        (disk / "filler").unlink()
        start(cluster, PRESENT)
        assert contents(member.endpoint) == written


@pytest.mark.long
def test_a_checkpoint_in_the_log_still_shortens_its_lease(tmp_path: Path, first: Version) -> None:
    flags = [LOG_ONLY, "--feature-gates=LeaseCheckpoint=true"]
    with Cluster(1, tmp_path, flags=flags, links=False) as cluster:
        start(cluster, first)
        with closing(Client(cluster.endpoints[0])) as client:
            client.grant(3600, LEASE)
            wait_until(lambda: client.time_to_live(LEASE).TTL < 3595, WAIT_S, "time passes", 0.2)
        index = cluster.status(0).raftIndex
        wait_until(lambda: cluster.status(0).raftIndex > index + 1, WAIT_S, "checkpoints", 0.2)
        cluster.kill()
        start(cluster, PRESENT)
        with closing(Client(cluster.endpoints[0])) as client:
            assert 3000 < client.time_to_live(LEASE).TTL < 3598


@pytest.mark.long
def test_a_learner_with_a_pending_snapshot_opens(tmp_path: Path, first: Version) -> None:
    """The leader's log has lost its first segments, too."""
    flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"]
    program = ["env", *map("=".join, first.environment.items()), first.python, *first.program]
    with Cluster(1, tmp_path, program=program, flags=flags, links=False) as cluster:
        cluster.start()
        fill(cluster.endpoints[0])
        cluster.members.append(learner := cluster.layout.member(1, cluster.flags))
        learner.removed = True
        membership.add(cluster, 1, True, WAIT_S)
        cluster.start(1, wait=False)
        assert learner.wait_exit(WAIT_S) == -signal.SIGKILL
        assert list(learner.data_dir.glob("member/snap/*.snap"))
        wal = cluster.members[0].data_dir / "member/wal"
        wait_until(lambda: not any(wal.glob(f"{0:016x}-*")), WAIT_S, "a segment is released")
        written = keys_and_leases(cluster.endpoints[0])
        cluster.kill()

        start(cluster, PRESENT)

        cluster.promote_member(1)
        assert keys_and_leases(learner.endpoint) == written
        wait_for_equal_hashes(cluster)


@pytest.mark.long
def test_a_rolling_attempt_says_what_to_do_and_loses_nothing(
    tmp_path: Path, first: Version
) -> None:
    """The old leader is left alone with an entry that is never committed."""
    with Cluster(3, tmp_path, flags=CALM, links=False) as cluster:
        start(cluster, first)
        early = cluster.followers()[0]
        cluster.kill(early)
        start(cluster, PRESENT, early, wait=False)
        for member in cluster.members:
            said = member.log_path.read_text
            wait_until(lambda said=said: "stop all members" in said(), WAIT_S, "the advice")
        leader = cluster.leader()
        (late,) = {0, 1, 2} - {early, leader}
        fill(cluster.endpoints[leader])
        written = contents(cluster.endpoints[leader])
        cluster.kill(late)
        with closing(Client(cluster.endpoints[leader])) as client, pytest.raises(grpc.RpcError):
            client.put(b"uncommitted", timeout=1.0)
        cluster.kill(leader)

        start(cluster, PRESENT, late)
        start(cluster, PRESENT, leader)

        cluster.wait_ready()
        assert [contents(endpoint) for endpoint in cluster.endpoints] == [written] * 3
        wait_for_equal_hashes(cluster)


def test_offline_defragmentation_asks_for_the_migration_first(data):
    before = files(data)
    with pytest.raises(StorageError, match="start the member once"):
        defragment(data)
    assert files(data) == before
