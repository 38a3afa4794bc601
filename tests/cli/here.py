"""Runs a command of ``kvstore`` in this process, which saves its imports."""

import contextlib
import io
import shlex
import subprocess
from unittest import mock

from kvstore.cli.main import main


def kvstore(cluster, line, stdin=b"", **variables):
    """Return the exit code and the output, as text. `line` is split as a shell would."""
    words = shlex.split(line) if isinstance(line, str) else list(map(str, line))
    patient = {"ETCDCTL_COMMAND_TIMEOUT": "60s", "ETCDCTL_DIAL_TIMEOUT": "60s"}
    given = {"ETCDCTL_ENDPOINTS": cluster.endpoints[0], **patient, **variables}
    return run_here(words, given, stdin)


def run_here(words, variables, stdin=b""):
    out, err = (io.TextIOWrapper(io.BytesIO(), "utf-8", "surrogateescape", "") for _ in "12")
    with (
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
        mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin))),
    ):
        try:
            code = main(words, variables)
        except SystemExit as end:
            code = end.code
    out.seek(0)
    err.seek(0)
    return subprocess.CompletedProcess(words, code, out.read(), err.read())


def output(cluster, line, stdin=b"", **variables):
    """Return what a command prints, which must succeed."""
    done = kvstore(cluster, line, stdin, **variables)
    assert done.returncode == 0, done.stderr
    return done.stdout
