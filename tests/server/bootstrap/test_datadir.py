"""How a member finds its state again, and what it refuses to start on."""

import fcntl
import mmap
import os
import shutil
from contextlib import nullcontext
from dataclasses import replace
from itertools import product
from pathlib import Path

import lmdb
import pytest

from kvstore.server.bootstrap import datadir, reader
from kvstore.server.formats import DATABASE, LEVEL
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.mvcc.store import Store
from kvstore.server.node.applied import load_applied, store_applied
from kvstore.server.node.bootstrap import first_position
from kvstore.server.storage.backend.contract import META, REVISIONS
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.backend.readonly import LmdbFile
from kvstore.server.storage.errors import CorruptBackend, StorageError, WrongFormat
from kvstore.server.storage.wal.log import Batch, Wal
from raft import HardState, SnapshotMeta
from tests.server.bootstrap.directories import config_for, has_run, opened, started
from tests.server.mvcc.contents import described, write


def test_a_second_start_finds_the_member_that_the_first_made(tmp_path: Path) -> None:
    config = config_for(tmp_path)
    first = opened(config)
    first.backend.close()
    second = opened(config)
    second.backend.close()
    assert (first.fresh, second.fresh) == (True, False)
    assert second.member_id == first.member_id
    assert second.cluster.members == first.cluster.members
    assert second.recovered == first.recovered


def test_a_start_releases_the_segments_that_it_did_not_load(tmp_path: Path) -> None:
    """Or the log of a member that is restarted before every cut would grow without a limit."""
    config = replace(config_for(tmp_path), snapshot_catchup_entries=2)
    state = opened(config)
    wal_dir = Path(config.data_dir, "member", "wal")
    wal, _ = Wal.open(wal_dir, segment_bytes=1024)
    wal._tail = wal._rotate(wal._tail, 0)
    for index in range(2, 21):
        wal.append([Batch(None, index, [(1, 0, bytes(700))])])
    wal.close()
    store_applied(state.backend, state.applied._replace(index=15))
    state.backend.commit()
    state.backend.close()
    segments = len(list(wal_dir.iterdir()))
    for _ in range(2):
        state = opened(config)
        state.backend.close()
        assert (state.recovered.snapshot.index, len(state.recovered.entries)) == (13, 7)
    assert len(list(wal_dir.iterdir())) < segments / 2


@pytest.mark.medium
def test_a_restarted_member_has_what_another_process_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = config_for(tmp_path)
    state = opened(config)
    store = Store(state.backend)
    write(store, [(b"a", b"1", 0), (b"b", b"2", 0), b"a"])
    store.backend.commit()
    store.backend.close()
    monkeypatch.setattr(reader, "MIN_FILE_BYTES", 1)
    monkeypatch.setattr("os.cpu_count", lambda: 2)
    again = opened(config)
    assert again.contents is not None
    assert described(again.contents.index) == described(store.index)
    again.backend.close()


def test_data_whose_log_is_missing_are_never_started_over(tmp_path: Path) -> None:
    """A forgotten --wal-dir must not look like a first start: that would wipe the store."""
    config = replace(config_for(tmp_path / "data"), wal_dir=str(tmp_path / "wal"))
    state = opened(config)
    store_applied(state.backend, state.applied._replace(index=7, term=1))
    state.backend.commit()
    state.backend.close()
    with pytest.raises(datadir.DataDirError, match="its log is missing"):
        opened(replace(config, wal_dir=""))
    stored = LmdbFile(str(tmp_path / "data/member/snap/db"))
    assert load_applied(stored) == state.applied._replace(index=7, term=1)
    stored.close()


def test_restored_data_whose_log_was_not_made_are_never_started_over(tmp_path: Path) -> None:
    """They are at the first index, as an empty first start is, but they are not empty."""
    snap = tmp_path / "member" / "snap"
    snap.mkdir(parents=True)
    backend = LmdbBackend(str(snap / "db"))
    store_applied(backend, first_position([1]))
    backend.put(REVISIONS, bytes(16), b"kv")
    backend.commit()
    backend.close()
    with pytest.raises(datadir.DataDirError, match="its log is missing"):
        opened(config_for(tmp_path))


def test_a_created_member_starts_with_the_data_it_was_given(tmp_path: Path) -> None:
    """All its members are voters from index 1 on; ids and data are those handed in."""
    snap, wal = tmp_path / "member/snap", tmp_path / "member/wal"
    snap.mkdir(parents=True)
    backend = LmdbBackend(str(snap / "db"))
    backend.put(REVISIONS, bytes(16), b"kv")
    store_applied(backend, SnapshotMeta(77, 5))
    initial = {"m1": ("http://localhost:2380",), "m2": ("http://localhost:2390",)}
    cluster = Cluster.bootstrap(backend, initial, "token")
    member_id = max(cluster.members)
    datadir.create_member(wal, backend, cluster, member_id)
    backend.close()

    state = opened(config_for(tmp_path))

    assert (state.fresh, state.member_id, state.applied.index) == (False, member_id, 1)
    assert state.applied.conf_state.voters == tuple(sorted(cluster.members))
    assert state.recovered.hard_state == HardState(1, 0, 1)
    assert state.backend.get(REVISIONS, bytes(16)) == b"kv"
    state.backend.close()


