"""On an imitation of Windows, help and the client's commands work, and all else names WSL."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path
from subprocess import PIPE

import pytest

from kvstore.cli.commands import COMMANDS, NOT_ON_WINDOWS
from tests.system.typeshed import lacking
from tests.system.without_linux import ROOT

pytestmark = [pytest.mark.medium, pytest.mark.etcd(tls="mutual")]

HANG_S = 120
WSL = "needs Linux or macOS: on Windows, run it in WSL"
IN_TURN = """
import runpy, shlex, sys
for line in sys.argv[1:]:
    sys.argv = shlex.split(line)
    try:
        runpy.run_module(sys.argv[0], run_name="__main__")
    except SystemExit as end:
        print(end=f"<{end.code}>", flush=True)
"""
"""Runs many commands for the price of one start."""
ANSWERS = {
    "put k→ v": "OK\n",
    "get k→": "k→\nv\n",
    "history k→": "v",
    "du": "k→",
    "monitor --for 0.1": "calls in",
    "export": '"v"',
    "del k→": "1\n",
    "import keys.json": "1 new",
    "txn": "SUCCESS\n",
    "get raw --hex": r"\xff",
    "lease grant 60": "granted",
    "lock l hostname": "",
    "status": "m0",
    "endpoint status -w table": "ENDPOINT",
    "member list": "started",
    "move-leader {member:x}": "Leadership",
    "alarm list": "",
    "compaction 2": "compacted",
    "defrag": "Finished",
    "snapshot save old.db": "saved at old.db\n",
    "snapshot status old.db": "B",
    "user add u:p": "created",
    "role add r": "created",
    "auth status": "false",
}
UNTIL_CTRL_C = {"watch k --rev={}": 130, "lock l": 0, "elect e me": 0, "ui": 130}


@pytest.fixture(scope="module")
def python():
    path = f"{Path(__file__).with_name('windows')}:{ROOT}"
    lacks = json.dumps(lacking("win32"))
    return ["env", f"PYTHONPATH={path}", f"WINDOWS_LACKS={lacks}", sys.executable]


@pytest.fixture(autouse=True)
def _own_directory_and_patience(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("DIAL", "COMMAND"):
        monkeypatch.setenv(f"ETCDCTL_{name}_TIMEOUT", f"{HANG_S}s")


def run(*command, given=b""):
    pipes = {"input": given, "stdout": PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(command, timeout=HANG_S, **pipes).stdout.decode()


def in_turn(python, lines, given=b""):
    """Return each command line with its output and its exit code."""
    *parts, rest = re.split(r"<(\d+)>", run(*python, "-c", IN_TURN, *lines, given=given))
    assert not rest, rest
    return zip(lines, parts[::2], map(int, parts[1::2]), strict=True)


def test_the_imitation_lacks_modules_and_names(python):
    for script in ("import pwd", "import os; os.pread", "import socket; socket.AF_UNIX"):
        assert "Windows has no" in run(*python, "-c", f"__package__ = 'kvstore'; {script}")


def test_every_command_has_its_help(python):
    lines = [f"kvstore {name} --help" for name in ("", *COMMANDS, "fault kill", "snapshot restore")]
    for line, output, code in in_turn(python, lines):
        assert code == 0 and re.search("(?i)usage|version", output), (line, output)


def test_every_other_command_names_wsl_in_one_line(python):
    others = (*NOT_ON_WINDOWS, "--name=a", "chaos -- program --help", "snapshot restore a")
    lines = [f"kvstore {each}" for each in (*others, "defrag --data-dir=a", "ui --data-dir=a")]
    lines += re.findall(r"-m (jepsen \w+)", run(*python, "-m", "jepsen", "--help"))
    assert "jepsen sim" in lines
    for line, output, code in in_turn(python, lines):
        assert code and re.fullmatch(f".* {WSL}\n", output), (line, output)
    assert not os.listdir()


def test_every_client_command_works_over_tls(python, etcd):
    tried = {line.split()[0] for line in (*ANSWERS, *UNTIL_CTRL_C)}
    assert tried == {name for name, command in COMMANDS.items() if command.connects}
    Path("keys.json").write_bytes(b'{"key":"a","value":"b"}\r\n')
    Path("old.db").touch()
    member = etcd.client().members()[0].ID
    lines = [f"kvstore {line.format(member=member)}" for line in ANSWERS]
    results = in_turn(python, lines, given=b'\r\nput raw "\\xff"\r\n\r\n\r\n')
    for (line, output, code), expected in zip(results, ANSWERS.values(), strict=True):
        assert code == 0 and expected in output, (line, output)


def test_any_bytes_pass_through_standard_input_and_an_exported_file(python, shared_etcd):
    client, value = shared_etcd.client(), bytes(range(256)) * 9 + b"\r\n"
    assert run(*python, "-m", "kvstore", "put", "k", given=value) == "OK\n"
    with open("keys.json", "wb") as file:
        subprocess.run([*python, "-m", "kvstore", "export"], input=b"", stdout=file, stderr=PIPE)
    client.delete("k")
    assert "1 new" in run(*python, "-m", "kvstore", "import", "keys.json")
    assert client.value(b"k") == value


@pytest.mark.parametrize("line", UNTIL_CTRL_C)
def test_ctrl_c_ends_a_command_quietly_and_releases_what_it_holds(python, shared_etcd, line):
    (client := shared_etcd.client()).put("k", "v")
    command = [*python, "-m", "kvstore", *line.format(client.get("k").header.revision).split()]
    with contextlib.ExitStack() as stack:
        process = subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True)
        stack.callback(stack.enter_context(process).kill)
        first = process.stdout.readline()
        assert first, process.stderr.read()
        if line == "ui":
            handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
            urllib.request.build_opener(*handlers).open(first.split()[1]).close()
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=HANG_S)[1] == ""
        assert process.returncode == UNTIL_CTRL_C[line]
    assert client.get("", prefix=True).count == 1


def test_the_fixtures_cluster_and_simulate_name_wsl_and_other_tests_run(python):
    fixtures = ("etcd", "etcd_cluster", "shared_etcd", "shared_etcd_cluster", "control_plane")
    tests = [f"def test_{name}({name}): pass" for name in (*fixtures, "tmp_path")]
    tests += ["def test_a(): from kvstore.testing import simulate"]
    tests += ["def test_b(tmp_path): from kvstore.testing import Cluster; Cluster(1, tmp_path)"]
    Path("test_it.py").write_text("\n".join(tests))
    plugin = ("--disable-plugin-autoload", "-p", "kvstore.testing.plugin")
    output = run(*python, "-m", "pytest", *plugin, "--basetemp=temporary", "-rN")
    assert "2 failed, 1 passed, 5 errors" in output and output.count(WSL) == 7, output
