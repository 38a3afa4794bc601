"""An output that nobody reads costs bounded memory and the oldest lines, and blocks nobody."""

import os
import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.observability import queued_writer
from kvstore.server.observability.queued_writer import QueuedStream, QueuedWriter

WAIT_S = 60.0


class Output:
    """Takes lines only while `is_read` is set."""

    def __init__(self):
        self.lines = []
        self.is_read, self.is_blocked, self.is_closed = (threading.Event() for _ in range(3))
        self.writer = QueuedWriter(self._write, self.is_closed.set)
        self.writer.describe_loss = lambda count: b"dropped %d" % count

    def _write(self, line):
        self.is_blocked.set()
        assert self.is_read.wait(WAIT_S)
        self.lines.append(line)

    def block(self):
        self.writer.write(b"first")
        assert self.is_blocked.wait(WAIT_S)

    def read_all(self):
        self.is_read.set()
        self.writer.close()
        assert self.is_closed.wait(WAIT_S)
        return self.lines


@given(sizes=st.lists(st.integers(1, 150), min_size=1, max_size=12))
def test_the_newest_lines_that_fit_are_kept_and_the_others_counted(sizes):
    lines = [bytes([number]) * size for number, size in enumerate(sizes)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(queued_writer, "MAX_QUEUED_BYTES", 100)
        patch.setattr(queued_writer, "WAIT_S", 0)
        output, before = Output(), QueuedWriter.dropped_in_process
        output.block()
        for line in lines:
            output.writer.write(line)

    dropped = next((i for i in range(len(sizes)) if sum(sizes[i:]) <= 100), len(sizes) - 1)
    notice = [b"dropped %d" % dropped] if dropped else []
    assert output.read_all() == [b"first", *notice, *lines[dropped:]]
    assert QueuedWriter.dropped_in_process == before + dropped


def test_with_a_working_reader_a_line_is_out_when_the_call_returns(monkeypatch):
    monkeypatch.setattr(queued_writer, "WAIT_S", WAIT_S)
    output = Output()
    output.is_read.set()

    for count in range(1, 50):
        output.writer.write(b"line")
        assert len(output.lines) == count
    output.read_all()


def test_only_the_first_line_waits_for_a_reader_that_has_stopped(monkeypatch):
    output = Output()
    output.block()
    monkeypatch.setattr(queued_writer, "WAIT_S", 2 * WAIT_S)

    output.writer.write(b"second")

    assert output.read_all() == [b"first", b"second"]


def test_at_exit_the_last_line_goes_ahead_of_a_backlog_that_is_not_read_in_time(monkeypatch):
    monkeypatch.setattr(queued_writer, "DRAIN_S", 0)
    output = Output()
    output.block()
    for line in (b"a", b"b", b"fatal"):
        output.writer.write(line)

    output.writer.drain()

    assert output.read_all() == [b"first", b"dropped 2", b"fatal"]


@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_line_longer_than_the_pipe_arrives_whole_and_the_pipe_keeps_its_mode(is_blocking):
    line = "ä" * 200_000 + "\n"
    reader, writer = os.pipe()
    os.set_blocking(writer, is_blocking)

    with QueuedStream(writer) as stream:
        stream.write(line)

    assert os.get_blocking(writer) == is_blocking
    os.close(writer)
    with open(reader, encoding="utf-8") as pipe:
        assert pipe.read() == line
