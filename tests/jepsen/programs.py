"""Runs ``kvstore chaos`` on programs, as a user would."""

import os
import subprocess
import sys
from pathlib import Path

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
}
"""Example -> the fault that its bug is about."""


def example(name, twin):
    """Return the end of the command line that tests an example; `twin` is "bug" or "fixed"."""
    [path] = EXAMPLES.glob(f"{name}_{twin}.*")
    user = ["--user=app:secret"] if name == "login" else []
    return [*user, "--", "bash" if path.suffix == ".sh" else "python", str(path)]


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
