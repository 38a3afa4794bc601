"""Ctrl-C ends a command cleanly, even between making a coroutine and starting it."""

import socket
import subprocess
import sys

import pytest

from tests.cli.terminal import HANGS_S, clean_environment

INTERRUPTED_AT_THE_FIRST_THREAD = """
import signal, sys
from kvstore.cli.main import main
from kvstore.client import green

def interrupt_once(*_, spawn=green.spawn):
    green.spawn = spawn
    signal.raise_signal(signal.SIGINT)

green.spawn = interrupt_once
sys.exit(main())
"""


@pytest.mark.medium
@pytest.mark.parametrize(
    ("line", "code", "error"),
    [
        ("get key", 130, b""),
        ("snapshot save backup.db", 130, b""),
        ("lock job", 1, b"Error: context canceled\n"),
    ],
)
def test_an_interrupted_command_prints_no_warning(tmp_path, line, code, error):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        words = (*line.split(), f"--endpoints=127.0.0.1:{silent.getsockname()[1]}")
        command = (sys.executable, "-c", INTERRUPTED_AT_THE_FIRST_THREAD, *words)
        done = subprocess.run(
            command, cwd=tmp_path, env=clean_environment(), capture_output=True, timeout=HANGS_S
        )
    assert (done.returncode, done.stderr, list(tmp_path.iterdir())) == (code, error, [])
