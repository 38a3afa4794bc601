"""``kvstore local``: runs a cluster of real server processes on this machine until Ctrl-C.

This module has the options, and decides on the members, their ports and their data directory.
`kvstore.cli.local_supervisor` runs them.

Up to three members with the default base port use the client ports of etcd's own example: 2379,
22379 and 32379. All other clusters use base, base + 10, base + 20 and so on. (The example continues
with 42379, but Linux takes ports from there for outgoing connections, so a start would fail now and
then.) A member's peer port is its client port plus 1.
"""

from __future__ import annotations

import argparse
import contextlib
import errno
import fcntl
import json
import os
import shutil
import socket
import sys
import tempfile
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvstore.cli.certs import DEFAULT_HOSTS, MAX_YEARS, CertsError, Folder, make_certificates
from kvstore.cli.fault_socket import DEFAULT_DATA_DIR, DEFAULT_TLS_DIR, FaultServer
from kvstore.cli.local_cluster import LocalCluster
from kvstore.cli.local_layout import HOST, member_name
from kvstore.cli.local_output import Printer
from kvstore.cli.local_supervisor import StartFailed, Supervisor
from kvstore.cli.local_ui import LocalDashboard
from kvstore.cli.parser import Parser
from kvstore.testing.security import ROOT
from kvstore.testing.watchdog import WATCHDOG

DEFAULT_SIZE: Final = 3
MAX_SIZE: Final = 9
"""More voters would not make a cluster safer in practice, only the machine slower."""
DEFAULT_BASE_PORT: Final = 2379
EXAMPLE_PORT_STEP: Final = 10_000
EXAMPLE_MAX_SIZE: Final = 3
PORT_STEP: Final = 10
MAX_PORT: Final = 65_535
SHAPE_FILE: Final = "local.json"
"""File in the data directory that records the options it was made with."""
CERTS_DIR: Final = "certs"
"""Where in the data directory the certificates of ``--tls`` are."""


class LocalError(Exception):
    """The cluster cannot be started; the text names the option or port at fault."""


def client_ports(size: int, base_port: int) -> list[int]:
    """Return the members' client ports; see the module docstring for the rule.

    Raises:
        LocalError: a port would be above 65535.
    """
    if base_port == DEFAULT_BASE_PORT and size <= EXAMPLE_MAX_SIZE:
        return [base_port, *(base_port + EXAMPLE_PORT_STEP * i for i in range(2, size + 1))]
    ports = [base_port + PORT_STEP * i for i in range(size)]
    if ports[-1] + 1 > MAX_PORT:
        raise LocalError(
            f"--base-port {base_port}: {size} members need ports up to {ports[-1] + 1}, "
            f"above {MAX_PORT}"
        )
    return ports


def check_ports(ports: Sequence[int]) -> None:
    """Raise `LocalError` naming each client port, or its peer port, that is not available."""
    problems = []
    for number, client_port in enumerate(ports):
        for port, use in ((client_port, "client"), (client_port + 1, "peer")):
            try:
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((HOST, port))
                    probe.listen()
            except OSError as error:
                reason = _holder(port) if error.errno == errno.EADDRINUSE else error.strerror
                problems.append(f"port {port} ({use} port of {member_name(number)}): {reason}")
    if problems:
        raise LocalError(
            "\n  ".join(["cannot listen", *problems])
            + "\nIs a cluster running already? Stop it, try again, or choose another --base-port."
        )


def _holder(port: int) -> str:
    """Say what is using a port."""
    with socket.socket() as probe:
        probe.settimeout(1)
        if probe.connect_ex((HOST, port)) == 0:
            return "another program listens there"
    return "an outgoing connection is using it for the moment"


def claim_data_dir(data_dir: Path, size: int, base_port: int, *, tls: bool = False) -> None:
    """Create the directory, or check that it holds a cluster made with the same options.

    The data contains the members' peer URLs, so with other ones the members would wait for each
    other forever.

    Raises:
        LocalError: the directory cannot be written, or holds a different cluster.
    """
    path, shape = data_dir / SHAPE_FILE, {"size": size, "base_port": base_port}
    if tls:
        shape["tls"] = True
    try:
        data_dir.mkdir(parents=True, exist_ok=True)
        if not path.exists():
            path.write_text(json.dumps(shape) + "\n")
            return
        found = json.loads(path.read_text())
    except (OSError, ValueError) as error:
        raise LocalError(f"--data-dir {data_dir}: {error}") from error
    if not isinstance(found, dict) or "size" not in found:
        raise LocalError(f"{path} was not written by kvstore local: use another --data-dir")
    if found != shape:
        options = " ".join(
            f"--{key.replace('_', '-')}" + ("" if value is True else f" {value}")
            for key, value in found.items()
        )
        options += "" if "tls" in found else " without --tls"
        raise LocalError(
            f"--data-dir {data_dir} holds a cluster made with {options}: use the same options, "
            f"use another --data-dir, or remove the directory"
        )


