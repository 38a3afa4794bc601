"""The forms of ``kvstore local`` for scripts: a command, ``--detach``, ``--stop`` and ``--env``.

They run in the user's process, as does the request to reset or restore a running cluster.
The cluster has its own process (`launcher`).
"""

import argparse
import errno
import signal
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path

from kvstore.cli.local import command, lookup, questions, repair_options
from kvstore.cli.local.description import DIRECTORY_VARIABLE, Description
from kvstore.cli.local.errors import LocalError, NoCluster
from kvstore.cli.local.fault_socket import NO_RESPONSE, Request, connect, send_request
from kvstore.cli.local.hints import stop_command
from kvstore.cli.local.launcher import SupervisorProcess
from kvstore.system.stop_signals import EXIT_BY_SIGNAL, on_signals


def stop(options: argparse.Namespace) -> int:
    """Stop the cluster that the same options would start. That none runs is no error.

    Scripts call this in their cleanup, even after a start that has failed. So it never goes on to
    another folder's cluster, whose data may be ephemeral.
    """
    own = [lookup.project_folder() / default for default in lookup.defaults_for(options)]
    candidates = [options.data_dir] if options.data_dir else own
    if options.data_dir is None:
        _refuse_other_named_cluster(candidates)
    if data_dir := lookup.only_running(candidates):
        lookup.resume(data_dir)
        if cluster := lookup.describe(data_dir, awaits_start=False):
            sys.stderr.write(cluster.failures)
            lookup.stop(data_dir)
        sys.stdout.write(f"Stopped the cluster in {data_dir}.\n")
        return 0
    places = " or ".join(map(str, candidates))
    sys.stdout.write(f"Nothing to stop: no cluster runs in {places}.\n")
    with suppress(LocalError):
        other = lookup.find_cluster(None)
        sys.stdout.write(f"To stop the one in {other}:\n  {stop_command(other)}\n")
    return 0


def _refuse_other_named_cluster(candidates: Sequence[Path]) -> None:
    """Raise LocalError if the shell uses a cluster that runs, but is none of the candidates."""
    named = lookup.named_directory(None)
    if named is None or named.resolve() in [path.resolve() for path in candidates]:
        return
    if lookup.only_running([named]):
        raise LocalError(
            f"{DIRECTORY_VARIABLE} names a cluster that is not this folder's, so nothing was"
            f" stopped. To stop this folder's, unset that variable. To stop the other:"
            f"\n  {stop_command(named)}"
        )


def show(options: argparse.Namespace) -> int:
    """Print the addresses of a cluster, once its start has ended."""
    data_dir = lookup.find_cluster(options.data_dir, lookup.defaults_for(options))
    if (cluster := lookup.describe(data_dir, awaits_start=True)) is None:
        raise NoCluster(f"the cluster in {data_dir} has ended")
    sys.stderr.write(cluster.failures)
    _print_addresses(options, cluster)
    return 0


def change_running(options: argparse.Namespace, data_dir: Path) -> bool:
    """Let a running cluster reset or restore itself. Return False if none runs."""
    if (cluster := lookup.describe(data_dir, awaits_start=True)) is None:
        return False
    given = {name: value for name, value in options.given.items() if name != "base_port" or value}
    require_options(cluster, given, data_dir)
    if options.reset and cluster.kubernetes:
        raise LocalError(
            "a reset would delete objects that Kubernetes creates only when it starts. Stop the"
            f" cluster first:\n  {stop_command(data_dir)}"
        )
    file = options.restore or getattr(options, "import")
    keywords = asdict(repair_options.from_arguments(options))
    keywords |= {"has_terminal": questions.has_terminal(), "users": dict(options.users)}
    request = Request(
        "restore" if options.restore else "reset", [file and file.absolute()], keywords
    )
    with connect(data_dir) as connection:
        say = partial(print, end="", flush=True)
        try:
            response = send_request(connection, request, say, questions.confirm)
        except KeyboardInterrupt:
            sys.stderr.write(f"\nUnless it needs your consent, the {request.name} goes on.\n")
            raise
    if response is NO_RESPONSE:
        raise LocalError(f"{response.error}. To finish, run the same command again")
    if response.error:
        raise LocalError(response.error)
    return True


def require_options(running: Description, wanted: Mapping[str, object], data_dir: Path) -> None:
    """Raise LocalError if a running cluster was started with other options."""
    if differing := [name for name in wanted if wanted[name] != running.options.get(name)]:
        flags = ", ".join(f"--{name.replace('_', '-')}" for name in differing)
        raise LocalError(
            f"the cluster in {running.data_dir} is running already, but differs in {flags}."
            f" Stop it first:\n  {stop_command(data_dir)}"
        )


def _print_addresses(options: argparse.Namespace, cluster: Description) -> None:
    if options.json:
        sys.stdout.write(cluster.as_json())
    elif options.env:
        sys.stdout.write(cluster.as_shell())


def launch(options: argparse.Namespace, arguments: Sequence[str]) -> int:
    """Start a cluster. Then detach from it, or run the command and stop the cluster again."""
    try:
        if options.command:
            command.require_runnable(options.command[0])
    except OSError as error:
        return _cannot_run(options.command[0], error)
    needs_stdout = bool(options.command or options.env or options.json)
    may_ask = bool(options.repair or options.reset or options.restore)
    supervisor = SupervisorProcess(arguments, prints_on_stderr=needs_stdout, may_ask=may_ask)
    received: list[int] = []

    def stop_cluster(number: int) -> None:
        received.append(number)
        supervisor.stop()

    code = None
    with on_signals(stop_cluster, command.handled_signals()), supervisor:
        cluster = supervisor.wait_until_serving()
        if received:
            cluster = None  # the supervisor is stopping it
        if cluster and options.detach:
            supervisor.detach()
            _print_addresses(options, cluster)
            code = 0
        elif cluster:
            supervisor.report_early_end()
            try:
                code = command.run_command(options.command, cluster, supervisor.note_command)
            except OSError as error:
                code = _cannot_run(options.command[0], error)
    if code is None:
        code = -received[0] if received else _failed_start(supervisor.exit_code or 0)
    if code == -signal.SIGINT:
        raise KeyboardInterrupt  # a shell ends its script only if we die of Ctrl-C too
    return code if code >= 0 else EXIT_BY_SIGNAL - code


def _cannot_run(program: str, error: OSError) -> int:
    needs_shell = error.errno == errno.ENOENT and any(sign in program for sign in " =")
    advice = ". For a shell's syntax, use: -- sh -c 'COMMAND'" if needs_shell else ""
    sys.stderr.write(f"kvstore local: cannot run {program}: {error.strerror}{advice}\n")
    return command.EXIT_NOT_FOUND if error.errno == errno.ENOENT else command.EXIT_CANNOT_RUN


def _failed_start(exit_code: int) -> int:
    """Return the exit code of a supervisor that has printed why it failed, or raise LocalError."""
    if exit_code <= 0:
        raise LocalError("the cluster was stopped before it served")
    return exit_code
