"""A forked member behaves like one that was really started."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import PROGRAM, STOP_S, wait_until
from kvstore.testing import Cluster, MemberEnded
from tests.harness.launcher import ForkedGroup

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(sys.platform != "linux", reason="members are forked on Linux only"),
]


def state(pid):
    """Return the state letter of a process, or None once it is gone or a zombie."""
    try:
        letter = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    except OSError:
        return None
    return None if letter == "Z" else letter


def described(member):
    pid = member.process.pid
    status = dict(line.split(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    opened = [os.readlink(f"/proc/{pid}/fd/{number}") for number in range(3)]
    return {
        **{name: status[name] for name in ("PPid", "SigBlk", "SigIgn", "SigCgt", "Umask")},
        "streams": [path.replace(str(member.log_path), "log") for path in opened],
        "directory": os.readlink(f"/proc/{pid}/cwd"),
        "own group": os.getpgid(pid) != os.getpgrp(),
    }


def test_a_fork_has_the_parent_signals_and_streams_of_a_real_start(tmp_path, launcher, monkeypatch):
    monkeypatch.chdir(tmp_path)
    seen = {}
    for forked in (True, False):
        monkeypatch.setattr(launcher, "enabled", forked)
        with Cluster(1, tmp_path / str(forked), links=False) as cluster:
            cluster.start()
            assert isinstance(cluster.members[0].process, ForkedGroup) == forked
            seen[forked] = described(cluster.members[0])
    assert seen[True] == seen[False]


def test_signals_reach_one_member_and_its_exit_code_comes_back(tmp_path):
    with Cluster(3, tmp_path, links=False) as cluster:
        cluster.start(wait=False)
        pids = [member.process.pid for member in cluster.members]
        cluster.pause(0)
        wait_until(lambda: state(pids[0]) == "T", STOP_S, "the member is stopped")
        cluster.wait_ready(1, 2)
        cluster.members[0].kill()
        assert cluster.members[0].process.returncode == -signal.SIGKILL
        cluster.members[1].signal(signal.SIGUSR1)
        assert cluster.members[1].wait_exit() == -signal.SIGUSR1
        assert cluster.stop(2) == 0
    assert [pid for pid in pids if Path(f"/proc/{pid}").exists()] == []


def test_a_member_gets_its_own_variables_and_a_refusal_is_logged(tmp_path):
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.members[0].environment["ETCD_SNAPSHOT_COUNT"] = "many"
        with pytest.raises(MemberEnded, match="ETCD_SNAPSHOT_COUNT"):
            cluster.start()
        assert isinstance(cluster.members[0].process, ForkedGroup)
        del cluster.members[0].environment["ETCD_SNAPSHOT_COUNT"]
        cluster.start()


@pytest.mark.parametrize(
    ("command", "variables"), [(("env", *PROGRAM), {}), (PROGRAM, {"PYTHONHASHSEED": "1"})]
)
def test_what_a_fork_cannot_imitate_gets_a_real_start(tmp_path, launcher, command, variables):
    process = launcher([*command, "--version"], tmp_path / "log", {**os.environ, **variables})
    assert process.wait(STOP_S) == 0
    assert not isinstance(process, ForkedGroup)


KILLED = """
import os, pathlib, signal, sys
from kvstore.testing import Cluster
from kvstore.cluster.processes import launch
from tests.harness.launcher import Launcher

launch.ProcessGroup = launcher = Launcher()
cluster = Cluster(1, pathlib.Path(sys.argv[1]), links=False)
cluster.start()
cluster.pause(0)
print(cluster.members[0].process.pid, *(server._process.pid for server in launcher._servers))
sys.stdout.flush()
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_members_and_fork_servers_end_when_the_tests_are_killed(tmp_path, pytestconfig):
    command = [sys.executable, "-c", KILLED, tmp_path]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, stdout=subprocess.PIPE, timeout=60)
    pids = done.stdout.split()
    assert (done.returncode, len(pids)) == (-signal.SIGKILL, 3)
    wait_until(lambda: not any(state(int(pid)) for pid in pids), STOP_S, "all have ended")
