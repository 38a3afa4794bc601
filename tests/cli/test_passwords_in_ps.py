"""No process of ours shows a password in its command line."""

import socket
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from kvstore.system import needs_linux
from kvstore.system.command_line import shown_arguments
from kvstore.testing import Cluster
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment
from tests.harness.hosts import unused_url

SECRET = "hörse battery"


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        (["--user", "a:x", "get"], ["--user", "*", "get"]),
        (["--user=a:x y", "get"], ["--user=*", "get"]),
        (["--password", "--user", "a:x"], ["--password", "*", "*"]),
        (["--password=", "get"], ["--password=", "get"]),
        (
            ["-join-user=a:x", "--new-user-password", "x"],
            ["-join-user=*", "--new-user-password", "*"],
        ),
        (["--flags=--discovery-password x --name a"], ["--flags=--discovery-password *"]),
        (["--userid", "2", "--no-password", "user"], ["--userid", "2", "--no-password", "user"]),
        (["--users", "a:x", "--users=b:y"], ["--users", "*", "--users=*"]),
    ],
)
def test_each_spelling_of_a_secret_flag_is_masked(words, shown):
    assert shown_arguments(words, "*") == shown


def command_lines(process):
    top = psutil.Process(process.pid)
    return [" ".join(each.cmdline()) for each in (top, *top.children(recursive=True))]


@pytest.mark.medium
@pytest.mark.parametrize(
    "words",
    [
        ["--user", f"root:{SECRET}", "watch", "a", "--endpoints={silent}"],
        ["user", "add", f"ann:{SECRET}", "--endpoints={silent}"],
        [
            *("server", "--name=new", "--join={silent}", f"-join-user=root:{SECRET}"),
            *("--listen-client-urls={client}", "--advertise-client-urls={client}"),
            *("--listen-peer-urls={peer}", "--initial-advertise-peer-urls={peer}"),
        ],
    ],
    ids=["watch", "user add", "server"],
)
def test_a_password_is_hidden_before_a_command_connects(words, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(HANGS_S)
        urls = {"client": unused_url(), "peer": unused_url()}
        urls["silent"] = f"http://127.0.0.1:{silent.getsockname()[1]}"
        command = [*KVSTORE, *(word.format(**urls) for word in words)]
        environment = clean_environment({"ETCDCTL_DIAL_TIMEOUT": "60s", "KEPT": "1"})
        with subprocess.Popen(command, env=environment, cwd=tmp_path) as process:
            try:
                with silent.accept()[0]:
                    [line] = command_lines(process)
                    assert psutil.Process(process.pid).environ()["KEPT"] == "1"
            finally:
                process.kill()
    assert urls["silent"] in line
    assert not any(part in line for part in SECRET.split())


@pytest.mark.medium
def test_a_password_is_hidden_without_any_environment(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(HANGS_S)
        endpoint = f"--endpoints=127.0.0.1:{silent.getsockname()[1]}"
        command = [*KVSTORE, "watch", "a", endpoint, "--dial-timeout=60s", f"--user=root:{SECRET}"]
        with subprocess.Popen(command, env={}, cwd=tmp_path) as process:
            try:
                with silent.accept()[0]:
                    [line] = command_lines(process)
            finally:
                process.kill()
    assert line.rstrip().endswith("--user=*")


@pytest.mark.medium
@pytest.mark.skipif(bool(needs_linux("")), reason=needs_linux("reading /proc"))
@pytest.mark.parametrize(("program", "shown"), [("python", "etcd"), ("py", "py")])
def test_masking_twice_keeps_the_other_arguments_apart(program, shown):
    """A name longer than the interpreter's has no room, but the passwords are still masked."""
    script = """if True:
        from kvstore.system.process_title import hide_passwords
        hide_passwords(name="etcd")
        hide_passwords("ann:x")
        print(open("/proc/self/cmdline").read(), open("/proc/self/environ").read(), sep="|", end="")
    """
    command = [program, "-c", script, "--user=root:secret", "", "ann:x", "a b"]
    variables = {"PYTHONHOME": sys.base_prefix, "PYTHONPATH": str(Path(__file__).parents[2])}
    output = subprocess.check_output(command, executable=sys.executable, env=variables, text=True)
    line, _, environment = output.rpartition("|")
    assert line.rstrip("\0").split("\0") == [shown, "-c", script, "--user=*", "", "*", "a b"]
    assert environment == "".join(f"{key}={value}\0" for key, value in variables.items())


@pytest.mark.medium
def test_a_lock_and_its_keeper_hide_the_password_that_its_command_still_gets(tmp_path):
    with Cluster(1, tmp_path / "cluster", links=False, users={"root": "correct-horse"}) as cluster:
        cluster.start()
        password = cluster.root_password
        login = [f"--endpoints={cluster.endpoints[0]}", "--user=root", "--password", password]
        cluster.client().put("a", "watched")
        command = [*KVSTORE, "lock", "m", *login, "--", *KVSTORE, "watch", "a", "--rev=1", *login]
        with subprocess.Popen(command, env=clean_environment(), stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline() == b"PUT\n"
                lines = command_lines(process)
            finally:
                process.terminate()
    assert [password in line for line in lines] == [False] * 3
