"""``python -m jepsen chaos`` (also ``kvstore chaos``): inject faults into real processes."""

import argparse
import os
import secrets
import shutil
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from jepsen.cli import server_command
from jepsen.cli.arguments import parse
from jepsen.runner import HISTORY, NotStarted
from kvstore.cli.chaos import program_command
from kvstore.cli.chaos.invocation import REPORT, Invocation, UsageError
from kvstore.cluster.processes.launch import PROGRAM, NotInTime
from kvstore.cluster.proxies.links import namespaces
from kvstore.cluster.recording.file import FILE_NAME
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis import interrupts
from kvstore.system.stop_signals import EXIT_BY_SIGNAL
from kvstore.testing.report import junit

EXIT_CODES = {Validity.VALID: 0, Validity.INVALID: 1, Validity.UNKNOWN: 3}


def main(arguments: Sequence[str]) -> int:
    words, options, command = parse(arguments)
    if options.seed is None:
        options.seed = secrets.randbelow(1_000_000_000)
    with interrupts.handling():
        try:
            code = _execute(words, options, command)
            if not interrupts.received():
                return code
            sys.stderr.write("interrupted; all processes have ended\n")
        except BrokenPipeError:  # Ctrl-C also ends a reader such as tee
            if not interrupts.received():
                raise
            _discard_output()
        return EXIT_BY_SIGNAL + (interrupts.received() or 0)


def _discard_output() -> None:
    """Keep Python from failing at its exit, when it flushes into the closed pipe again."""
    with open(os.devnull, "wb") as null:
        for stream in (sys.stdout, sys.stderr):
            os.dup2(null.fileno(), stream.fileno())


def _execute(
    words: Sequence[str], options: argparse.Namespace, command: Sequence[str] | None
) -> int:
    try:
        if options.network == "namespaces" and (why := namespaces.missing()):
            raise UsageError(f"--network=namespaces: {why}")
        if command is not None:
            shell = {name: getattr(options, name) for name in ("check", "load", "setup", "ready")}
            program_command.require_programs(command, **shell)
        server = _server(options)
        invocation = Invocation(words, options, server, _directory(options.out), command or ())
        try:
            validity = (program_command if command else server_command).execute(invocation)
            sys.stdout.flush()
        finally:
            interrupts.clean_up()
        if validity is Validity.VALID and options.out is None:
            _delete_members_data(invocation.directory)
        return EXIT_CODES[validity]
    except NotStarted as error:
        sys.stderr.write(f"the cluster did not start: {error}\n")
    except NotInTime as error:
        sys.stderr.write(f"the cluster could not be stopped: {error}\n")
    except UsageError as error:
        sys.stderr.write(f"{error}\n")
    return 2


def _delete_members_data(directory: Path) -> None:
    """Delete the data directories of a run, which take hundreds of megabytes. The logs stay."""
    for data_dir in list(directory.glob("**/members/m*.etcd")):
        shutil.rmtree(data_dir, ignore_errors=True)


def _server(options: argparse.Namespace) -> tuple[str, ...]:
    """Return the command that starts a member. Raises UsageError."""
    if options.binary and shutil.which(options.binary) is None:
        raise UsageError(f"--binary: there is no program {options.binary}")
    return (options.binary,) if options.binary else PROGRAM


def _directory(out: Path | None) -> Path:
    """Create the directory for a run's files. Raises UsageError."""
    directory = out or Path(tempfile.mkdtemp(prefix="chaos-"))
    try:
        directory.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=directory).close()  # an existing directory may be read-only
    except OSError as error:
        raise UsageError(f"--out: {error}") from None
    if (directory / "members").exists():
        raise UsageError(
            f"--out: {directory} contains the members of another run: choose another folder"
        )
    names: tuple[str, ...] = (
        HISTORY,
        REPORT,
        junit.FILE_NAME,
        FILE_NAME,
        "program.log",
        "copy-1.log",
        "check.log",
        "shrink",
    )
    names += ("reference-1", "load.log", "setup.log", "setup-1.log", "ready.log", "ready-1.log")
    for path in (directory / name for name in names):
        if path.exists():
            raise UsageError(f"--out: the run would overwrite {path}: choose another folder")
    return directory
