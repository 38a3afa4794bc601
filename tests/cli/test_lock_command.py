"""The work under ``kvstore lock NAME COMMAND`` ends before another process can get the lock."""

import contextlib
import os
import pty
import signal
import subprocess
import sys

import psutil
import pytest

from kvstore.testing import wait_until
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment

pytestmark = [
    pytest.mark.medium,
    pytest.mark.etcd(links=False),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux finds orphaned processes"),
]

STUBBORN = """
trap '' TERM
sleep 600 & echo $!
(setsid sleep 600 & echo $!)
echo $$
wait
"""
"""Ignores SIGTERM, as do its child and its orphaned daemon. Prints the three process IDs."""
FAILING_PROC = """
import errno, os, sys
def refuse(event, arguments):
    if event == "os.listdir" and arguments[0] in ("/proc", b"/proc"):
        if os.path.exists({folder!r} + "/fails"):
            with open({folder!r} + "/tries", "a") as tries:
                tries.write(".")
            raise OSError(errno.ENFILE, "Too many open files in system")
sys.addaudithook(refuse)
"""
HIDDEN_JOB = """
import ctypes, time
prctl = ctypes.CDLL(None).prctl
prctl(15, b"hidden")  # PR_SET_NAME
prctl(4, ctypes.c_ulong(0))  # PR_SET_DUMPABLE
print("works", flush=True)
time.sleep(600)
"""
"""Like ssh-agent, it is not dumpable, so hidepid hides it even from its own user."""
PIPES = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}


@pytest.fixture
def client(shared_etcd):
    return shared_etcd.client(timeout_s=HANGS_S)


@pytest.fixture
def lock(shared_etcd):
    """Starts a script under the lock "job", in a session that is killed after the test."""
    variables = {"ETCDCTL_ENDPOINTS": shared_etcd.endpoints[0], "ETCDCTL_COMMAND_TIMEOUT": "60s"}

    def kill(process):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    with contextlib.ExitStack() as stack:

        def lock(script, ttl=600, through=(), **options):
            words = [*through, *KVSTORE, "lock", "job", f"--ttl={ttl}", "--", "sh", "-c", script]
            options |= PIPES | {"env": clean_environment(variables), "start_new_session": True}
            process = stack.enter_context(subprocess.Popen(words, **options))
            stack.callback(kill, process)
            return process

        yield lock


def printed_processes(holder, count):
    return [psutil.Process(int(holder.stdout.readline())) for _ in range(count)]


