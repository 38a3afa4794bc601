"""Runs ``kvstore chaos`` on programs: as a user would, or faster, in this process."""

import contextlib
import io
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from unittest import mock

from jepsen.__main__ import main

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples"
BIN = Path(sys.executable).parent
ENVIRONMENT = {**os.environ, "PATH": f"{BIN}:{os.environ['PATH']}"}
HANG_S = 400

FAULT_OF = {
    "deposit": "lose-answer",
    "defaults": "fail",
    "cache": "compact-watch",
    "registry": "expire-lease",
    "config": "silence-watch",
    "login": "expire-tokens",
    "invoices": "pause-holder",
    "transfer": "kill-copy",
}
"""Example -> the fault that its bug is about."""
SYMPTOMS = {
    "deposit": "but the balance is",
    "defaults": "would keep 1 backup",
    "cache": "but has later jobs",
    "registry": "has not been registered",
    "config": "is in use",
    "login": "refused ten times",
    "invoices": "was issued twice",
    "transfer": "instead of 1000",
    "controller": " receipts",
}
"""Example -> what it prints when its bug shows."""
OPTIONS = {
    "controller": ["--kubernetes"],
    "login": ["--user=app:secret"],
    "invoices": ["--copies=2"],
    "transfer": ["--copies=2", "--restartable"],
}


def example(name, twin):
    """Return the end of the command line that tests an example; `twin` is "bug" or "fixed"."""
    [path] = EXAMPLES.glob(f"{name}_{twin}.*")
    return [*OPTIONS.get(name, ()), "--", "bash" if path.suffix == ".sh" else "python", str(path)]


def start(directory, *words, **options):
    command = [sys.executable, "-m", "kvstore", "chaos", f"--out={directory}", *map(str, words)]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "errors": "replace"}
    return subprocess.Popen(command, **{"env": ENVIRONMENT, **pipes, **options})


def chaos(directory, *words, **options):
    """Return the exit code and the output."""
    with start(directory, *words, **options) as process:
        try:
            output, _ = process.communicate(timeout=HANG_S)
        finally:
            process.kill()
    return process.returncode, output


def jepsen_here(*words):
    """Run ``python -m jepsen`` in this process and return the exit code.

    That saves the imports, and its members are forked.
    """
    interrupt = (threading.main_thread().ident, signal.SIGINT)
    hung = threading.Timer(HANG_S, signal.pthread_kill, interrupt)
    with (
        contextlib.ExitStack() as stack,
        mock.patch.object(sys, "argv", ["jepsen", *map(str, words)]),
        mock.patch.dict(os.environ, PATH=ENVIRONMENT["PATH"]),
    ):
        for number in (signal.SIGHUP, signal.SIGTERM):
            stack.callback(signal.signal, number, signal.getsignal(number))
        began = time.monotonic()
        hung.start()
        stack.callback(hung.cancel)
        try:
            code = main()
        except SystemExit as refusal:
            code = refusal.code
        assert time.monotonic() - began < HANG_S, "it hung"
    if code > 128:  # the command has caught a signal that was meant for pytest
        raise KeyboardInterrupt
    return code


def chaos_here(directory, *words):
    """Return the exit code and the output of a run in this process."""
    with io.TextIOWrapper(io.BytesIO(), "utf-8") as output:
        with contextlib.redirect_stdout(output), contextlib.redirect_stderr(output):
            code = jepsen_here("chaos", f"--out={directory}", *words)
        output.seek(0)
        return code, output.read()
