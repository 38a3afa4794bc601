"""``snapshot save --keep`` deletes only its own oldest backups, and never the last good one."""

import hashlib
import itertools
import os
import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.cli import snapshot_folder
from kvstore.cli.snapshot_folder import RECORDS, BackupFolder
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.system.files import memory_directory
from tests.cli.here import run_here
from tests.harness.kv_member import memory_member
from tests.server.snapshot.stores import exported

EVERYTHING = (b"\0", b"\0")


def snapshot_of(member) -> bytes:
    data = exported(member.backend)
    return data + hashlib.sha256(data).digest()


def back_up(path, member, keep=2, cluster=1, now_s=0) -> Path:
    folder = BackupFolder(path)
    with folder.draft() as file:
        file.write(snapshot_of(member))
        folder.check_draft()
        return folder.add(cluster, keep, now_s)


def files(path) -> set[Path]:
    return set(path.iterdir()) - {path / RECORDS}


@pytest.fixture
def member():
    member = memory_member()
    member.put(b"precious", b"v")
    return member


STEPS = ["put", "back up", "back up", "back up", "delete all", "lose the disk", "copy", "remove"]


@settings(max_examples=60)
@given(
    st.integers(1, 3),
    st.lists(
        st.tuples(st.sampled_from(STEPS), st.integers(1, 2), st.integers(0, 3)),
        min_size=10,
        max_size=30,
    ),
)
def test_the_newest_backups_stay_with_each_last_good_one_and_all_other_files(keep, steps):
    members = {1: memory_member(), 2: memory_member()}
    live = {1: {"first"}, 2: {"first"}}
    for member in members.values():
        member.put(b"first")
    backups = {1: {}, 2: {}}  # for each cluster, the keys in each file
    good, foreign = set(), set()
    with tempfile.TemporaryDirectory(dir=memory_directory()) as name:
        path = Path(name)
        for number, (step, cluster, clock_s) in enumerate(steps):
            own = backups[cluster]
            last = next(reversed(own), None)
            if step == "back up":
                if last and not own[last] & live[cluster]:
                    good.add(last)
                own[back_up(path, members[cluster], keep, cluster, clock_s)] = set(live[cluster])
                for old in set(list(own)[:-keep]) - good:
                    del own[old]
            elif step == "copy" and last:
                copy = last.with_name(last.name.replace("1970", f"19{number:02}"))
                foreign.add(shutil.copy2(last, copy))
            elif step == "remove" and last:
                last.unlink()
                del own[last]
            elif step == "delete all":
                members[cluster].delete(*EVERYTHING)
                live[cluster] = set()
            elif step == "lose the disk":
                members[cluster] = memory_member()
                live[cluster] = set()
            if step == "put" or not live[cluster]:  # clients write again at once
                members[cluster].put(b"k%d" % number)
                live[cluster].add(number)
            assert files(path) == {*backups[1], *backups[2], *foreign}


def test_names_sort_in_the_order_of_the_backups_when_the_clock_goes_back(tmp_path, member):
    saved = [back_up(tmp_path, member, now_s=now_s) for now_s in (900, 60, 60, 0)]
    assert sorted(files(tmp_path)) == saved[-2:]
    assert saved[1].name == "0000000000000001-000002-19700101T000100Z.db"
    assert saved[-1].stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("loss", ["deleted", "deleted and rewritten", "disk", "disk and rewritten"])
def test_an_emptied_store_never_pushes_out_the_last_good_backup(tmp_path, member, loss, capsys):
    good = [back_up(tmp_path, member) for _ in range(2)][-1]
    if "disk" in loss:
        member = memory_member()
    member.delete(*EVERYTHING)
    later = []
    for _ in range(4):
        if "rewritten" in loss:
            member.put(b"precious", b"default")
        later.append(back_up(tmp_path, member))
    assert files(tmp_path) == {good, *later[-2:]}
    assert f"Warning: {good} was kept, because " in capsys.readouterr().err


def test_keys_with_a_lease_come_and_go_but_the_last_backup_with_keys_stays(tmp_path):
    member = memory_member()
    for lease in (1, 2, 3):
        member.grant(lease)
        member.put(b"lock/%d" % lease, lease=lease)
        last = back_up(tmp_path, member, keep=1)
        member.revoke(lease)
    assert files(tmp_path) == {last}
    empty = [back_up(tmp_path, member, keep=1) for _ in range(2)]
    assert files(tmp_path) == {last, empty[-1]}


