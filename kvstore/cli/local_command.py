"""``kvstore local``: runs a cluster of real server processes on this machine.

This module has the options. `kvstore.cli.local` does the work.
"""

import argparse
import sys
from collections.abc import Sequence
from typing import Final

from kvstore.cli.directories import data_directory
from kvstore.cli.local import repair_options, scripting
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.launcher import Launcher
from kvstore.cli.local.lookup import DEFAULT_DATA_DIR, DEFAULT_TLS_DIR
from kvstore.cli.local.member_flags import advice_for, attach_value, parse_flags
from kvstore.cli.local.ports import HOST, parse_client_address
from kvstore.cli.parser import Parser
from kvstore.cluster.base_port import DEFAULT_BASE_PORT, MAX_PORT
from kvstore.cluster.kubernetes.nodes import MAX_NODES
from kvstore.server.flags.sources import parse_command_line
from kvstore.system import inherited

DEFAULT_SIZE: Final = 3
MAX_SIZE: Final = 9
"""Most members of a local cluster. More would only slow the machine, with no practical gain."""


def parser() -> Parser:
    parser = Parser(
        prog="kvstore local",
        usage="%(prog)s [options] [-- COMMAND ...]",
        description="Run a cluster of real server processes on 127.0.0.1 until Ctrl-C. With a"
        " COMMAND, run that once the cluster serves, then stop the cluster and exit with the"
        " command's code. The command gets the addresses in ETCDCTL_ENDPOINTS, and in place of"
        " {endpoints} and {urls} in its arguments.",
        epilog="Up to three members listen for clients on ports 2379, 22379 and 32379, as in "
        "etcd's own example. With another size or --base-port, they use base, base+10, base+20 ... "
        "Each peer port is the client port plus 1. SIGUSR1 to this process restarts ended members.",
    )
    parser.synonyms = {"--port": "--base-port"}
    parser.add_argument(
        "--size",
        type=int,
        default=DEFAULT_SIZE,
        help=f"number of members, 1 to {MAX_SIZE} (default: %(default)s)",
    )
    parser.add_argument(
        "--base-port",
        type=int,
        default=DEFAULT_BASE_PORT,
        help="client port of the first member; 0 takes free ports, which the data directory"
        " then keeps (default: %(default)s)",
    )
    storage = parser.add_mutually_exclusive_group()
    storage.add_argument(
        "--data-dir",
        type=data_directory,
        help=f"data directory, reused by the next run (default: {DEFAULT_DATA_DIR}, or"
        f" {DEFAULT_TLS_DIR} with --tls)",
    )
    storage.add_argument(
        "--ephemeral",
        action="store_true",
        help="use a temporary directory, removed at the end, and do not sync writes",
    )
    _add_script_options(parser)
    parser.add_argument(
        "--tls",
        action="store_true",
        help="generate certificates, and require mutual TLS from clients and members",
    )
    parser.add_argument(
        "--kubernetes",
        action="store_true",
        help="also run kube-apiserver, and its controllers if they are installed; implies --tls",
    )
    parser.add_argument(
        "--nodes",
        type=int,
        default=0,
        help="number of simulated nodes for --kubernetes; their pods become ready, but no"
        " container runs (default: 0)",
    )
    parser.add_argument("--logs", action="store_true", help="also print the members' logs")
    parser.add_argument(
        "--faults",
        action="store_true",
        help="route traffic through proxies, so that kvstore fault can disrupt network links and"
        " client calls (slower)",
    )
    parser.add_argument(
        "--flags",
        type=parse_flags,
        action="extend",
        default=[],
        help="extra server flags for every member, as in --flags='--max-txn-ops=200 --auto-defrag'",
    )
    parser.add_argument(
        "--client-address",
        type=parse_client_address,
        default=HOST,
        metavar="IP",
        help="also serve clients on this address of the machine, and advertise it",
    )
    parser.add_argument(
        "--repair",
        action="store_true",
        help="bring back members whose data is lost or damaged; asks if writes may be lost",
    )
    repair_options.add_arguments(parser)
    ui = parser.add_mutually_exclusive_group()
    ui.add_argument(
        "--ui-port", type=int, default=0, help="port of the dashboard (default: a free one)"
    )
    ui.add_argument("--no-ui", action="store_true", help="do not start the dashboard")
    return parser