def test_a_first_start_that_was_cut_short_begins_again(tmp_path: Path) -> None:
    """The log is made last; what was made before it does not count."""
    snap = tmp_path / "member" / "snap"
    snap.mkdir(parents=True)
    backend = LmdbBackend(str(snap / "db"))
    store_applied(backend, first_position([1]))
    backend.commit()
    backend.close()
    state = opened(config_for(tmp_path))
    state.backend.close()
    assert state.fresh


@pytest.mark.parametrize("written", [0, 1, mmap.PAGESIZE, 2 * mmap.PAGESIZE])
def test_a_first_start_that_a_power_cut_ended_begins_again(tmp_path: Path, written: int) -> None:
    """Of the pages that LMDB begins a file with, none, some or all reached the disk."""
    snap = tmp_path / "member" / "snap"
    snap.mkdir(parents=True)
    lmdb.open(str(snap / "db"), subdir=False).close()
    content = (snap / "db").read_bytes()
    (snap / "db").write_bytes(content[:written].ljust(len(content), b"\0"))
    state = opened(config_for(tmp_path))
    state.backend.close()
    assert state.fresh


def test_a_missing_backend_is_named(tmp_path: Path) -> None:
    config = config_for(tmp_path)
    started(config)
    os.unlink(tmp_path / "member/snap/db")
    with pytest.raises(datadir.DataDirError, match=r"snap/db is missing"):
        opened(config)


@pytest.mark.parametrize("damaged", [False, True])
def test_a_snapshot_received_before_a_kill_is_installed_if_it_is_sound(
    tmp_path: Path, damaged: bool
) -> None:
    """The log has the snapshot, the backend not yet."""
    config = config_for(tmp_path)
    state, wal = datadir.open_state(config)
    position = state.applied._replace(index=50)
    wal.append([Batch(None, 0, [], None, position)])
    wal.close()
    state.backend.close()
    received = datadir.received_snapshot(state.snap_dir, 50)
    shutil.copyfile(state.snap_dir / "db", received)
    backend = LmdbBackend(received)
    backend.put(REVISIONS, bytes(16), bytes(50_000))
    store_applied(backend, position)
    backend.commit()
    backend.close()
    if damaged:
        os.truncate(received, received.stat().st_size // 2)
        with pytest.raises(CorruptBackend, match=f"{received}.* was it cut short"):
            opened(config)
        return
    again = opened(config)
    assert again.applied == position
    assert again.backend.get(REVISIONS, bytes(16)) == bytes(50_000)
    again.backend.close()


def test_a_backend_ahead_of_its_log_is_refused(tmp_path: Path) -> None:
    config = config_for(tmp_path)
    state = opened(config)
    store_applied(state.backend, state.applied._replace(index=50))
    state.backend.commit()
    state.backend.close()
    with pytest.raises(datadir.DataDirError, match="at log index 50, outside") as refused:
        opened(config)
    assert "one of the two was replaced or lost" in datadir.explain(config, refused.value)
    assert "/member/wal aside instead" in datadir.explain(config, refused.value)


def test_an_empty_database_file_beside_a_log_is_damage_and_stays_as_it_is(tmp_path):
    state = opened(config := config_for(tmp_path))
    state.backend.close()
    os.truncate(path := state.snap_dir / "db", 0)
    with pytest.raises(CorruptBackend, match="db is empty"):
        opened(config)
    assert path.stat().st_size == 0


@pytest.mark.parametrize(("index", "term"), list(product(range(1, 5), range(1, 4))))
def test_a_member_starts_only_if_its_log_has_the_entry_that_it_applied_last(tmp_path, index, term):
    """An old log can have entries that were never committed, which would be applied next."""
    config = config_for(tmp_path)
    state, wal = datadir.open_state(config)
    wal.append([Batch(HardState(3, 0, 1), 2, [(2, 0, b""), (3, 0, b"")])])
    wal.close()
    store_applied(state.backend, state.applied._replace(index=index, term=term))
    state.backend.commit()
    state.backend.close()
    with nullcontext() if index == term else pytest.raises(datadir.LogMismatch):
        opened(config).backend.close()


@pytest.mark.parametrize(
    ("key", "value", "text"),
    [
        (b"format", DATABASE.newest + 1, "db was written by a newer kvstore .*: upgrade this"),
        (b"format", DATABASE.oldest - 1, "db was written by an older kvstore .* save a snapshot"),
        (b"format", None, "db is not a database of this server"),
        (b"cluster_level", LEVEL + 1, f"up to {LEVEL}, .* has reached level {LEVEL + 1}: run this"),
    ],
)
def test_a_database_that_this_version_does_not_support_is_refused(
    tmp_path: Path, key: bytes, value: int | None, text: str
) -> None:
    """As after an upgrade that was taken back too late."""
    config = config_for(tmp_path)
    backend = opened(config).backend
    if value is None:
        backend.delete(META, key)
    else:
        backend.put(META, key, b"%d" % value)
    backend.commit()
    backend.close()
    with pytest.raises(WrongFormat, match=text):
        opened(config)


def test_a_log_of_another_program_is_refused(tmp_path: Path) -> None:
    Wal.create(str(tmp_path / "member/wal"), b"{}").close()
    with pytest.raises(StorageError, match="the log was not written by this server"):
        opened(config_for(tmp_path))


def test_a_directory_in_use_is_refused(tmp_path: Path) -> None:
    held = datadir.lock(tmp_path)
    try:
        with pytest.raises(datadir.DataDirError, match="in use by another process"):
            datadir.lock(tmp_path)
    finally:
        os.close(held)


def test_a_removed_member_starts_in_order_to_vote_but_cannot_be_forced(tmp_path: Path) -> None:
    """CLU-11."""
    config = config_for(tmp_path)
    state = opened(config)
    state.cluster.add(MemberInfo(7, "", ("http://localhost:1",)), max_learners=0)
    state.cluster.remove(state.member_id)
    state.backend.commit()
    state.backend.close()
    opened(config).backend.close()
    with pytest.raises(datadir.MemberRemoved, match="permanently removed"):
        opened(replace(config, force_new_cluster=True))


def test_received_snapshots_left_by_a_crash_are_removed(tmp_path: Path) -> None:
    config = config_for(tmp_path)
    started(config)
    snap = tmp_path / "member/snap"
    left = [datadir.received_snapshot(snap, 9), snap / "db.packed"]
    for path in left:
        path.write_bytes(b"half")
    opened(config).backend.close()
    assert not any(path.exists() for path in left)


@pytest.mark.parametrize("restart", [False, True])
def test_a_start_keeps_the_files_that_it_did_not_make(tmp_path: Path, restart: bool) -> None:
    config = config_for(tmp_path)
    if restart:
        started(config)
    names = ("db.bak", "nightly.snap", "db.packed.1", "0.tmp", "lost+found/1", f"{9:016x}.snap.db")
    places = (".", "member", "member/snap", "member/wal")
    kept = [tmp_path / place / name for place in places for name in names]
    for path in kept:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"mine")
    started(config)
    assert {path.read_bytes() for path in kept} == {b"mine"}


