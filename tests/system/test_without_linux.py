"""The fixtures and commands work with Linux's facilities taken away. See `without_linux`."""

import re
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.ports import free_base_port
from tests.system.without_linux import python, run

pytestmark = pytest.mark.medium

LINUX_FAULTS = {"wall-clock", "clock-drift", "slow-sync", "failing-sync", "full-disk"}


def inside(name: str, directory: Path) -> str:
    options = ("-p", "no:cacheprovider", f"--basetemp={directory}")
    return run("-m", "pytest", *options, f"tests/system/inside.py::{name}")


@pytest.mark.long
def test_the_fixture_partitions_and_restarts_members(tmp_path: Path) -> None:
    assert "1 passed" in inside("test_fixture", tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("peers", ["plain", "auto", "verified"])
@pytest.mark.parametrize("program", ["kvstore", "etcd"])
def test_partitions_hit_wrapped_programs_with_any_peer_tls(
    tmp_path: Path, program: str, peers: str
) -> None:
    assert "1 passed" in inside(f"test_wrapped[{program}-{peers}]", tmp_path)


@pytest.mark.long
def test_a_proxy_that_decrypts_admits_nobody_whom_the_member_refuses(tmp_path: Path) -> None:
    assert "1 passed" in inside("test_access", tmp_path)


@pytest.mark.long
def test_local_serves_over_tls_defragments_and_takes_snapshots(tmp_path: Path) -> None:
    base = free_base_port()
    command = python(
        "-m", "kvstore", "local", "--tls", f"--base-port={base}", f"--data-dir={tmp_path}/d"
    )
    snapshot, greeting = str(tmp_path / "snapshot.db"), ""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as local:
        try:
            while "Ctrl-C" not in greeting:
                greeting += (line := local.stdout.readline())
                assert line, greeting
            files = re.findall(r"ETCDCTL_(CACERT|CERT|KEY)=(\S+)", greeting)
            flags = [f"--{name.lower()}={path}" for name, path in files]
            flags += [
                f"--endpoints=https://127.0.0.1:{base}",
                "--dial-timeout=60s",
                "--command-timeout=60s",
            ]
            for words in (["put", "k", "v"], ["snapshot", "save", snapshot]):
                run("-m", "kvstore", *words, *flags)
        finally:
            local.terminate()
    assert local.returncode == 0
    run("-m", "kvstore", "snapshot", "restore", snapshot, f"--data-dir={tmp_path}/restored")
    run("-m", "kvstore", "defrag", f"--data-dir={tmp_path}/restored")
    assert run("-m", "kvstore", "snapshot", "status", snapshot).split(", ")[1] == "2"


@pytest.mark.long
def test_chaos_injects_the_portable_faults_and_names_the_others(tmp_path: Path) -> None:
    faults = ",".join(["isolate-leader", *sorted(LINUX_FAULTS)])
    options = ("--seconds=5", "--pause-seconds=1", "--seed=1", f"--faults={faults}")
    # 3, unknown: a loaded machine may complete too few operations.
    printed = run("-m", "kvstore", "chaos", *options, f"--out={tmp_path}", codes=(0, 3))
    assert set(re.findall(r"left out: (\S+) \(.* needs Linux", printed)) == LINUX_FAULTS
    assert re.search(r'"effect": ?[1-9]', (tmp_path / "history.jsonl").read_text())
    assert "Traceback" not in printed


@pytest.mark.long
def test_chaos_pauses_and_stops_a_program(tmp_path: Path) -> None:
    options = ("--size=1", "--faults=lose-answer,pause-copy", "--fault-seconds=0.5")
    options += ("--steps=lose-answer@1,pause-copy@2",)
    service = ("sh", "-c", 'while :; do "$0" -m kvstore put a 1; done', sys.executable)
    arguments = (
        *options,
        "--seed=1",
        "--service",
        "--check=true",
        f"--out={tmp_path}",
        "--",
        *service,
    )
    printed = run("-m", "kvstore", "chaos", *arguments, codes=(0, 3))
    assert "pause-copy program" in printed
    assert "the program passed" in printed


@pytest.mark.long
@pytest.mark.parametrize("command", ["kvstore chaos --network=namespaces", "jepsen power"])
def test_commands_for_linux_say_so(command: str) -> None:
    (line,) = run("-m", *command.split(), codes=(2,)).splitlines()
    assert "needs Linux" in line


def test_the_soft_limit_rises_where_the_hard_one_is_refused() -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    script = "from kvstore.system.limits import *; raise_open_files(); print(open_files())"
    assert int(run("-c", script, limit="-Sn 256")) >= min(hard, 10_240)


def test_keepalive_has_its_idle_time() -> None:
    script = """
import socket
from kvstore.server.sockets import peer_sockets, tune
tune(sock := socket.socket(), peer_sockets(21))
print(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPALIVE))
"""
    assert run("-c", script) == "7\n"


def test_file_locks_work_in_a_simulation(tmp_path: Path) -> None:
    options = ("-p", "no:cacheprovider", f"--basetemp={tmp_path}", "-k", "lockf and waits")
    assert "1 passed" in run("-m", "pytest", *options, "tests/testing/simulation/test_kills.py")


def test_grpcio_logs_nothing_when_a_test_starts_programs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("GRPC_VERBOSITY", raising=False)
    script = """
import os, pathlib, subprocess, sys
from kvstore.testing import Cluster
with Cluster(1, pathlib.Path(sys.argv[1])) as cluster:
    cluster.start()
    with cluster.client(timeout_s=60).mirror("a"):
        for _ in range(20):
            subprocess.run(["true"], user=os.getuid())  # a real fork, as on macOS
"""
    assert run("-c", script, str(tmp_path)) == ""


@pytest.mark.parametrize(("name", "left"), [("GRPC_VERBOSITY", "info"), ("GRPC_TRACE", "None")])
def test_a_user_who_asks_for_grpcios_logs_keeps_them(
    name: str, left: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("GRPC_VERBOSITY", raising=False)
    monkeypatch.setenv(name, "info")
    script = "import os, kvstore.system as s; s.silence_grpc_forks()"
    assert run("-c", f"{script}; print(os.getenv('GRPC_VERBOSITY'))") == f"{left}\n"
