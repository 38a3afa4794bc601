"""Runs ``kvstore fault`` on a local cluster in the working directory."""

import contextlib
import io
from collections.abc import Iterator
from pathlib import Path

from kvstore.cli import fault as command
from kvstore.client import Client, Tls
from tests.cli.local_process import Local, local

HANG_S = 60


def fault(*words: str, code: int = 0) -> str:
    """Run the command, check its exit code and return all that it printed."""
    printed = io.StringIO()
    with contextlib.redirect_stdout(printed), contextlib.redirect_stderr(printed):
        try:
            ended = command.main(words)
        except SystemExit as exited:
            ended = exited.code
    assert ended == code, printed.getvalue()
    return printed.getvalue()


@contextlib.contextmanager
def serving(*options: str, port: int = 0) -> Iterator[Local]:
    with local(Path.cwd(), *options, port=port) as cluster:
        cluster.read_until("Ctrl-C stops")
        yield cluster


def connect(port: int, tls: Tls | None = None, **login: str) -> Client:
    return Client(f"127.0.0.1:{port}", tls=tls, timeout_s=HANG_S, dial_timeout_s=HANG_S, **login)