@contextlib.contextmanager
def _locked(data_dir: Path) -> Iterator[None]:
    """Keep other runs out of a directory. Free ports prove nothing: all members may be down."""
    with (data_dir / SHAPE_FILE).open("r+") as shape:
        try:
            fcntl.flock(shape, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LocalError(
                f"another kvstore local is using {data_dir}: stop it, or use another --data-dir"
            ) from None
        yield


@contextlib.contextmanager
def _temporary_directory() -> Iterator[Path]:
    path = tempfile.mkdtemp(prefix="kvstore-")
    WATCHDOG.add(path)
    try:
        yield Path(path)
    finally:
        shutil.rmtree(path, ignore_errors=True)
        WATCHDOG.discard(path)


def _arguments(arguments: Sequence[str]) -> argparse.Namespace:
    parser = Parser(
        prog="kvstore local",
        description="Run a cluster of real server processes on 127.0.0.1 until Ctrl-C.",
        epilog="Up to three members listen for clients on ports 2379, 22379 and 32379, as in "
        "etcd's own example. With another size or --base-port, they use base, base+10, base+20 ... "
        "Each peer port is the client port plus 1. SIGUSR1 to this process restarts ended members.",
    )
    parser.add_argument(
        "--size", type=int, default=DEFAULT_SIZE, help=f"members, 1 to {MAX_SIZE} (%(default)s)"
    )
    parser.add_argument(
        "--base-port",
        type=int,
        default=DEFAULT_BASE_PORT,
        help="client port of the first member (%(default)s)",
    )
    where = parser.add_mutually_exclusive_group()
    where.add_argument(
        "--data-dir",
        type=Path,
        help="where to keep the data; the next run continues with it "
        f"({DEFAULT_DATA_DIR}, with --tls {DEFAULT_TLS_DIR})",
    )
    where.add_argument(
        "--ephemeral", action="store_true", help="use a temporary directory, removed at the end"
    )
    parser.add_argument(
        "--tls",
        action="store_true",
        help="make certificates, and demand them from clients and members",
    )
    parser.add_argument("--logs", action="store_true", help="also show the members' logs here")
    parser.add_argument(
        "--faults",
        action="store_true",
        help="add the proxies that kvstore fault needs for faults on links and calls (slower)",
    )
    ui = parser.add_mutually_exclusive_group()
    ui.add_argument(
        "--ui-port", type=int, default=0, help="port of the dashboard (default: a free one)"
    )
    ui.add_argument("--no-ui", action="store_true", help="do not start the dashboard")
    options = parser.parse_args(arguments)
    if not 0 <= options.ui_port <= MAX_PORT:
        parser.error(f"--ui-port must be 0 to {MAX_PORT} (set to {options.ui_port})")
    options.data_dir = options.data_dir or (DEFAULT_TLS_DIR if options.tls else DEFAULT_DATA_DIR)
    if not 1 <= options.size <= MAX_SIZE:
        parser.error(f"--size must be 1 to {MAX_SIZE} (set to {options.size})")
    if not 1 <= options.base_port <= MAX_PORT - 1:
        parser.error(f"--base-port must be 1 to {MAX_PORT - 1} (set to {options.base_port})")
    return options


def _run(options: argparse.Namespace, printer: Printer) -> None:
    ports = client_ports(options.size, options.base_port)
    check_ports(ports)
    with contextlib.ExitStack() as stack:
        data_dir = options.data_dir
        if options.ephemeral:
            data_dir = stack.enter_context(_temporary_directory())
        claim_data_dir(data_dir, options.size, options.base_port, tls=options.tls)
        stack.enter_context(_locked(data_dir))
        folder = Folder(data_dir / CERTS_DIR) if options.tls else None
        if folder is not None:
            make_certificates(folder, DEFAULT_HOSTS, [ROOT], datetime.now(UTC), years=MAX_YEARS)
        server = None
        try:
            server = stack.enter_context(FaultServer(data_dir))
        except OSError as error:  # some shared folders cannot hold sockets
            printer.write(f"kvstore fault will not reach this cluster: {error}\n")
        cluster = LocalCluster(ports, data_dir, folder, faults=options.faults)
        stack.callback(cluster.close)
        dashboard = None
        if not options.no_ui:
            dashboard = LocalDashboard(cluster, options.ui_port, faults=server is not None)
            stack.callback(dashboard.close)
        Supervisor(cluster, printer, show_logs=options.logs, dashboard=dashboard).run(server)


def main(arguments: Sequence[str]) -> int:
    """Run ``kvstore local`` with ``arguments``; return the exit code."""
    options = _arguments(arguments)
    printer = Printer(sys.stdout, len(member_name(options.size - 1)), os.environ)
    try:
        _run(options, printer)
    except (CertsError, LocalError, StartFailed, OSError) as error:
        sys.stderr.write(f"kvstore local: {error}\n")
        return 1
    kept = "nothing is kept" if options.ephemeral else f"data and logs are in {options.data_dir}"
    printer.write(f"\nStopped; {kept}. The same command starts the cluster again.\n")
    return 0