def _add_script_options(parser: Parser) -> None:
    lifetime = parser.add_mutually_exclusive_group()
    lifetime.add_argument(
        "--detach",
        action="store_true",
        help="return once the cluster serves, and leave it running; succeeds if it serves already",
    )
    lifetime.add_argument(
        "--stop",
        action="store_true",
        help="stop this folder's cluster, and return once it has ended; succeeds if none runs",
    )
    output = parser.add_mutually_exclusive_group()
    output.add_argument(
        "--env",
        action="store_true",
        help="print the running cluster's addresses and TLS files as shell commands, for eval;"
        " add --detach to start it first",
    )
    output.add_argument("--json", action="store_true", help="like --env, but print JSON")


def _arguments(arguments: Sequence[str]) -> argparse.Namespace:
    local_parser = parser()
    own, command = _split_command(arguments)
    options = argparse.Namespace()
    _, unknown = local_parser.parse_known_args(attach_value(own), options)
    options.command = command
    if unknown:
        is_word = not unknown[0].startswith("-")
        advice = ". To run a command, put -- before it" if is_word else advice_for(unknown)
        if unknown[0] in ("stop", "detach", "env", "repair"):
            advice = f"; did you mean --{unknown[0]}?"
        local_parser.error(f"unrecognized arguments: {' '.join(unknown)}{advice}")
    if "--" in arguments and not command:
        local_parser.error("a command must follow --")
    if command and (options.detach or options.stop or options.env or options.json):
        local_parser.error("a command cannot go with --detach, --stop, --env or --json")
    if options.stop and (options.env or options.json):
        local_parser.error("--stop cannot go with --env or --json")
    if (options.user or options.password or options.gone or options.yes) and not options.repair:
        local_parser.error("--user, --password, --gone and --yes work only with --repair")
    if not 0 <= options.ui_port <= MAX_PORT:
        local_parser.error(f"--ui-port must be 0 to {MAX_PORT} (set to {options.ui_port})")
    if options.nodes and not options.kubernetes:
        local_parser.error(
            "--nodes works only with --kubernetes; --size sets the number of members"
        )
    if not 0 <= options.nodes <= MAX_NODES:
        local_parser.error(f"--nodes must be 0 to {MAX_NODES} (set to {options.nodes})")
    options.tls |= options.kubernetes
    if not 1 <= options.size <= MAX_SIZE:
        local_parser.error(f"--size must be 1 to {MAX_SIZE} (set to {options.size})")
    if not 0 <= options.base_port <= MAX_PORT - 1:
        local_parser.error(f"--base-port must be 0 to {MAX_PORT - 1} (set to {options.base_port})")
    if options.size > 1 and parse_command_line(options.flags).values.get("listen-metrics-urls"):
        local_parser.error(
            "--flags: members cannot share --listen-metrics-urls; use their client ports"
        )
    return options


def _split_command(arguments: Sequence[str]) -> tuple[Sequence[str], Sequence[str]]:
    """Return the words before and after the first ``--``."""
    at = arguments.index("--") if "--" in arguments else len(arguments)
    return arguments[:at], arguments[at + 1 :]


def _dispatch(
    options: argparse.Namespace, arguments: Sequence[str], launcher: Launcher | None
) -> int:
    if launcher is None:
        if options.stop:
            return scripting.stop(options)
        if options.detach or options.command:
            return scripting.launch(options, arguments)
        if options.env or options.json:
            return scripting.show(options)
    # Imported late: the forms above start much sooner without it, and Windows cannot import it.
    from kvstore.cli.local.run import run

    return run(options, arguments, launcher)


def main(arguments: Sequence[str]) -> int:
    inherited.reset_signals()
    launcher = Launcher.inherited()
    is_for_eval = launcher is None and "--env" in _split_command(arguments)[0]
    code = 1
    try:
        options = _arguments(arguments)
        code = _dispatch(options, arguments, launcher)
    except (LocalError, OSError) as error:
        sys.stderr.write(f"kvstore local: {error}\n")
    except SystemExit as end:  # of --help, or of a wrong command line
        code = int(bool(end.code))
        raise
    finally:
        if code and is_for_eval:
            # eval "$(kvstore local --env)" would succeed, and the script would use another cluster.
            sys.stdout.write("false\n")
    return code
