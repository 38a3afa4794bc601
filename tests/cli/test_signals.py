"""SIGTERM and SIGINT end every command at any moment, also as the first process of a container."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from signal import SIGHUP, SIGINT, SIGTERM

import pytest

from kvstore.cluster.processes.launch import free_ports
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment
from tests.harness.ports import free_base_port

pytestmark = pytest.mark.medium

UNSHARE = ("unshare", "--map-root-user", "--pid", "--fork", "--kill-child")
LONG = pytest.mark.long

AT_IMPORT = """
import os, sys
from kvstore.__main__ import main

def audit(event, details):
    if event == "import" and details[0] == {module!r}:
        os.kill(os.getpid(), {number})

sys.addaudithook(audit)
sys.exit(main())
"""
AT_SET_NAME = """
import signal, sys
from kvstore.__main__ import main

def interrupt(frame, event, _):
    if frame.f_code.co_qualname == "cached_property.__set_name__":
        sys.setprofile(None)
        signal.raise_signal(signal.SIGINT)

sys.setprofile(interrupt)
sys.exit(main())
"""
IN_C = """
import ctypes, sys
from kvstore.cli import main

def deadlock(*_):
    mutex, lock = ctypes.create_string_buffer(128), ctypes.CDLL(None).pthread_mutex_lock
    print(flush=True)
    list(map(lock, [mutex, mutex]))

main._run = deadlock
sys.exit(main.main())
"""


@pytest.fixture(scope="module")
def pid_1():
    """The words before a command that make it PID 1."""
    with contextlib.suppress(FileNotFoundError):
        if not subprocess.run([*UNSHARE, "true"], capture_output=True).returncode:
            return UNSHARE
    pytest.skip("unshare cannot make a PID namespace here")


@contextlib.contextmanager
def running(folder, *command):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    environment = clean_environment({"TMPDIR": str(folder)})
    with subprocess.Popen(command, cwd=folder, env=environment, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def inner(process):
    """Return the pid of the command that unshare runs."""
    return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())


def ending(process):
    process.wait(HANGS_S)
    assert "Traceback" not in (errors := process.stderr.read()), errors
    return process.returncode


def member(*flags):
    client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
    urls = (f"--listen-client-urls={client}", f"--advertise-client-urls={client}")
    urls += (f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}")
    return ("server", "--data-dir=data", *urls, *(flag.format(own=peer) for flag in flags))


def signalled_at_import(module, number):
    return (sys.executable, "-c", AT_IMPORT.format(module=module, number=int(number)))


@pytest.fixture
def silent():
    """A port that accepts connections and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(HANGS_S)
        yield listener, f"http://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize("number", [SIGTERM, pytest.param(SIGINT, marks=LONG)])
@pytest.mark.parametrize("module", ["kvstore.cli.main", "kvstore.server.main.process"])
def test_a_member_that_is_still_importing_exits_with_0(pid_1, tmp_path, module, number):
    with running(tmp_path, *pid_1, *signalled_at_import(module, number), *member()) as process:
        assert ending(process) == 0
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("number", [SIGTERM, pytest.param(SIGINT, marks=LONG)])
@pytest.mark.parametrize("command", ["local", "watch", "chaos"])
def test_a_signal_at_the_first_import_ends_pid_1(pid_1, tmp_path, command, number):
    program = signalled_at_import("kvstore.cli.main", number)
    with running(tmp_path, *pid_1, *program, command, "--help") as process:
        assert (ending(process), process.stdout.read()) == (128 + number, "")


@pytest.mark.parametrize(
    "flags",
    [
        ["--join={url}"],
        pytest.param(["--discovery-token=t", "--discovery-endpoints={url}"], marks=LONG),
        pytest.param(["--initial-cluster=default={{own}},other={url}"], marks=LONG),
    ],
    ids=["join", "discovery", "quorum"],
)
@pytest.mark.parametrize("number", [SIGTERM, pytest.param(SIGINT, marks=LONG)])
def test_a_member_that_waits_for_others_exits_with_0(pid_1, tmp_path, silent, flags, number):
    listener, url = silent
    words = member(*(flag.format(url=url) for flag in flags))
    with running(tmp_path, *pid_1, *KVSTORE, *words) as process, listener.accept()[0]:
        os.kill(inner(process), number)
        assert ending(process) == 0