def has_ended(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return process.status() == psutil.STATUS_ZOMBIE
    return True


def holders(client):
    return client.get("job/", prefix=True).count


@pytest.mark.parametrize(
    "fate",
    [
        "killed",
        pytest.param("killed with its group", marks=pytest.mark.long),
        pytest.param("stopped", marks=pytest.mark.long),
    ],
)
def test_the_work_has_ended_when_the_next_process_gets_the_lock(lock, client, fate):
    holder = lock(STUBBORN, ttl=20 if fate == "stopped" else 4)
    work = printed_processes(holder, 3)
    if fate == "killed with its group":
        keeper = work[-1].ppid()
        wait_until(lambda: os.getpgid(keeper) == keeper, HANGS_S, "the keeper has left the group")
        os.killpg(holder.pid, signal.SIGKILL)
    else:
        holder.send_signal(signal.SIGKILL if fate == "killed" else signal.SIGSTOP)
    with client.lock("job", timeout_s=HANGS_S):
        assert all(map(has_ended, work))


def test_a_lost_lock_ends_the_work_and_fails(lock, client):
    holder = lock(STUBBORN)
    work = printed_processes(holder, 3)
    client.delete("job/", prefix=True)
    assert holder.wait(HANGS_S) == 1
    assert all(map(has_ended, work))
    assert "lost while the command ran: its key was deleted" in holder.stderr.read()


@pytest.mark.long
def test_the_work_can_clean_up_before_it_is_killed(lock, client):
    holder = lock("trap 'echo cleaned' TERM; sleep 600 & echo; wait")
    holder.stdout.readline()
    client.delete("job/", prefix=True)
    assert holder.stdout.read() == "cleaned\n"


def test_the_work_does_not_outlive_a_killed_keeper_but_an_earlier_child_does(lock, client):
    holder = lock(STUBBORN, through=("sh", "-c", 'sleep 600 & echo $!; exec "$@"', "sh"))
    earlier, *work = printed_processes(holder, 4)
    work[-1].parent().kill()
    with client.lock("job", timeout_s=HANGS_S):
        assert all(map(has_ended, work))
    assert holder.wait(HANGS_S) == 128 + signal.SIGKILL
    assert not has_ended(earlier)


@pytest.fixture
def failing_proc(tmp_path):
    """A prefix under which /proc cannot be listed while "fails" exists. Failures go to "tries"."""
    (tmp_path / "sitecustomize.py").write_text(FAILING_PROC.format(folder=str(tmp_path)))
    (tmp_path / "tries").touch()
    return ("env", f"PYTHONPATH={tmp_path}")


def wait_for_tries(folder, holder):
    def has_retried():
        return (folder / "tries").stat().st_size >= 3 or holder.poll() is not None

    wait_until(has_retried, HANGS_S, "the listing was repeated")


@pytest.mark.parametrize("victim", ["command", "keeper"])
def test_the_lock_is_kept_while_the_work_cannot_be_listed(
    lock, client, failing_proc, tmp_path, victim
):
    holder = lock("sleep 600 & echo $!; echo $$; wait", through=failing_proc)
    job, command = printed_processes(holder, 2)
    (tmp_path / "fails").touch()
    (command if victim == "command" else command.parent()).kill()
    wait_for_tries(tmp_path, holder)
    assert (holders(client), has_ended(job)) == (1, False)
    (tmp_path / "fails").unlink()
    assert holder.wait(HANGS_S) == 128 + signal.SIGKILL
    assert (holders(client), has_ended(job)) == (0, True)


@pytest.mark.long
def test_a_lost_lock_ends_the_command_without_a_listing(lock, client, failing_proc, tmp_path):
    holder = lock("echo $$; exec sleep 600", through=failing_proc)
    (command,) = printed_processes(holder, 1)
    (tmp_path / "fails").touch()
    client.delete("job/", prefix=True)
    assert (holder.wait(HANGS_S), has_ended(command)) == (1, True)


def test_a_command_is_refused_if_processes_cannot_be_listed(lock, failing_proc, tmp_path):
    (tmp_path / "fails").touch()
    holder = lock("echo ran", through=failing_proc)
    out, errors = holder.communicate(timeout=HANGS_S)
    assert (holder.returncode, out) == (1, "")
    assert "processes cannot be listed" in errors


def sandbox(option):
    """Return a prefix for a new PID namespace. Without an option, it keeps the outer /proc."""
    words = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-c"]
    mount = f"mount -t proc -o {option} proc /proc || exit; " if option else ""
    # Root sees through hidepid by its capabilities and its group. The shell remains as PID 1, which
    # is then hidden, and keeps the namespace and any work in it alive.
    confined = "setpriv --bounding-set=-all --inh-caps=-all --regid=65534 --clear-groups"
    if subprocess.run([*words, f"{mount}{confined} true"], capture_output=True).returncode:
        pytest.skip("a restricted /proc needs root and namespaces")
    return (*words, f'{mount}{confined} "$@"; echo "exit $?"; exec sleep 600', "sh")


@pytest.mark.long
@pytest.mark.parametrize("option", ["subset=pid", "hidepid=1", "hidepid=2", ""])
@pytest.mark.parametrize("command", ["waits", "exits"])
def test_a_restricted_proc_hides_no_work(lock, client, tmp_path, option, command):
    (tmp_path / "job.py").write_text(HIDDEN_JOB)
    script = f"{sys.executable} {tmp_path}/job.py & {'wait' if command == 'waits' else ''}"
    holder = lock(script, through=sandbox(option))
    assert holder.stdout.readline() == "works\n"
    family = psutil.Process(holder.pid).children(recursive=True)
    (job,) = (each for each in family if not has_ended(each) and each.name() == "hidden")
    client.delete("job/", prefix=True)
    assert holder.stdout.readline() == "exit 1\n", "the lock was held for the job, and then lost"
    assert has_ended(job)


@pytest.mark.long
def test_a_command_may_outlast_the_ttl(lock, client):
    holder = lock("echo; exec sleep 600", ttl=5)
    holder.stdout.readline()
    assert client.lease(7, renew=False).lost.wait(HANGS_S)
    assert (holder.poll(), holders(client)) == (None, 1)


def test_the_lock_is_kept_for_background_work_but_not_for_a_daemon(lock, client):
    holder = lock("sleep 600 & echo $!; setsid sleep 600 & echo $!; echo $$; exit 3")
    job, daemon = printed_processes(holder, 2)
    try:
        shell = int(holder.stdout.readline())
        wait_until(lambda: not psutil.pid_exists(shell), HANGS_S, "the shell has ended")
        wait_until(lambda: os.getsid(daemon.pid) == daemon.pid, HANGS_S, "the daemon has left")
        assert holders(client) == 1
        holder.terminate()
        assert holder.wait(HANGS_S) == 3
        assert holder.stderr.readline() == "Error: exit status 3\n"
        assert (has_ended(job), has_ended(daemon), holders(client)) == (True, False, 0)
    finally:
        daemon.kill()


def test_the_command_reads_its_terminal_and_gets_ctrl_c(lock):
    keyboard, device = pty.openpty()
    script = "read word </dev/tty; trap 'exit 5' INT; echo $word; while sleep 0.1; do :; done"
    # A session leader gets the first terminal that it opens.
    holder = lock(script, through=("sh", "-c", f'exec "$@" <>{os.ttyname(device)}', "sh"))
    with open(keyboard, "wb", buffering=0) as keys, open(device, "rb"):
        keys.write(b"typed\n")
        assert holder.stdout.readline() == "typed\n"
        keys.write(b"\x03")
        assert holder.wait(HANGS_S) == 5
