"""Wherever an export stops, import refuses what it has written."""

import io
import os
import resource
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.client import Entry
from kvstore.transfer import export_file
from kvstore.transfer.export_file import write_lines
from kvstore.transfer.records import BadFile, line_of, read_records
from tests.harness.linux import only_on_linux

APPENDING = pytest.param("ab", marks=only_on_linux("marking a file that is open for appending"))


def lines_of(sizes):
    return [line_of(Entry(b"k", b"x" * size, 1, 1, 1, 0)) for size in sizes]


LINES = lines_of([38] * 300)
"""Of 64 bytes each, so every block of a disk ends with a line."""
WHOLE = b"".join(LINES)


def is_refused(data):
    try:
        list(read_records(io.BytesIO(data), allow_empty=False))
    except BadFile:
        return True
    return False


class Pipe(io.BytesIO):
    """Keeps what a reader would have after each write."""

    def __init__(self):
        super().__init__()
        self.states = [b""]

    def write(self, data):
        assert len(data) <= export_file.WRITE_BYTES
        super().write(data)
        self.states.append(self.getvalue())
        return len(data)


@given(st.lists(st.integers(0, 9000) | st.integers(4066, 4074), min_size=1, max_size=8))
def test_a_pipe_passes_for_whole_only_after_the_last_write(sizes):
    write_lines(lines := lines_of(sizes), pipe := Pipe())
    *parts, whole = pipe.states
    assert whole == b"".join(lines)
    assert all(is_refused(part) and is_refused(part + whole) for part in parts[1:])


@pytest.mark.parametrize("failure", [KeyboardInterrupt, OSError])
@pytest.mark.parametrize("done", [0, 1, 64, 300])
def test_a_failure_is_noticed_even_between_other_exports(failure, done):
    def failing():
        yield from LINES[:done]
        raise failure

    with pytest.raises(failure):
        write_lines(failing(), pipe := Pipe())
    with pytest.raises(BadFile, match=f"line {301 + done}: the export did not finish"):
        list(read_records(io.BytesIO(WHOLE + pipe.getvalue() + WHOLE)))


@pytest.mark.parametrize("mode", ["wb", APPENDING])
def test_a_file_is_refused_at_any_length_until_all_of_it_is_durable(tmp_path, mode, monkeypatch):
    path, synced = tmp_path / "file", []
    monkeypatch.setattr(
        export_file, "sync_if_supported", lambda _: synced.append(path.read_bytes())
    )
    with path.open(mode) as file:
        file.write(LINES[0])
        write_lines(LINES, file)
        file.write(LINES[0])
    assert path.read_bytes() == LINES[0] + WHOLE + LINES[0]
    marked, whole = synced
    assert (len(marked), whole) == (len(whole), LINES[0] + WHOLE)
    assert all(is_refused(marked[:end]) for end in range(128, len(marked) + 1, 64))


@pytest.mark.parametrize("room", [64, 4096, 8192])
@pytest.mark.parametrize("mode", ["wb", APPENDING])
def test_a_disk_that_is_full_at_the_end_of_a_line_leaves_a_refused_file(tmp_path, mode, room):
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    with (tmp_path / "file").open(mode) as file:
        resource.setrlimit(resource.RLIMIT_FSIZE, (room, before[1]))
        try:
            with pytest.raises(OSError, match="too large"):
                write_lines(LINES, file)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, before)
    data = (tmp_path / "file").read_bytes()
    assert (len(data), is_refused(data)) == (room, True)


def test_a_file_that_can_only_grow_gets_the_same_lines(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(os, "pwrite", refuse)
    with (tmp_path / "file").open("wb") as file:
        write_lines(LINES, file)
    assert (tmp_path / "file").read_bytes() == WHOLE


@pytest.mark.long
@pytest.mark.parametrize("mode", ["wb", "ab"])
def test_exports_to_one_file_at_the_same_time_do_not_mix(tmp_path, mode):
    script = (
        "import sys; from kvstore.transfer.export_file import write_lines;"
        f"write_lines([{LINES[0]!r}] * 200_000, sys.stdout.buffer)"
    )
    with (tmp_path / "file").open(mode) as file:
        exports = [subprocess.Popen([sys.executable, "-c", script], stdout=file) for _ in "abc"]
        assert [export.wait(120) for export in exports] == [0, 0, 0]
    assert set((tmp_path / "file").read_bytes().splitlines(keepends=True)) == {LINES[0]}
