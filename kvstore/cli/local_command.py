"""``kvstore local``: runs a cluster of real server processes on this machine.

This module has the options. `kvstore.cli.local` does the work.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from kvstore.cli.directories import data_directory
from kvstore.cli.local import project_file, repair_options, scripting, settings
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.launcher import Launcher
from kvstore.cli.local.lookup import DEFAULT_DATA_DIR, DEFAULT_TLS_DIR
from kvstore.cli.local.member_flags import advice_for, attach_value, parse_flags
from kvstore.cli.local.ports import HOST, parse_client_address
from kvstore.cli.local.project_file import MAX_SIZE
from kvstore.cli.local.settings import DEFAULT_SIZE
from kvstore.cli.parser import Parser
from kvstore.cluster.base_port import DEFAULT_BASE_PORT
from kvstore.server.flags.sources import parse_command_line
from kvstore.system import inherited


def parser() -> Parser:
    parser = Parser(
        prog="kvstore local",
        usage="%(prog)s [options] [-- COMMAND ...]",
        description="Run a cluster of real server processes on 127.0.0.1 until Ctrl-C. With a"
        " COMMAND, run that once the cluster serves, then stop the cluster and exit with the"
        " command's code. The command gets the addresses in ETCDCTL_ENDPOINTS, and in place of"
        " {endpoints} and {urls} in its arguments. Options may also stand in kvstore.toml, in this"
        " folder or above.",
        epilog="Up to three members listen for clients on ports 2379, 22379 and 32379, as in "
        "etcd's own example. With another size or --base-port, they use base, base+10, base+20 ... "
        "Each peer port is the client port plus 1. SIGUSR1 to this process restarts ended members.",
    )
    parser.synonyms = {"--port": "--base-port"}
    parser.add_argument(
        "--size",
        type=int,
        help=f"number of members, 1 to {MAX_SIZE} (default: as before, or {DEFAULT_SIZE})",
    )
    parser.add_argument(
        "--base-port",
        type=int,
        help="client port of the first member; 0 takes free ports, which the data directory"
        f" then keeps (default: as before, or {DEFAULT_BASE_PORT})",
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
    _add_data_options(parser)
    _add_script_options(parser)
    parser.add_argument(
        "--tls",
        action=argparse.BooleanOptionalAction,
        help="generate certificates, and require mutual TLS from clients and members",
    )
    parser.add_argument(
        "--kubernetes",
        action=argparse.BooleanOptionalAction,
        help="also run kube-apiserver, and its controllers if they are installed; implies --tls",
    )
    parser.add_argument(
        "--nodes",
        type=int,
        help="number of simulated nodes for --kubernetes; their pods become ready, but no"
        " container runs (default: 0)",
    )
    parser.add_argument(
        "--logs", action=argparse.BooleanOptionalAction, help="also print the members' logs"
    )
    parser.add_argument(
        "--faults",
        action=argparse.BooleanOptionalAction,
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
    ui.add_argument("--ui-port", type=int, help="port of the dashboard (default: a free one)")
    ui.add_argument("--no-ui", action="store_true", default=None, help="do not start the dashboard")
    return parser


def _add_data_options(parser: Parser) -> None:
    parser.add_argument(
        "--import",
        type=_file,
        metavar="FILE",
        help="fill a new cluster with the keys of a file that kvstore import reads",
    )
    parser.add_argument(
        "--users",
        type=project_file.parse_user,
        action="append",
        default=[],
        metavar="NAME:PASSWORD",
        help="give a new cluster this user, with access to all keys, and enable authentication;"
        " repeatable. Unless you name root too, its password is root",
    )
    change = parser.add_mutually_exclusive_group()
    change.add_argument(
        "--reset",
        action="store_true",
        help="return the cluster to its imported keys, and delete all other keys and all leases."
        " A stopped cluster stays stopped, unless you add --detach or a COMMAND",
    )
    change.add_argument(
        "--restore",
        type=_file,
        metavar="SNAPSHOT",
        help="replace the cluster's data with a snapshot of kvstore or etcd, and start the cluster"
        " unless it runs; asks first, and keeps one copy of the previous data",
    )


def _file(text: str) -> Path:
    if not os.path.isfile(text):
        raise argparse.ArgumentTypeError(f"{text!r} does not exist, or is not a regular file")
    return Path(text)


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
        if unknown[0] in ("stop", "detach", "env", "repair", "reset", "restore"):
            advice = f"; did you mean --{unknown[0]}?"
        local_parser.error(f"unrecognized arguments: {' '.join(unknown)}{advice}")
    if "--" in arguments and not command:
        local_parser.error("a command must follow --")
    if command and (options.detach or options.stop or options.env or options.json):
        local_parser.error("a command cannot go with --detach, --stop, --env or --json")
    if options.stop and (options.env or options.json):
        local_parser.error("--stop cannot go with --env or --json")
    _check_changes(local_parser, options)
    for flag, (least, most) in project_file.RANGES.items():
        value = getattr(options, flag.replace("-", "_"))
        if value is not None and not least <= value <= most:
            local_parser.error(f"--{flag} must be {least} to {most} (set to {value})")
    if options.stop or ((options.env or options.json) and not options.detach):
        return options  # a broken kvstore.toml must not keep a cluster running
    settings.complete(options)
    if options.nodes and not options.kubernetes:
        local_parser.error(
            "--nodes works only with --kubernetes; --size sets the number of members"
        )
    if options.kubernetes and options.given.get("tls") is False:
        local_parser.error("Kubernetes needs TLS, so --no-tls works only with --no-kubernetes")
    if options.size > 1 and parse_command_line(options.flags).values.get("listen-metrics-urls"):
        local_parser.error(
            "--flags: members cannot share --listen-metrics-urls; use their client ports"
        )
    return options


def _check_changes(local_parser: Parser, options: argparse.Namespace) -> None:
    """Exit unless the options of a repair, a reset and a restore fit together."""
    is_change = options.reset or options.restore
    if (options.user or options.password) and not (options.repair or options.reset):
        local_parser.error(
            "--user and --password work only with --repair or --reset; --users creates a user"
        )
    if options.gone and not options.repair:
        local_parser.error("--gone works only with --repair")
    if options.yes and not (options.repair or is_change):
        local_parser.error("--yes works only with --repair, --reset or --restore")
    if options.restore and (options.repair or options.users or getattr(options, "import")):
        local_parser.error("--restore cannot go with --repair, --import or --users")
    if is_change and (options.stop or ((options.env or options.json) and not options.detach)):
        local_parser.error("--reset and --restore cannot go with --stop, or with --env alone")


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
        is_change = options.reset or options.restore
        if is_change and options.data_dir and scripting.change_running(options, options.data_dir):
            return 0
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
    except EOFError:
        sys.stderr.write("kvstore local: the password is missing: pass --user NAME:PASSWORD\n")
    except SystemExit as end:  # of --help, or of a wrong command line
        code = int(bool(end.code))
        raise
    finally:
        if code and is_for_eval:
            # eval "$(kvstore local --env)" would succeed, and the script would use another cluster.
            sys.stdout.write("false\n")
    return code