def test_sighup_stops_a_member_in_order_with_an_exit_code_that_gets_it_restarted(tmp_path):
    words = member("--initial-cluster=default={own}")
    with running(tmp_path, "env", "--default-signal=HUP", *KVSTORE, *words) as process:
        assert any("now serving" in line for line in process.stderr)
        process.send_signal(SIGHUP)
        log = process.stderr.read()
        assert ending(process) == 128 + SIGHUP
    assert '"signal":"SIGHUP"' in log
    assert "closed etcd server" in log


@LONG
def test_sighup_is_logged_before_the_data_is_loaded_too(tmp_path, silent):
    listener, url = silent
    command = ("env", "--default-signal=HUP", *KVSTORE, *member(f"--join={url}"))
    with running(tmp_path, *command) as process, listener.accept()[0]:
        process.send_signal(SIGHUP)
        assert '"signal":"SIGHUP"' in process.stderr.read()
        assert ending(process) == 128 + SIGHUP


@LONG
def test_a_member_under_nohup_ignores_sighup(tmp_path):
    words = member("--initial-cluster=default={own}")
    with running(tmp_path, "nohup", *KVSTORE, *words) as process:
        assert any("now serving" in line for line in process.stderr)
        process.send_signal(SIGHUP)
        process.terminate()
        assert "SIGHUP" not in process.stderr.read()
        assert ending(process) == 0


@pytest.mark.parametrize("command", ["local", "ui"])
def test_a_command_that_serves_under_nohup_ignores_sighup(tmp_path, silent, command):
    flags = {
        "local": ("--size=1", "--no-ui", "--ephemeral", f"--base-port={free_base_port()}"),
        "ui": ("--port=0", f"--endpoints={silent[1]}"),
    }
    with running(tmp_path, "nohup", *KVSTORE, command, *flags[command]) as process:
        assert any("Ctrl-C stops" in line for line in process.stdout)
        ignored = subprocess.check_output(["ps", "-o", "sigignore=", "-p", str(process.pid)])
        process.terminate()
        assert ending(process) == 0
    assert int(ignored, 16) & 1 << SIGHUP - 1


def test_ctrl_c_while_an_import_creates_a_class_prints_no_traceback(tmp_path, silent):
    command = (sys.executable, "-c", AT_SET_NAME, "get", "key", f"--endpoints={silent[1]}")
    with running(tmp_path, *command) as process:
        assert ending(process) in (-SIGINT, 128 + SIGINT)


@LONG
def test_further_signals_do_not_cut_a_stop_short(tmp_path):
    with running(tmp_path, *KVSTORE, *member("--initial-cluster=default={own}")) as process:
        assert any("now serving" in line for line in process.stderr)
        for _ in range(100_000):
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(0.001)
                break
        assert (process.returncode, "closed etcd server" in process.stderr.read()) == (0, True)


@pytest.mark.parametrize("number", [SIGTERM, SIGINT])
@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("watch key", None),
        ("lease keep-alive 1", None),
        ("status", None),
        ("export", None),
        ("snapshot save backup.db", None),
        ("lock job", 1),
        ("elect job me", 1),
        ("elect job --listen", 0),
    ],
)
@LONG
def test_a_command_that_waits_ends_as_pid_1(pid_1, tmp_path, silent, line, code, number):
    listener, url = silent
    words = (*line.split(), f"--endpoints={url}", "--dial-timeout=1h", "--command-timeout=1h")
    with running(tmp_path, *pid_1, *KVSTORE, *words) as process, listener.accept()[0]:
        os.kill(inner(process), number)
        assert ending(process) == (128 + number if code is None else code)


