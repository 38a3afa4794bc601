"""A restore that was killed can be run again, and removes no log but its own."""

import shutil
from dataclasses import replace

import pytest

from kvstore.server.bootstrap import restore
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.server.bootstrap.restore import Restore, restore_member
from kvstore.server.storage.wal import log
from tests.server.bootstrap.directories import config_for, opened
from tests.server.snapshot.stores import exported, lived_in

STEPS = {
    "before the database": (restore, "load"),
    "before the log": (log.Wal, "create"),
    "inside the log": (log, "replace_durably"),
    "before the rename": (restore, "replace_durably"),
}


@pytest.fixture
def snapshot(tmp_path):
    path = tmp_path / "saved.db"
    path.write_bytes(exported(lived_in(1).backend))
    return Restore(str(path), check_digest=False)


def config_in(folder):
    return replace(config_for(folder / "data"), wal_dir=str(folder / "wal"))


def remains_of_a_kill(folder, snapshot, step):
    """Return a folder with the files that a restore has when it reaches a step."""

    def copy_and_stop(*arguments, **keywords):
        shutil.copytree(folder / "running", folder / "killed")
        raise KeyboardInterrupt

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(*STEPS[step], copy_and_stop)
        with pytest.raises(KeyboardInterrupt):
            restore_member(config_in(folder / "running"), snapshot)
    return folder / "killed"


@pytest.mark.parametrize("step", STEPS)
def test_a_killed_restore_with_a_wal_dir_runs_again(tmp_path, snapshot, step):
    config = config_in(remains_of_a_kill(tmp_path, snapshot, step))
    with pytest.raises(DataDirError, match="run it again"):
        opened(config)
    restore_member(config, snapshot)
    state = opened(config)
    state.backend.close()
    assert state.identity.seed


@pytest.mark.parametrize("step", STEPS)
def test_a_log_that_was_put_back_after_the_kill_is_kept(tmp_path, snapshot, step):
    killed = remains_of_a_kill(tmp_path, snapshot, step)
    restore_member(config_in(tmp_path / "earlier"), snapshot)
    shutil.rmtree(killed / "wal", ignore_errors=True)
    [segment] = (tmp_path / "earlier/wal").rename(killed / "wal").iterdir()
    with pytest.raises(DataDirError, match="move it aside"):
        restore_member(config_in(killed), snapshot)
    assert segment.exists()
    assert (killed / "data/member.restoring").exists()


def test_an_empty_wal_dir_is_used_and_outlasts_a_failure(tmp_path, snapshot):
    (tmp_path / "running/wal").mkdir(parents=True)  # as a mount point would be
    remains_of_a_kill(tmp_path, snapshot, "before the rename")
    assert [path.name for path in (tmp_path / "running").rglob("*")] == ["wal"]
    restore_member(config_in(tmp_path / "running"), snapshot)
    assert log.Wal.exists(tmp_path / "running/wal")
