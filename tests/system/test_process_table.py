"""Descendants and busy processes are found without /proc."""

import os
import signal
import subprocess

import pytest

from kvstore.system import process_table, procfs
from kvstore.testing import wait_until

WAIT_S = 300


@pytest.fixture(autouse=True)
def _without_proc(monkeypatch):
    monkeypatch.setattr(procfs, "_read", lambda path: "")


def test_ps_finds_a_grandchild_and_tells_whether_it_is_busy():
    script = "(while :; do :; done) & echo $!; wait"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE, process_group=0) as shell:
        try:
            spinner = int(shell.stdout.readline())
            assert process_table.descendants(shell.pid) == [spinner]
            assert spinner in process_table.descendants(os.getpid())
            wait_until(lambda: process_table.is_busy(shell.pid), WAIT_S, "it is busy")
            os.kill(spinner, signal.SIGSTOP)
            wait_until(lambda: not process_table.is_busy(shell.pid), WAIT_S, "it is idle")
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.parametrize(("load", "is_busy"), [(0.5, False), (1.5, True)])
def test_without_ps_a_process_is_busy_while_the_machine_is_overloaded(monkeypatch, load, is_busy):
    monkeypatch.setattr(os, "defpath", "/nonexistent")
    monkeypatch.setenv("PATH", "/nonexistent")
    monkeypatch.setattr(os, "getloadavg", lambda: (load * os.cpu_count(), 0, 0))
    assert not process_table.is_available()
    assert process_table.is_busy(os.getpid()) == is_busy
