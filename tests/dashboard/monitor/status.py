"""Runs ``kvstore status``, and follows its advice."""

import contextlib
import io
import json
import os
import subprocess
import sys
from unittest import mock

from kvstore.cli.main import main
from kvstore.cluster.processes.launch import wait_until
from tests.dashboard.monitor.shell import WAIT_S, environment, paste


def status(endpoints, *flags):
    command = [sys.executable, "-m", "kvstore", "status", f"--endpoints={endpoints}", *flags]
    return subprocess.run(
        command, env=environment(), capture_output=True, text=True, timeout=WAIT_S, check=False
    )


def status_here(endpoints, *flags):
    """Run the command in this process, which saves its imports."""
    words = ["status", f"--endpoints={endpoints}", *flags]
    with (
        mock.patch.dict(os.environ, environment(), clear=True),
        contextlib.redirect_stdout(io.StringIO()) as output,
        contextlib.redirect_stderr(io.StringIO()) as errors,
    ):
        code = main(words)
    return subprocess.CompletedProcess(words, code, output.getvalue(), errors.getvalue())


def settled(endpoints, kinds, *flags, run=status_here):
    """Return the state once it has exactly these problems."""
    states = []

    def reached():
        done = run(endpoints, "-w", "json", *flags)
        assert done.stderr == ""
        states.append(state := json.loads(done.stdout))
        assert done.returncode == (0 if state["healthy"] else 1)
        print(state["summary"], state["problems"])
        return [problem["kind"] for problem in state["problems"]] == kinds

    wait_until(reached, WAIT_S, f"the problems {kinds}", poll_s=0.2)
    return states[-1]


def follow(problem, endpoint, directory):
    return paste(f"export ETCDCTL_ENDPOINTS={endpoint}\n{problem['command']}", directory)
