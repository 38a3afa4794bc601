"""Descendants and busy processes are found, and a failure to list them is an error."""

import errno
import os
import signal
import subprocess

import psutil
import pytest

from kvstore.system import proc_tree, process_table, procfs
from kvstore.testing import wait_until

WAIT_S = 300


@pytest.mark.skipif(not procfs.mounted(), reason="only /proc has the states of threads")
def test_a_grandchild_is_found_and_makes_its_parent_busy():
    script = "(while :; do :; done) & echo $!; wait"
    with subprocess.Popen(["sh", "-c", script], stdout=subprocess.PIPE, process_group=0) as shell:
        try:
            assert process_table.is_available()
            spinner = int(shell.stdout.readline())
            assert process_table.descendants(shell.pid) == [spinner]
            assert spinner in process_table.descendants(os.getpid())
            wait_until(lambda: process_table.is_busy(shell.pid), WAIT_S, "it is busy")
            os.kill(spinner, signal.SIGSTOP)
            wait_until(lambda: not process_table.is_busy(shell.pid), WAIT_S, "it is idle")
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.skipif(not process_table.is_available(), reason="processes cannot be listed here")
def test_a_process_that_has_ended_has_no_descendants():
    with subprocess.Popen(["true"]) as process:
        process.wait()
    assert process_table.descendants(process.pid) == []


@pytest.mark.skipif(not procfs.mounted(), reason="psutil needs /proc only on Linux")
def test_without_proc_the_descendants_are_unknown(monkeypatch, tmp_path):
    monkeypatch.setattr(procfs, "_read", lambda path: "")
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(tmp_path))
    assert not process_table.is_available()
    with pytest.raises(OSError, match=r"unreadable|No such file"):
        process_table.descendants(os.getppid())


@pytest.mark.skipif(not procfs.mounted(), reason="psutil stands in for macOS only with /proc")
def test_other_systems_find_descendants_through_psutil(monkeypatch):
    monkeypatch.setattr(procfs, "_read", lambda path: "")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        assert process.pid in process_table.descendants(os.getpid())
    assert process_table.descendants(process.pid) == []


@pytest.mark.skipif(not procfs.mounted(), reason="it reads /proc")
@pytest.mark.parametrize("name", ["stat", "children"])
def test_an_error_at_one_process_is_not_taken_for_its_end(monkeypatch, name):
    def read(path, read=proc_tree._read):
        if path.endswith(name):
            raise OSError(errno.EMFILE, "Too many open files")
        return read(path)

    monkeypatch.setattr(proc_tree, "_read", read)
    with pytest.raises(OSError, match="Too many open files"):
        process_table.descendants(os.getpid())
    monkeypatch.setattr(os, "getloadavg", lambda: (2 * os.cpu_count(), 0, 0))
    assert process_table.is_busy(os.getpid())


@pytest.mark.parametrize(("load", "is_busy"), [(0.5, False), (1.5, True)])
def test_without_proc_a_process_is_busy_while_the_machine_is_overloaded(monkeypatch, load, is_busy):
    monkeypatch.setattr(procfs, "_read", lambda path: "")
    monkeypatch.setattr(os, "getloadavg", lambda: (load * os.cpu_count(), 0, 0))
    assert process_table.is_busy(os.getpid()) == is_busy
