"""``kvstore local -- COMMAND``."""

import json
import os
import pty
import re
import signal
import subprocess
import sys

import pytest

from kvstore.cli.local.command import offspring
from kvstore.cli.local_command import main
from kvstore.system import process_table, procfs
from kvstore.testing import wait_until
from tests.cli.local.project import SMALL, WAIT_S, runs
from tests.cli.terminal import KVSTORE

COUNTS_SIGNALS = """
import os, pathlib, signal, sys
from kvstore.client import Client
source, sink = os.pipe()
os.set_blocking(sink, False)
signal.set_wakeup_fd(sink)  # one byte for each signal, whereas a handler may run once for two
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
    signal.signal(number, lambda *_: None)
pathlib.Path("ready").write_text(f"{os.isatty(0) and input()}\\n")
with open("signals", "a", buffering=1) as log:
    while (number := os.read(source, 1)[0]) != signal.SIGUSR2:
        print(signal.Signals(number).name, file=log)
Client().put("cleanup", "the cluster still serves")
sys.exit(3)
"""
"""A program that lists its signals, and that SIGUSR2 ends."""
LACKS_PROC = """
import sys
def refuse(event, arguments):
    if event in ("open", "os.listdir") and str(arguments[0]).startswith("/proc/"):
        raise FileNotFoundError
sys.addaudithook(refuse)
"""
"""A sitecustomize that takes away /proc."""
TAKES_TERMINAL = """
import fcntl, os, signal, sys, termios
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
signal.signal(signal.SIGINT, signal.SIG_DFL)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
os.execv(sys.argv[1], sys.argv[1:])
"""


@pytest.mark.medium
def test_the_command_has_the_streams_and_the_addresses_and_gives_the_exit_code(project):
    script = """
        kvstore put "$(cat)" {copy} && kvstore get key
        [ {endpoints} = "$ETCDCTL_ENDPOINTS" ] && [ {urls} = "http://$ETCDCTL_ENDPOINTS" ] || exit
        [ -z "${ETCDCTL_CACERT-}" ] && [ "$ETCD_OWN_SETTING" = kept ] || exit
        kvstore fault pause infra1 && kvstore fault heal && echo "$KVSTORE_LOCAL_DIR" >&2
        exit 7"""
    project.environment |= {"ETCDCTL_CACERT": "/of/another/cluster", "ETCD_OWN_SETTING": "kept"}
    words = ["local", *SMALL, "--ephemeral", "--", "sh", "-c", script]
    done = project.finish(project.start(*words, stdin=subprocess.PIPE), "key")
    assert done.returncode == 7
    faults = "Injected: pause infra1 (hit 1 member)\nHealed: pause infra1 (hit 1 member)\n"
    assert done.stdout == f"OK\nkey\n1\n{faults}"
    assert "Injected" not in done.stderr
    assert "lost its cluster" not in done.stderr
    assert done.stderr.splitlines()[-1].startswith(str(project.temporary))
    assert not runs(re.search(r"(\d+) +leader", done.stderr)[1])
    assert [*project.path.iterdir(), *project.temporary.iterdir()] == []


@pytest.mark.long
def test_the_next_command_can_start_at_once_and_finds_the_data(project):
    project.environment["PATH"] = os.defpath  # as if the environment were not activated
    options = ["local", "--base-port=0", "--tls", "--faults", "--"]
    script = "kvstore fault lose-answer --count 1; kvstore put a b"
    assert project.run(*options, "sh", "-c", script).returncode == 1
    assert project.run(*options, "kvstore", "get", "a").stdout == "a\nb\n"


@pytest.mark.medium
def test_each_signal_reaches_the_command_once_whoever_sends_it(project):
    keyboard, device = pty.openpty()
    words = ["local", *SMALL, "--ephemeral", "--", sys.executable, "-c", COUNTS_SIGNALS]
    on_terminal = [sys.executable, "-c", TAKES_TERMINAL, *KVSTORE]
    launcher = project.start(*words, program=on_terminal, stdin=device, start_new_session=True)
    os.write(keyboard, b"typed\n")
    assert project.wait_for_file("ready") == "typed\n"
    expected = []

    def expect(name):
        expected.append(name)
        log = project.path / "signals"
        wait_until(lambda: log.exists() and log.read_text().split() == expected, WAIT_S, name)

    def send_alone(name):
        launcher.send_signal(signal.Signals[name])
        expect(name)

    os.write(keyboard, b"\x03")
    expect("SIGINT")
    send_alone("SIGUSR1")
    os.killpg(launcher.pid, signal.SIGTERM)
    expect("SIGTERM")
    send_alone("SIGHUP")
    send_alone("SIGINT")
    send_alone("SIGTERM")

    # A busy launcher finds several signals at once, and handles the lowest number first.
    launcher.send_signal(signal.SIGSTOP)
    os.waitpid(launcher.pid, os.WUNTRACED)
    for name in ("SIGTERM", "SIGINT"):
        os.killpg(launcher.pid, signal.Signals[name])
        expect(name)
    launcher.send_signal(signal.SIGHUP)
    launcher.send_signal(signal.SIGCONT)
    expect("SIGHUP")
    send_alone("SIGUSR1")

    launcher.send_signal(signal.SIGUSR2)
    assert project.finish(launcher).returncode == 3
    assert (project.path / "signals").read_text().split() == expected
    os.close(keyboard)
    os.close(device)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "code"), [("TERM", 128 + signal.SIGTERM), ("INT", -signal.SIGINT)]
)
def test_a_command_that_dies_of_a_signal_ends_the_launcher_as_a_shell_expects(project, name, code):
    dies = f"from signal import *; signal(SIG{name}, SIG_DFL); raise_signal(SIG{name})"
    done = project.run("local", *SMALL, "--ephemeral", "--", sys.executable, "-c", dies)
    assert done.returncode == code
    assert list(project.temporary.iterdir()) == []


