"""No member and no data outlive pytest, however it ends."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from kvstore.cluster.processes.launch import PROGRAM
from kvstore.testing import Cluster, wait_until
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.medium

DEADLINE_S = 90.0
WRAPPER = ("sh", "-c", '"$@"; exit $?', "wrapper")
HANGING_TEST = """
import os, pathlib, sys, threading, time
import pytest

@pytest.mark.etcd(program={program!r})
def test_hangs(etcd, shared_etcd):
    etcd.pause(0)
    shared_etcd.kill(0)
    thread = threading.Thread(target=shared_etcd.start)
    thread.start()
    thread.join()
    shared_etcd.wait_ready(0)
    pathlib.Path("pid.part").write_text(str(os.getpid()))
    os.rename("pid.part", "pid")
    time.sleep(300)
"""
FORKING_PROGRAM = """
import os, signal, sys
from kvstore.cluster.processes.watchdog import WATCHDOG

WATCHDOG.add(sys.argv[1])
WATCHDOG.add(sys.argv[2])
WATCHDOG.discard(sys.argv[2])
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
sys.stdin.read()
"""


def servers_in(directory: Path) -> list[str]:
    lines = subprocess.check_output(["ps", "-A", "-ww", "-o", "args="], errors="replace")
    return [line for line in lines.splitlines() if f"--data-dir={directory}/" in line]


@pytest.mark.parametrize(
    ("target", "number", "server"),
    [
        ("group", signal.SIGKILL, "kvstore"),
        pytest.param("pytest", signal.SIGKILL, "etcd", marks=pytest.mark.long),
        pytest.param("pytest", signal.SIGTERM, "kvstore", marks=pytest.mark.long),
        pytest.param("group", signal.SIGINT, "kvstore", marks=pytest.mark.long),
        pytest.param("worker", signal.SIGKILL, "kvstore", marks=pytest.mark.long),
        pytest.param("controller", signal.SIGKILL, "kvstore", marks=pytest.mark.long),
    ],
)
def test_nothing_outlives_pytest(tmp_path: Path, target: str, number: int, server: str) -> None:
    # nohup, or the kernel's SIGHUP to an orphaned group would end the paused member for us.
    program = ("nohup", *WRAPPER, *(PROGRAM if server == "kvstore" else [etcd_binary("etcd")]))
    (tmp_path / "test_it.py").write_text(HANGING_TEST.format(program=program))
    (tmp_path / "pytest.ini").touch()
    data, pid = tmp_path / "data", tmp_path / "pid"
    xdist = ["-n1", "--max-worker-restart=0"] if target in ("worker", "controller") else []
    command = [sys.executable, "-m", "pytest", f"--basetemp={data}", *xdist]

    def files() -> list[str]:
        return [name for _, _, names in os.walk(data) for name in names]

    with subprocess.Popen(command, cwd=tmp_path, start_new_session=True) as run:
        try:
            wait_until(lambda: pid.exists() or run.poll(), DEADLINE_S, "the test hangs")
            assert len(servers_in(data)) == 4, "two wrappers and two servers"
            assert files().count("m0.log") == 2
            pids = {"group": -run.pid, "worker": int(pid.read_text())}
            os.kill(pids.get(target, run.pid), number)
            wait_until(lambda: not servers_in(data), DEADLINE_S, "the members end", poll_s=0.1)
            wait_until(lambda: not files(), DEADLINE_S, "the data is deleted")
        finally:
            run.kill()


def test_a_surviving_fork_does_not_delay_the_clean_up(tmp_path: Path) -> None:
    deleted, kept = tmp_path / "odd\n näme", tmp_path / "kept"
    deleted.mkdir()
    kept.mkdir()
    command = [sys.executable, "-c", FORKING_PROGRAM, deleted, kept]
    with subprocess.Popen(command, stdin=subprocess.PIPE):
        wait_until(lambda: not deleted.exists(), DEADLINE_S, "the directory is deleted")
    assert kept.exists()


@pytest.mark.parametrize("more", [(), ("timeout", "600")], ids=["one group", "two groups"])
@pytest.mark.long
def test_signals_reach_a_server_behind_a_wrapper(tmp_path: Path, more: tuple[str, ...]) -> None:
    def silent() -> bool:
        try:
            cluster.status(0, timeout_s=0.3)
        except grpc.RpcError:
            return True
        return False

    with Cluster(1, tmp_path, program=(*WRAPPER, *more, *PROGRAM)) as cluster:
        for end in (cluster.stop, cluster.kill):
            cluster.start()
            with cluster.paused(0):
                wait_until(silent, DEADLINE_S, "the server is paused")
            end(0)
            assert servers_in(tmp_path) == []


def test_a_missing_program_is_named(tmp_path: Path) -> None:
    with (
        Cluster(1, tmp_path, program=["no-such-etcd"]) as cluster,
        pytest.raises(FileNotFoundError, match="no-such-etcd"),
    ):
        cluster.start()
