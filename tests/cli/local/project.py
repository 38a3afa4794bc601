"""A user's own folder, in which scripts call ``kvstore local``."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

from kvstore.client import Client, Tls
from kvstore.testing import wait_until
from kvstore.text.words import printable
from tests.cli.local_process import ROOT
from tests.cli.terminal import KVSTORE, clean_environment

WAIT_S = 300
SMALL = ("--size=1", "--base-port=0", "--no-ui")
"""The options of a cluster that starts quickly."""
PATIENT = {"ETCDCTL_DIAL_TIMEOUT": "60s", "ETCDCTL_COMMAND_TIMEOUT": "60s"}


class Project:
    def __init__(self, path: Path):
        self.path, self.temporary = path / "a project", path / "tmp"
        self.path.mkdir()
        self.temporary.mkdir()
        own = {"PYTHONPATH": str(ROOT), "TMPDIR": str(self.temporary), **PATIENT}
        self.environment = clean_environment(own)
        self.environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        self._started = []

    def close(self):
        for process in self._started:
            process.kill()
            process.communicate()
        for socket in self.path.rglob("fault.sock"):
            self.run("local", "--stop", f"--data-dir={socket.parent}")

    def start(self, *words, program=KVSTORE, **options):
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        options = {"cwd": self.path, "env": self.environment, "text": True, **pipes, **options}
        self._started.append(subprocess.Popen([*program, *words], **options))
        return self._started[-1]

    def finish(self, process, given=None):
        out, err = process.communicate(given, timeout=WAIT_S)
        self._started.remove(process)
        print(printable(" ".join(map(str, ["$", *process.args, f"\n{out}{err}"]))))
        return subprocess.CompletedProcess(process.args, process.returncode, out, err)

    def run(self, *words, **options):
        return self.finish(self.start(*words, **options))

    def shell(self, script, **options):
        return self.run("-ec", script, program=["sh"], **options)

    def detach(self, *options, **more):
        """Start a small cluster, and return what ``--json`` says about it."""
        done = self.run("local", *SMALL, *options, "--detach", "--json", **more)
        assert done.returncode == 0
        return json.loads(done.stdout)

    def wait_for_file(self, name):
        """Return the text of a file, once a script has written a whole line to it."""

        def text():
            with contextlib.suppress(FileNotFoundError):
                found = (self.path / name).read_text()
                return found if found.endswith("\n") else None

        return wait_until(text, WAIT_S, f"{name} is written")


def client_of(cluster):
    """Return a client for the output of ``--json``."""
    tls = Tls(cluster["cacert"], cluster["cert"], cluster["key"]) if cluster["cacert"] else None
    return Client(cluster["urls"], tls=tls, timeout_s=60, dial_timeout_s=60)


def runs(pid):
    """Return whether a process runs. A zombie does not count, since containers may never reap."""
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True)
    return state.stdout.strip()[:1] not in ("", "Z")
