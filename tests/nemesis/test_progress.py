"""A run shows that it is alive: one updating line on a terminal, plain lines elsewhere."""

import contextlib
import io
import os
import pty
import re
import select
import subprocess
import sys
import termios
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

import pytest

from kvstore.nemesis.progress import Progress

WAIT_S = 240.0
ERASE = "\r\x1b[K"


class Output:
    """The reading end of a terminal or pipe, and the `stream` that writes to it."""

    def __init__(self, reads: int, stream: TextIO) -> None:
        self._reads, self.stream, self.text = reads, stream, ""

    def until(self, pattern: str) -> None:
        deadline = time.monotonic() + WAIT_S
        while not re.search(pattern, self.text):
            left = max(0.0, deadline - time.monotonic())
            assert select.select([self._reads], [], [], left)[0], self.text
            self.text += os.read(self._reads, 1 << 16).decode()

    def screen(self) -> list[str]:
        """Return the lines that remain after erasing."""
        return [line.rpartition(ERASE)[2] for line in re.split(r"\r?\n", self.text)]


@contextlib.contextmanager
def opened(*, terminal: bool, columns: int = 80) -> Iterator[Output]:
    reads, writes = pty.openpty() if terminal else os.pipe()
    if terminal:
        termios.tcsetwinsize(writes, (24, columns))
    with open(reads, "rb"), open(writes, "w", encoding="utf-8") as stream:
        yield Output(reads, stream)


@pytest.fixture(autouse=True)
def capable_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERM", "xterm")


def test_a_terminal_gets_one_line_that_counts_down_and_disappears() -> None:
    with opened(terminal=True) as output:
        with Progress(output.stream) as progress:
            progress.phase("faults", 1000)
            progress.fault("kill m1")
            progress.say("this stays")
            output.until(r"faults \| 9\d\d s left \| kill m1")
        print("end", file=output.stream, flush=True)
        output.until("end\r\n")
    assert output.screen() == ["this stays", "end", ""]


def test_the_line_never_wraps() -> None:
    with opened(terminal=True, columns=20) as output, Progress(output.stream) as progress:
        progress.phase("faults")
        progress.fault("長\n" * 40)
        output.until(r"\?")
    assert "\n" not in output.text
    assert max(map(len, output.text.split(ERASE))) < 20


@pytest.mark.parametrize("terminal", [False, True], ids=["pipe", "dumb terminal"])
def test_plain_lines_continue_while_the_caller_is_busy(
    terminal: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TERM", "dumb" if terminal else "xterm")
    with opened(terminal=terminal) as output, Progress(output.stream, quiet_s=0.2) as progress:
        progress.phase("judging")
        output.until(r"judging \| \d+ s so far\r?\n")
        progress.phase("faults", 0)
        output.until(r"faults \| \d+ s over")
    assert "\x1b" not in output.text


def test_a_closed_pipe_does_not_end_the_run() -> None:
    reads, writes = os.pipe()
    os.close(reads)
    stream = io.TextIOWrapper(io.FileIO(writes, "w"), write_through=True)
    with stream, Progress(stream) as progress:
        progress.say("nobody reads this")
        with pytest.raises(BrokenPipeError):
            stream.write("nor this")


@pytest.mark.long
@pytest.mark.parametrize("terminal", [True, False], ids=["terminal", "pipe"])
def test_chaos_shows_each_phase_and_then_the_first_sentence(terminal: bool, tmp_path: Path) -> None:
    words = ["--size=1", "--faults=pause", "--workloads=register", "--seconds=3"]
    words += ["--fault-seconds=0.3", "--pause-seconds=0.3", f"--out={tmp_path}"]
    command = [sys.executable, "-m", "jepsen", "chaos", *words]
    with (
        opened(terminal=terminal) as output,
        subprocess.Popen(command, stdout=output.stream, stderr=output.stream) as process,
    ):
        try:
            output.until("judge again: .*\n")
        except BaseException:
            process.terminate()
            raise
    phases = r"starting the cluster.*faults \| \d s left.*healing.*judging.*writing the report"
    assert re.search(phases, output.text, re.DOTALL), output.text
    screen = output.screen()
    assert ("judging" in screen, "\x1b" in output.text) == (not terminal, terminal)
    sentence = screen[screen.index({0: "VALID", 3: "UNKNOWN"}[process.returncode]) - 1]
    assert f">{sentence}</p>" in (tmp_path / "report.html").read_text()