@pytest.mark.parametrize("force", [False, True])
@pytest.mark.parametrize("size", [10, 100_000])
def test_an_unknown_file_named_db_is_kept(tmp_path: Path, size: int, force: bool) -> None:
    path = tmp_path / "member/snap/db"
    path.parent.mkdir(parents=True)
    path.write_bytes(b"x" * size)
    with pytest.raises((datadir.DataDirError, CorruptBackend), match="snap/db"):
        opened(replace(config_for(tmp_path), force_new_cluster=force))
    assert path.read_bytes() == b"x" * size


@pytest.mark.parametrize("published", ["m1", "", "before"])
def test_a_member_restarts_under_a_name_that_another_has(tmp_path: Path, published: str) -> None:
    config = config_for(tmp_path)
    state = opened(config)
    state.cluster.add(MemberInfo(7, "m1", ("http://localhost:1",)), max_learners=0)
    state.cluster.publish(state.member_id, published, ())
    state.backend.commit()
    state.backend.close()
    again = opened(config)
    again.backend.close()
    assert again.member_id == state.member_id


def test_the_data_of_another_member_serves_only_for_a_forced_cluster(tmp_path: Path) -> None:
    state, urls = opened(config_for(tmp_path)), ("http://localhost:1",)
    state.cluster.add(MemberInfo(7, "m2", urls), max_learners=0)
    state.backend.commit()
    state.backend.close()
    other = replace(config_for(tmp_path), name="m2", initial_cluster=(("m2", urls),))
    with pytest.raises(datadir.DataDirError, match="--name=m2 is member 7"):
        opened(other)
    has_run(config_for(tmp_path))
    started(replace(other, force_new_cluster=True))


def test_the_lock_of_an_older_release_is_respected(tmp_path: Path) -> None:
    with (tmp_path / datadir.LOCK_FILE).open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        with pytest.raises(datadir.DataDirError, match="in use by another process"):
            datadir.lock(tmp_path)


def test_the_log_may_lie_in_the_locked_directory_itself(tmp_path: Path) -> None:
    held = datadir.lock(tmp_path, str(tmp_path))
    try:
        started(replace(config_for(tmp_path), wal_dir=str(tmp_path)))
        with pytest.raises(datadir.DataDirError, match="in use by another process"):
            datadir.lock(tmp_path)
    finally:
        os.close(held)
