"""``kvstore fault``: injects, lists and heals faults in a running ``kvstore local``."""

import argparse
import getpass
import os
import sys
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.cli import fault_options
from kvstore.cli.local import lookup, questions, repair_options
from kvstore.cli.local.description import DIRECTORY_VARIABLE
from kvstore.cli.local.errors import LocalError, NoCluster
from kvstore.cli.local.fault_socket import Request, Response, connect, send_request
from kvstore.cli.local.options_file import stored_flags
from kvstore.cli.parser import Parser
from kvstore.cluster.credentials.security import ROOT
from kvstore.nemesis.catalogue import FAULTS, METHODS
from kvstore.text import quantities

EXIT_INTERRUPTED: Final = 130
_OWN_COMMANDS: Final = {
    "heal": "End all faults and start ended members. Fails if a member stays down, or if a fault"
    " has hit nothing.",
    "repair": "End faults, and bring back members with lost or damaged data. Asks before any loss.",
    "list": "Show the faults that exist, and the injected ones with their hits.",
}


def parser() -> Parser:
    parser = Parser(
        prog="kvstore fault",
        description="Inject a fault into the cluster of a running kvstore local.",
        epilog="Example: kvstore fault pause leader --for 10s. NAME --help shows its options.",
    )
    data_dir_help = (
        f"the cluster's data directory (default: {DIRECTORY_VARIABLE}, or else the one in"
        f" {lookup.DEFAULT_ROOT}, here or above)"
    )
    parser.add_argument("--data-dir", type=Path, metavar="DIR", help=data_dir_help)
    parser.set_defaults(for_s=None, user="", password="")
    commands = parser.add_subparsers(dest="name", metavar="NAME", required=True, title="commands")
    for name in (*METHODS, *_OWN_COMMANDS):
        if fault := METHODS.get(name):
            summary = fault_options.summary(fault)
            description = fault_options.description(fault)
        else:
            summary = description = _OWN_COMMANDS[name]
        command = commands.add_parser(name, help=summary, description=description)
        if fault:
            fault_options.add_parameters(command, fault)
        if fault and not FAULTS[name].instant:
            command.add_argument(
                "--for",
                dest="for_s",
                type=quantities.seconds,
                metavar="DURATION",
                help="heal the fault this long after its injection, such as 10s; the command does"
                " not wait for that",
            )
        if name == "heal" or (fault and FAULTS[name].as_root):
            for flag, text in (("user", "root or root:PASSWORD"), ("password", "root's password")):
                variable = f"ETCDCTL_{flag.upper()}"
                text_and_variable = f"{text}, if authentication is enabled ({variable})"
                default = os.environ.get(variable, "")
                command.add_argument(f"--{flag}", default=default, help=text_and_variable)
        if name == "repair":
            repair_options.add_arguments(command)
        if name == "rollback":
            command.add_argument("--yes", action="store_true", help="do not ask for confirmation")
        command.add_argument(
            "--data-dir", type=Path, metavar="DIR", default=argparse.SUPPRESS, help=data_dir_help
        )
    return parser


def _running_cluster(options: argparse.Namespace) -> Path:
    """Find the cluster and name it. Raises LocalError."""
    data_dir = lookup.find_cluster(options.data_dir)
    if lookup.request(data_dir, None) is None:
        raise NoCluster(f"the cluster in {data_dir} has just been stopped")
    sys.stderr.write(f"Cluster: {data_dir.absolute()}\n")
    return data_dir


def _confirm_rollback(data_dir: Path, snapshot: Path) -> None:
    if not sys.stdin.isatty():
        raise LocalError("rollback discards data, and there is no terminal to ask on: pass --yes")
    question = (
        f"The cluster in {data_dir} will lose all writes since {snapshot.name} was saved.\n"
        "Its present data is kept in a backup directory. Roll back?"
    )
    if not questions.confirm(question):
        raise LocalError("not confirmed, so nothing has changed")


def _root_password(options: argparse.Namespace) -> str:
    """Return root's password, or "" for another user, who may be set for some other program."""
    user, colon, password = options.user.partition(":")
    if user != ROOT:
        return ""
    return str(password if colon else options.password or getpass.getpass())


def _catalogue() -> str:
    width = max(map(len, METHODS))
    lines = (f"  {name:{width}}  {fault_options.summary(f)}\n" for name, f in METHODS.items())
    return f"Faults (see kvstore fault NAME --help):\n{''.join(lines)}\n"


def _repair(options: argparse.Namespace) -> Response:
    try:
        data_dir = _running_cluster(options)
    except NoCluster as error:
        named = lookup.named_directory(options.data_dir)
        groups = [[named]] if named else lookup.default_directories()
        stopped = (flags for group in groups for flags in map(stored_flags, group) if flags)
        commands = "".join(f"\n  kvstore local {flags} --repair" for flags in stopped)
        advice = commands or " kvstore local --repair"
        raise NoCluster(f"{error}. To repair a stopped cluster, run:{advice}") from None
    keywords = asdict(repair_options.from_arguments(options))
    request = Request("repair", keywords=keywords | {"has_terminal": questions.has_terminal()})
    with connect(data_dir) as connection:
        return send_request(
            connection, request, partial(print, end="", flush=True), questions.confirm
        )


def _send(options: argparse.Namespace) -> Response:
    if options.name == "repair":
        return _repair(options)
    if options.name == "list":
        sys.stdout.write(_catalogue())
        sys.stdout.flush()
    data_dir = _running_cluster(options)
    if options.name == "rollback" and not options.yes:
        _confirm_rollback(data_dir, options.snapshot)
    fault = METHODS.get(options.name)
    arguments, keywords = fault_options.bind(fault, options) if fault else ([], {})
    request = Request(options.name, arguments, keywords, options.for_s, _root_password(options))
    with connect(data_dir) as connection:
        return send_request(connection, request, sys.stderr.write)


def main(arguments: Sequence[str]) -> int:
    options = parser().parse_args(arguments or ["--help"])
    try:
        response = _send(options)
    except NoCluster as error:
        only_browsing = options.name == "list" and not lookup.named_directory(options.data_dir)
        response = Response(f"Note: {error}.\n") if only_browsing else Response(error=str(error))
    except (LocalError, OSError) as error:
        response = Response(error=str(error))
    except EOFError:
        response = Response(error="there is no password: pass --user root:PASSWORD")
    except KeyboardInterrupt:
        state = "kvstore fault list shows what is active"
        if options.name == "repair":
            state = (
                "the repair goes on in the cluster's terminal, unless it needs your confirmation"
            )
        sys.stderr.write(f"\nkvstore fault: interrupted; {state}\n")
        return EXIT_INTERRUPTED
    sys.stdout.write(response.output)
    sys.stdout.flush()
    if response.error:
        sys.stderr.write(f"kvstore fault: {response.error}\n")
    return 1 if response.error else 0
