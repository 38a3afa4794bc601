"""The end of a log can be read while its owner writes it."""

import shutil
import threading
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.server.storage.errors import WalCorrupt, WalNotInitialised
from kvstore.server.storage.wal import tail as tail_module
from kvstore.server.storage.wal.log import Batch, Wal
from kvstore.server.storage.wal.tail import Tail
from raft import HardState
from tests.server.storage.wal.files import METADATA, entry

steps = st.lists(
    st.tuples(st.integers(0, 9), st.integers(1, 5), st.booleans()), min_size=1, max_size=20
)
"""(entries that an append replaces, entries that it has, whether the reader looks after it)."""


def written(directory, count, size=50):
    wal = Wal.create(directory, METADATA, segment_bytes=1 << 16)
    wal.stop_syncing()
    for index in range(1, count + 1):
        wal.append([Batch(HardState(1, 0, index), index, [entry(index, size, 1)])])
    wal.close()


@given(steps, st.integers(1, 12))
@example([(0, added, False) for added in (1, 1, 1, 3, 5, 1, 5)] + [(0, 1, True), (2, 1, True)], 1)
def test_each_read_has_the_last_entries_of_the_present_log(tmp_path_factory, steps, count):
    directory, log = tmp_path_factory.mktemp("wal"), []
    wal, tail = Wal.create(directory, METADATA, segment_bytes=1024), Tail(directory, count)
    wal.stop_syncing()
    try:
        for term, (replaced, added, looks) in enumerate(steps, start=1):
            first = max(0, len(log) - replaced) + 1
            log[first - 1 :] = [entry(index, 50, term) for index in range(first, first + added)]
            wal.append([Batch(None, first, log[first - 1 :])])
            if looks:
                read = tail.read()
                assert read.state.last_index == len(log)
                assert read.entries == log[read.base_index :]
                assert read.entries[-count:] == log[-count:]
    finally:
        wal.close()


@pytest.mark.medium
def test_a_busy_writer_that_adds_and_removes_segments_is_never_taken_for_damage(tmp_path):
    wal, stop = Wal.create(tmp_path, METADATA, segment_bytes=1 << 20), threading.Event()
    wal.stop_syncing()

    def write():
        for index in range(1, 1_000_000):
            wal.append([Batch(HardState(1, 0, index), index, [entry(index, 9000, 1)])])
            wal.release(max(index - 150, 0))
            if stop.is_set():
                return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        kept, last = Tail(tmp_path, 5), 0
        for number in range(200):
            log = (kept if number % 2 else Tail(tmp_path, 5)).read()
            assert log.state.last_index >= last
            last = log.state.last_index
            assert log.entries[-1:] == [entry(last, 9000, 1)][:last]
    finally:
        stop.set()
        writer.join()
        wal.close()
    assert last > 150


def test_damage_is_an_error_and_not_the_end_of_the_log(tmp_path):
    written(tmp_path, 20)
    [path] = tmp_path.glob("*.wal")
    data = bytearray(path.read_bytes())
    data[1000] ^= 1
    path.write_bytes(data)
    with pytest.raises(WalCorrupt):
        Tail(tmp_path, 5).read()


def test_a_replaced_or_removed_log_is_noticed(tmp_path):
    directory = Path(tmp_path, "wal")
    written(directory, 20)
    tail = Tail(directory, 5)
    assert tail.read().state.last_index == 20
    shutil.rmtree(directory)
    written(directory, 30, size=60)
    assert tail.read().entries[0] == entry(1, 60, 1)
    shutil.rmtree(directory)
    with pytest.raises(WalNotInitialised):
        tail.read()


def test_memory_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(tail_module, "KEPT_BYTES", 500)
    written(tmp_path, 100)
    assert len(Tail(tmp_path, 50).read().entries) == 11