@pytest.mark.medium
@pytest.mark.skipif(not procfs.mounted(), reason="only Linux lists a process's descendants")
@pytest.mark.parametrize(
    ("kill", "number"),
    [
        (os.kill, signal.SIGKILL),
        pytest.param(os.killpg, signal.SIGKILL, marks=pytest.mark.long),
        pytest.param(os.kill, signal.SIGTERM, marks=pytest.mark.long),
    ],
)
def test_nothing_is_left_after_a_kill(project, kill, number):
    script = "sleep 600 & echo > ready; wait"
    words = ["local", "--size=1", "--base-port=0", "--ephemeral", "--", "sh", "-c", script]
    launcher = project.start(*words, start_new_session=True)
    project.wait_for_file("ready")
    family = process_table.descendants(launcher.pid)
    assert len(family) >= 5, "the supervisor, a member, the dashboard, the shell and its child"
    kill(launcher.pid, number)
    project.finish(launcher)
    wait_until(lambda: not any(map(runs, family)), WAIT_S, "all processes have ended")
    assert list(project.temporary.iterdir()) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("kill", "number"),
    [(os.kill, signal.SIGKILL), (os.kill, signal.SIGTERM), (os.killpg, signal.SIGTERM)],
)
def test_without_proc_the_children_of_a_command_end_with_it(project, kill, number):
    (project.path / "sitecustomize.py").write_text(LACKS_PROC)
    project.environment["PYTHONPATH"] += f":{project.path}"
    script = "trap 'echo > noted' USR1; sleep 600 >&- 2>&- & echo $! > child; wait; wait"
    words = ["local", *SMALL, "--ephemeral", "--", "sh", "-c", script]
    launcher = project.start(*words, start_new_session=True)
    child = int(project.wait_for_file("child"))
    launcher.send_signal(signal.SIGUSR1)  # it is passed on once kvstore has noted the command
    project.wait_for_file("noted")
    kill(launcher.pid, number)
    project.finish(launcher)
    wait_until(lambda: not runs(child), WAIT_S, "the child has ended")


@pytest.mark.skipif(not process_table.is_available(), reason="processes cannot be listed here")
def test_children_that_cannot_be_listed_cause_a_warning(monkeypatch, capfd):
    def fail(pid):
        raise OSError("no table")

    offspring(os.getpid())
    assert capfd.readouterr().err == ""
    monkeypatch.setattr(process_table, "descendants", fail)
    assert offspring(os.getpid()) == []
    assert "some may run on: no table" in capfd.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "how"), [(signal.SIGKILL, "was killed by signal 9"), (signal.SIGTERM, "has ended")]
)
def test_a_command_that_loses_its_cluster_is_told_while_it_runs(project, number, how):
    script = "echo > ready; read line; exit 7"
    words = ["local", *SMALL, "--", "sh", "-c", script]
    with (errors := project.path / "errors").open("w") as file:
        launcher = project.start(*words, stdin=subprocess.PIPE, stderr=file)
    project.wait_for_file("ready")
    pid = json.loads(project.run("local", "--json").stdout)["pid"]
    os.kill(pid, number)
    expected = f"lost its cluster: process {pid}, which ran the members, {how}\n"
    wait_until(lambda: expected in errors.read_text(), WAIT_S, "kvstore says so")
    assert project.finish(launcher, "\n").returncode == 7


@pytest.mark.long
def test_a_signal_during_the_start_ends_the_cluster_and_the_command_never_runs(project):
    launcher = project.start("local", "--base-port=0", "--", "touch", "has-run")
    log = project.path / ".kvstore/local/infra1.log"
    wait_until(log.exists, WAIT_S, "the members start")
    launcher.terminate()
    assert project.finish(launcher).returncode == 128 + signal.SIGTERM
    assert not (project.path / "has-run").exists()
    assert project.run("local", "--stop").stdout.startswith("Nothing to stop")


@pytest.mark.medium
def test_the_command_does_not_run_if_the_cluster_fails_and_the_cause_is_shown(project):
    done = project.run("local", *SMALL, "--flags=--election-timeout=1", "--", "touch", "has-run")
    assert (done.returncode, done.stdout) == (1, "")
    assert "--election-timeout" in done.stderr
    assert not (project.path / "has-run").exists()


def test_a_program_that_cannot_run_is_named_before_anything_starts(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "script").touch()
    assert main(["--", "no-such-program"]) == 127
    assert main(["--", "./script"]) == 126
    assert capsys.readouterr().err.splitlines() == [
        "kvstore local: cannot run no-such-program: No such file or directory",
        "kvstore local: cannot run ./script: Permission denied",
    ]
    assert os.listdir() == ["script"]


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["pytest"], "To run a command, put -- before it"),
        (["stop"], "did you mean --stop?"),
        (["--"], "a command must follow --"),
        (["--detach", "--", "true"], "a command cannot go with --detach"),
        (["--stop", "--json"], "--stop cannot go with"),
        (["--stop", "--detach"], "not allowed with"),
        (["--port", "4000"], "did you mean --base-port?"),
    ],
)
def test_a_command_line_that_cannot_work_is_explained(capsys, words, complaint):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    assert complaint in capsys.readouterr().err
