"""A file is replaced whole or not at all."""

import os
import stat

import pytest

from kvstore.system import files
from kvstore.system.files import atomic_write


@pytest.fixture
def path(tmp_path):
    (path := tmp_path / "file").write_bytes(b"old")
    return path


def contents(folder):
    return {each.name: each.read_bytes() for each in folder.iterdir()}


def test_a_failed_write_leaves_only_the_old_file(path):
    def write():
        with atomic_write(path, durable=True) as file:
            file.write(b"new")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        write()
    assert contents(path.parent) == {"file": b"old"}


def test_two_writers_do_not_mix_their_bytes(path):
    with atomic_write(path, durable=False) as slow:
        slow.write(b"slow")
        with atomic_write(path, durable=False) as fast:
            fast.write(b"fast and long")
        assert path.read_bytes() == b"fast and long"
    assert contents(path.parent) == {"file": b"slow"}


def test_a_draft_that_a_crash_has_left_passes_on_neither_its_bytes_nor_its_mode(path):
    (draft := path.with_name("draft")).write_bytes(b"left by a crash")
    draft.chmod(0o666)
    with atomic_write(path, 0o600, durable=False, draft=draft) as file:
        file.write(b"new")
    assert contents(path.parent) == {"file": b"new"}
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.parametrize("durable", [True, False])
def test_a_durable_write_syncs_the_file_before_the_rename_and_the_folder_after_it(
    path, monkeypatch, durable
):
    def observe(descriptor):
        status = os.fstat(descriptor)
        is_folder = os.path.samestat(status, path.parent.stat())
        syncs.append(("folder" if is_folder else f"{status.st_size} bytes", path.read_bytes()))

    syncs = []
    monkeypatch.setattr(files, "sync_file", observe)
    with atomic_write(path, durable=durable) as file:
        file.write(b"newer")
    assert syncs == ([("5 bytes", b"old"), ("folder", b"newer")] if durable else [])
