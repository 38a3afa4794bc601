"""Whatever state a caller passes on, a script gets the same result."""

import itertools
import os
import shlex
import signal
import sys

import pytest

from kvstore.system.process_table import descendants
from kvstore.testing import wait_until
from tests.cli.local.project import SMALL, WAIT_S
from tests.cli.terminal import KVSTORE

IGNORES_SIGCHLD = "signal.signal(signal.SIGCHLD, signal.SIG_IGN)"
BLOCKS_SIGNALS = "signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())"
CLOSED_STREAMS = [each for count in (1, 2, 3) for each in itertools.combinations(range(3), count)]
STARTS_CLUSTER = """
import pathlib, sys
from kvstore.testing import Cluster
with Cluster(1, pathlib.Path("data")) as cluster:
    cluster.start()
    cluster.members[0].kill()
    sys.exit(-cluster.members[0].wait_exit())
"""


def after(*statements, program=KVSTORE):
    """Return a command line that changes its process, and then becomes the program."""
    lines = ["import os, signal, sys", *statements, "os.execv(sys.argv[1], sys.argv[1:])"]
    return [sys.executable, "-c", "\n".join(lines), *program]


def closing(descriptors):
    return [f"os.close({each})" for each in descriptors]


@pytest.mark.medium
def test_a_failed_command_fails_although_the_caller_ignores_sigchld(project):
    words = ["local", *SMALL, "--ephemeral", "--", "sh", "-c", "exit 7"]
    assert project.run(*words, program=after(IGNORES_SIGCHLD)).returncode == 7


@pytest.mark.long
def test_chaos_sees_a_program_fail_in_any_inherited_state(project):
    caller = after(IGNORES_SIGCHLD, BLOCKS_SIGNALS, "os.umask(0o077)", *closing([0, 1, 2]))
    script = "kvstore put a b; exit 7"
    # After a fault at its first call, chaos could not tell its exit from giving up.
    done = project.run(
        "chaos", "--size=1", "--steps=none", "--out=run", "--", "sh", "-c", script, program=caller
    )
    assert done.returncode == 1
    [report] = project.path.glob("run/**/report.html")
    assert "exited with code 7" in report.read_text()


@pytest.mark.medium
def test_a_fixture_knows_how_a_member_ended_in_any_inherited_state(project):
    state = [IGNORES_SIGCHLD, BLOCKS_SIGNALS, "os.umask(0o077)", *closing([0, 1])]
    done = project.run("-c", STARTS_CLUSTER, program=after(*state, program=[sys.executable]))
    assert done.returncode == signal.SIGKILL


@pytest.mark.medium
def test_a_tool_of_the_fixtures_fails_although_the_caller_ignores_sigchld(project):
    script = """
from kvstore.cluster.processes.launch import run_within
print(run_within(["/bin/sh", "-c", "exit 7"], 300, {}).returncode)"""
    done = project.run("-c", script, program=after(IGNORES_SIGCHLD, program=[sys.executable]))
    assert done.stdout == "7\n"


@pytest.mark.medium
def test_a_signal_reaches_the_command_although_the_caller_has_blocked_it(project):
    script = (
        "import signal; print(signal.pthread_sigmask(signal.SIG_BLOCK, ()), flush=True); input()"
    )
    words = ["local", *SMALL, "--ephemeral", "--", sys.executable, "-c", script]
    source, sink = os.pipe()
    with open(source) as keyboard, open(sink, "w"):
        launcher = project.start(*words, program=after(BLOCKS_SIGNALS), stdin=keyboard)
        assert launcher.stdout.readline() == "set()\n"
        launcher.send_signal(signal.SIGUSR1)
        assert project.finish(launcher).returncode == 128 + signal.SIGUSR1


@pytest.mark.long
def test_a_killed_start_leaves_no_cluster_although_the_caller_ignores_sigterm(project):
    caller = after("signal.signal(signal.SIGTERM, signal.SIG_IGN)")
    launcher = project.start("local", *SMALL, "--", "sleep", "600", program=caller)
    wait_until(lambda: bool(descendants(launcher.pid)), WAIT_S, "the supervisor has started")
    launcher.kill()
    project.finish(launcher)  # the supervisor holds its output
    assert project.run("local", "--json").returncode == 1


@pytest.mark.long
@pytest.mark.parametrize("closed", CLOSED_STREAMS, ids=str)
def test_a_command_and_its_faults_work_with_closed_streams(project, closed):
    redirections = " ".join(f"{each}>&-" for each in closed)
    script = f"kvstore fault nospace {redirections} && kvstore alarm list > alarms && exit 7"
    words = ["local", *SMALL, "--ephemeral", "--", "sh", "-c", script]
    assert project.run(*words, program=after(*closing(closed))).returncode == 7
    assert "NOSPACE" in (project.path / "alarms").read_text()


@pytest.mark.long
def test_the_clients_commands_keep_exit_codes_and_work_with_closed_streams(project):
    lock = [*after(IGNORES_SIGCHLD), "lock", "a", "--", "sh", "-c", "exit 7"]
    script = f"kvstore put a b <&- >&- 2>&- && kvstore alarm list 2>&- && {shlex.join(lock)}"
    done = project.run("local", *SMALL, "--ephemeral", "--", "sh", "-c", script)
    assert done.returncode == 7, done.stderr


@pytest.mark.long
def test_a_script_that_gives_etcdctl_the_flag_keeps_the_variable_for_its_other_clients(project):
    link = "ln -sf $(command -v kvstore) etcdctl"
    flag = "--endpoints={endpoints}"
    script = f"{link}; ./etcdctl {flag} put a b; kvstore get a"
    done = project.run("local", *SMALL, "--ephemeral", "--", "sh", "-c", script)
    assert done.stdout == "OK\na\nb\n"


@pytest.mark.long
def test_a_strict_umask_reaches_the_command_and_does_not_disturb_tls(project):
    words = ["local", *SMALL, "--tls", "--", "sh", "-c", "kvstore put a b && umask"]
    assert project.run(*words, umask=0o077).stdout == "OK\n0077\n"


@pytest.mark.long
def test_a_folder_whose_name_is_not_utf8_is_printed_so_that_a_shell_finds_it(project):
    (folder := project.path / os.fsdecode(b"caf\xe9")).mkdir()
    project.environment["PYTHONIOENCODING"] = "utf-8:strict"
    script = f"""
        eval "$(kvstore local {" ".join(SMALL)} --tls --detach --env)"
        cd /
        kvstore put a b
        kvstore fault nospace
        eval "$(kvstore local --stop 2>&1 | tail -n 1)"
    """
    done = project.shell(script, cwd=folder, errors="surrogateescape")
    assert done.returncode == 0
    assert done.stdout.endswith(f"Stopped the cluster in {folder / '.kvstore/tls'}.\n")