@pytest.mark.parametrize("command", ["local", "ui"])
@LONG
def test_a_command_that_serves_stops_as_pid_1(pid_1, tmp_path, silent, command):
    flags = {
        "local": ("--size=1", "--no-ui", "--ephemeral", f"--base-port={free_base_port()}"),
        "ui": ("--port=0", f"--endpoints={silent[1]}"),
    }
    with running(tmp_path, *pid_1, *KVSTORE, command, *flags[command]) as process:
        assert any("Ctrl-C stops" in line for line in process.stdout)
        os.kill(inner(process), SIGTERM)
        assert ending(process) == 0


@pytest.mark.parametrize("number", [SIGTERM, SIGINT])
@LONG
def test_lock_as_pid_1_passes_a_signal_on_to_its_command(pid_1, tmp_path, etcd, number):
    words = ("lock", f"--endpoints={etcd.endpoints[0]}", "job", "--", "sh", "-c")
    with running(tmp_path, *pid_1, *KVSTORE, *words, "echo; exec sleep 600") as process:
        process.stdout.readline()
        os.kill(inner(process), number)
        assert ending(process) == 128 + number


def test_another_process_cleans_up_and_then_dies_by_sigterm(tmp_path, silent):
    listener, url = silent
    words = ("snapshot", "save", "backup.db", f"--endpoints={url}", "--dial-timeout=1h")
    with running(tmp_path, *KVSTORE, *words) as process, listener.accept()[0]:
        process.terminate()
        assert (ending(process), list(tmp_path.iterdir())) == (-SIGTERM, [])


@pytest.mark.parametrize(("command", "code"), [("server", 0), pytest.param("get", 143, marks=LONG)])
def test_a_call_into_c_does_not_hold_up_a_signal(pid_1, tmp_path, command, code):
    with running(tmp_path, *pid_1, sys.executable, "-c", IN_C, command) as process:
        process.stdout.readline()
        os.kill(inner(process), SIGTERM)
        assert ending(process) == code


@pytest.mark.parametrize(("name", "command"), [("TERM", "get"), ("INT", "server")])
def test_a_signal_that_the_parent_ignores_stays_ignored(tmp_path, name, command):
    ignoring = ("sh", "-c", f'trap "" {name}; exec "$@"', "sh")
    program = signalled_at_import("kvstore.cli.main", signal.Signals[f"SIG{name}"])
    with running(tmp_path, *ignoring, *program, command, "--help") as process:
        assert ("--" in process.stdout.read(), ending(process)) == (True, 0)


@pytest.mark.parametrize(
    ("module", "handler"),
    [("cli.main", "signal.SIG_DFL"), ("cli.main", "print"), ("__main__", "print")],
)
def test_a_program_that_calls_main_keeps_its_handlers(tmp_path, module, handler):
    script = f"""
import signal
from kvstore.{module} import main
signal.signal(signal.SIGTERM, {handler})
main()
assert signal.getsignal(signal.SIGTERM) is {handler}
assert signal.getsignal(signal.SIGINT) is not signal.SIG_IGN
assert (signal.pthread_sigmask(signal.SIG_BLOCK, ()), signal.set_wakeup_fd(-1)) == (set(), -1)
"""
    with running(tmp_path, sys.executable, "-c", script, "server", "--version") as process:
        assert ending(process) == 0


def test_a_signal_that_interrupts_a_finalizer_is_not_lost():
    program = """
import signal, threading
from kvstore.cli import lock, signals
from kvstore.system.stop_signals import on_signals

class Call:
    def __del__(self):
        signal.raise_signal(signal.SIGINT)

def command():
    with on_signals(lock._interrupt):
        try:
            Call()
            threading.Event().wait(60)
        except KeyboardInterrupt:
            return 0
    return 1

raise SystemExit(signals.run_command(command))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
