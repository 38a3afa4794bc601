"""``kvstore local``: runs a cluster of real server processes on this machine until Ctrl-C.

This module has the options. `kvstore.cli.local_cluster` does the work.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvstore.cli.local_cluster import repair_options
from kvstore.cli.local_cluster.cluster import LocalCluster, check_log_is_inside
from kvstore.cli.local_cluster.dashboard import LocalDashboard
from kvstore.cli.local_cluster.directory import (
    CERTS_DIR,
    locked,
    prepare_data_dir,
    require_cluster,
    require_same_layout,
)
from kvstore.cli.local_cluster.errors import Damaged, LocalError
from kvstore.cli.local_cluster.fault_socket import (
    DEFAULT_DATA_DIR,
    DEFAULT_TLS_DIR,
    FaultServer,
    connect,
)
from kvstore.cli.local_cluster.kubernetes import LocalControlPlane
from kvstore.cli.local_cluster.layout import HOST, client_hosts, member_name
from kvstore.cli.local_cluster.member_flags import advice_for, attach_value, parse_flags
from kvstore.cli.local_cluster.options_file import OPTIONS_FILE
from kvstore.cli.local_cluster.output import Printer, fault_command, repair_command
from kvstore.cli.local_cluster.ports import (
    DEFAULT_BASE_PORT,
    MAX_PORT,
    check_ports,
    client_ports,
    parse_client_address,
)
from kvstore.cli.local_cluster.repair_options import RepairOptions
from kvstore.cli.local_cluster.supervisor import Supervisor
from kvstore.cli.parser import Parser
from kvstore.server.flags.sources import parse_command_line
from kvstore.server.flags.table import BY_ENV
from kvstore.testing.access.certs import (
    MAX_YEARS,
    CertsError,
    Folder,
    make_certificates,
)
from kvstore.testing.access.security import ROOT
from kvstore.testing.kube.nodes import MAX_NODES
from kvstore.testing.kube.programs import APISERVER, ControlPlaneError, require
from kvstore.testing.launch.environment import child_environment
from kvstore.testing.launch.scratch import scratch_directory

DEFAULT_SIZE: Final = 3
MAX_SIZE: Final = 9
"""Most members of a local cluster. More would only slow the machine, with no practical gain."""


def parser() -> Parser:
    parser = Parser(
        prog="kvstore local",
        description="Run a cluster of real server processes on 127.0.0.1 until Ctrl-C.",
        epilog="Up to three members listen for clients on ports 2379, 22379 and 32379, as in "
        "etcd's own example. With another size or --base-port, they use base, base+10, base+20 ... "
        "Each peer port is the client port plus 1. SIGUSR1 to this process restarts ended members.",
    )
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
        help="client port of the first member (default: %(default)s)",
    )
    storage = parser.add_mutually_exclusive_group()
    storage.add_argument(
        "--data-dir",
        type=Path,
        help=f"data directory, reused by the next run (default: {DEFAULT_DATA_DIR}, or"
        f" {DEFAULT_TLS_DIR} with --tls)",
    )
    storage.add_argument(
        "--ephemeral",
        action="store_true",
        help="use a temporary directory, removed at the end, and do not sync writes",
    )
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
    # Keep accepting --f, which abbreviated --faults before --flags made it ambiguous.
    parser.add_argument("--f", dest="faults", action="store_true", help=argparse.SUPPRESS)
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
        help="bring back members whose data is lost or damaged; warns if writes may be lost",
    )
    repair_options.add_arguments(parser)
    ui = parser.add_mutually_exclusive_group()
    ui.add_argument(
        "--ui-port", type=int, default=0, help="port of the dashboard (default: a free one)"
    )
    # Likewise, --u abbreviated --ui-port before there was --user.
    ui.add_argument("--u", dest="ui_port", type=int, default=0, help=argparse.SUPPRESS)
    ui.add_argument("--no-ui", action="store_true", help="do not start the dashboard")
    return parser


def _arguments(arguments: Sequence[str]) -> argparse.Namespace:
    local_parser = parser()
    options: argparse.Namespace
    options, unknown = local_parser.parse_known_args(attach_value(arguments))
    if unknown:
        local_parser.error(f"unrecognized arguments: {' '.join(unknown)}{advice_for(unknown)}")
    if (options.user or options.password or options.gone) and not options.repair:
        local_parser.error("--user, --password and --gone work only with --repair")
    if not 0 <= options.ui_port <= MAX_PORT:
        local_parser.error(f"--ui-port must be 0 to {MAX_PORT} (set to {options.ui_port})")
    if options.nodes and not options.kubernetes:
        local_parser.error(
            "--nodes works only with --kubernetes; --size sets the number of members"
        )
    if not 0 <= options.nodes <= MAX_NODES:
        local_parser.error(f"--nodes must be 0 to {MAX_NODES} (set to {options.nodes})")
    options.tls |= options.kubernetes
    options.data_dir = options.data_dir or (DEFAULT_TLS_DIR if options.tls else DEFAULT_DATA_DIR)
    if not 1 <= options.size <= MAX_SIZE:
        local_parser.error(f"--size must be 1 to {MAX_SIZE} (set to {options.size})")
    if not 1 <= options.base_port <= MAX_PORT - 1:
        local_parser.error(f"--base-port must be 1 to {MAX_PORT - 1} (set to {options.base_port})")
    if options.size > 1 and parse_command_line(options.flags).values.get("listen-metrics-urls"):
        local_parser.error(
            "--flags: members cannot share --listen-metrics-urls; use their client ports"
        )
    return options


def _make_certificates(folder: Folder, client_address: str) -> None:
    """Make the missing certificates. If they lack a host, the same authority issues them again."""
    old_hosts = folder.hosts()
    hosts = list(dict.fromkeys([*old_hosts, *client_hosts(client_address)]))
    lacks_host = 0 < len(old_hosts) < len(hosts)
    make_certificates(folder, hosts, [ROOT], datetime.now(UTC), years=MAX_YEARS, force=lacks_host)


def _repair_options(options: argparse.Namespace, printer: Printer) -> RepairOptions | None:
    """Check that there is something to repair, before anything is created."""
    if options.ephemeral:
        printer.write("An ephemeral cluster begins empty, so there is nothing to repair.\n")
        return None
    with contextlib.suppress(OSError), connect(options.data_dir):
        raise LocalError(
            f"the cluster in {options.data_dir} is running. To repair it:\n"
            f"  {fault_command(options.data_dir)} repair"
        )
    require_cluster(options.data_dir)
    require_same_layout(
        options.data_dir, client_ports(options.size, options.base_port), options.tls
    )
    try:
        return repair_options.from_arguments(options)
    except EOFError:
        raise LocalError("there is no password: pass --user NAME:PASSWORD") from None


def _run(options: argparse.Namespace, printer: Printer, to_repair: str) -> None:
    repairs = _repair_options(options, printer) if options.repair else None
    if options.kubernetes:
        require(APISERVER)
    ports = client_ports(options.size, options.base_port)
    has_data = not options.ephemeral and (options.data_dir / OPTIONS_FILE).exists()
    if has_data:  # report mismatched options first: freeing the ports would not help
        prepare_data_dir(options.data_dir, options.size, options.base_port, tls=options.tls)
    check_ports(ports, has_data=has_data, client_address=options.client_address)
    withheld = os.environ.keys() - child_environment().keys()
    if ignored := ", ".join(sorted(name for name in withheld if name in BY_ENV)):
        printer.write(f"The members ignore {ignored}: they inherit only settings that tune.\n")
    with contextlib.ExitStack() as stack:
        data_dir = options.data_dir
        if options.ephemeral:
            data_dir = stack.enter_context(scratch_directory("kvstore-"))
        prepare_data_dir(data_dir, options.size, options.base_port, tls=options.tls)
        stack.enter_context(locked(data_dir))
        folder = Folder(data_dir / CERTS_DIR) if options.tls else None
        if folder is not None:
            _make_certificates(folder, options.client_address)
        server = None
        try:
            server = stack.enter_context(FaultServer(data_dir))
        except OSError as error:
            printer.write(f"kvstore fault will not reach this cluster: {error}\n")
        cluster = LocalCluster(
            ports,
            data_dir,
            folder,
            faults=options.faults,
            client_address=options.client_address,
            user_flags=options.flags,
            say=printer.write,
        )
        stack.callback(cluster.close)
        cluster._disposable = options.ephemeral
        check_log_is_inside(cluster.members[0])  # several members could never share one log
        dashboard = None
        if not options.no_ui:
            dashboard = LocalDashboard(cluster, options.ui_port, faults=server is not None)
            stack.callback(dashboard.close)
        plane = None
        if options.kubernetes:
            plane = stack.enter_context(LocalControlPlane(cluster, options.nodes))
        supervisor = Supervisor(
            cluster,
            printer,
            show_logs=options.logs,
            repair_command=to_repair,
            dashboard=dashboard,
            plane=plane,
        )
        supervisor.run(server, repairs)


def main(arguments: Sequence[str]) -> int:
    options = _arguments(arguments)
    printer = Printer(sys.stdout, len(member_name(options.size - 1)), os.environ)
    to_repair = repair_command(arguments)
    try:
        _run(options, printer, to_repair)
    except (CertsError, ControlPlaneError, LocalError, OSError) as error:
        can_repair = isinstance(error, Damaged) and not options.ephemeral
        advice = f". To go on with the newest data:\n  {to_repair}" if can_repair else ""
        sys.stderr.write(f"kvstore local: {error}{advice}\n")
        return 1
    kept = "nothing is kept" if options.ephemeral else f"data and logs are in {options.data_dir}"
    printer.write(f"\nStopped; {kept}. The same command starts the cluster again.\n")
    return 0