def test_a_damaged_backup_does_not_hide_that_the_store_was_emptied(tmp_path, member):
    good, damaged = (back_up(tmp_path, member) for _ in range(2))
    damaged.write_bytes(damaged.read_bytes().replace(b"precious", b"previous"))
    member.delete(*EVERYTHING)
    member.put(b"heartbeat")
    later = [back_up(tmp_path, member) for _ in range(3)]
    assert files(tmp_path) == {good, *later[-2:]}


@pytest.mark.parametrize("theirs", ["text", "another snapshot", "link", "brought back"])
def test_a_file_that_has_taken_the_name_of_a_backup_stays(tmp_path, member, theirs):
    (path := tmp_path / "backups").mkdir()
    first = back_up(path, member, keep=1)
    copy = shutil.copy2(first, tmp_path / "copy")
    if theirs == "brought back":
        back_up(path, member, keep=1)
        shutil.copy2(copy, first)
    elif theirs == "link":
        first.unlink()
        first.symlink_to(copy)
    else:
        first.write_bytes(b"notes" if theirs == "text" else snapshot_of(memory_member()))
    content = first.read_bytes()
    later = [back_up(path, member, keep=1) for _ in range(2)]
    assert (files(path), first.read_bytes()) == ({first, later[-1]}, content)


def test_a_snapshot_with_a_true_digest_and_damaged_pages_is_refused(tmp_path, member):
    data = exported(member.backend)
    data = data[:8192] + bytes(len(data) - 8192)
    folder = BackupFolder(tmp_path)
    with folder.draft() as file:
        file.write(data + hashlib.sha256(data).digest())
        with pytest.raises(SnapshotError, match="integrity check failed"):
            folder.check_draft()
    assert [path.name for path in (tmp_path / RECORDS).iterdir()] == ["lock"]


def test_a_failure_at_any_step_loses_no_backup_and_the_next_run_tidies_up(tmp_path, member):
    def failing(function):
        def call(*arguments, **keywords):
            if next(calls) >= last_call:  # as after a kill, the cleanup does not happen either
                raise OSError("injected")
            return function(*arguments, **keywords)

        return call

    for last_call in range(50):
        old = back_up(tmp_path, member, keep=1)
        assert files(tmp_path) == {old}
        assert len(list((tmp_path / RECORDS).iterdir())) == 2
        member.put(b"k", b"%d" % last_call)
        calls = itertools.count()
        with pytest.MonkeyPatch.context() as patch:
            for name in ("fsync", "rename", "replace", "unlink"):
                patch.setattr(os, name, failing(getattr(os, name)))
            try:
                back_up(tmp_path, member, keep=1)
                break
            except SnapshotError:
                pass
        assert old.exists() or [f.read_bytes() for f in files(tmp_path)] == [snapshot_of(member)]
    assert 5 < last_call < 49


def test_the_new_name_is_durable_before_a_backup_is_deleted(tmp_path, member, monkeypatch):
    old = back_up(tmp_path, member, keep=1)
    synced = []
    monkeypatch.setattr(snapshot_folder, "sync_directory", lambda path: synced.append(files(path)))
    new = back_up(tmp_path, member, keep=1)
    assert synced == [{old, new}]


def test_the_advice_on_a_damaged_list_works_and_deletes_nothing(tmp_path, member):
    old = back_up(tmp_path, member, keep=1)
    [listing] = (tmp_path / RECORDS).glob("*.json")
    listing.write_text("[{")
    with pytest.raises(SnapshotError, match="Delete it to start a new one"):
        back_up(tmp_path, member, keep=1)
    listing.unlink()
    new = back_up(tmp_path, member, keep=1)
    assert len({old, new} & files(tmp_path)) == 2


def test_the_first_backup_of_an_emptied_store_warns(tmp_path, member, capsys):
    good = back_up(tmp_path, member, keep=24)
    back_up(tmp_path, memory_member(), keep=24)
    assert capsys.readouterr().err.startswith(f"Warning: {good} was kept")


def test_a_backup_of_another_user_stays_and_ends_no_later_one(tmp_path, member, monkeypatch):
    def digest_of(path, real=snapshot_folder._digest_of):
        if path == theirs:  # root, who may run these tests, can read any file
            raise PermissionError
        return real(path)

    theirs = back_up(tmp_path, member, keep=1)
    monkeypatch.setattr(snapshot_folder, "_digest_of", digest_of)
    later = [back_up(tmp_path, member, keep=1, now_s=60) for _ in range(2)]
    assert files(tmp_path) == {theirs, later[-1]}


def test_an_empty_name_is_not_the_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = run_here(["snapshot", "save", "", "--keep=2"], {"ETCDCTL_ENDPOINTS": "127.0.0.1:1"})
    assert "the name of the directory is empty" in done.stderr
    assert done.returncode and not os.listdir()
