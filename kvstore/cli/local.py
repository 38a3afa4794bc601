"""``kvstore local``: runs a cluster of real server processes on this machine until Ctrl-C.

This module has the options, and decides on the members, their ports and their data directory.
`kvstore.cli.local_cluster` runs them.

Up to three members with the default base port use the client ports of etcd's own example: 2379,
22379 and 32379. All other clusters use base, base + 10, base + 20 and so on. (The example continues
with 42379, but Linux takes ports from there for outgoing connections, so a start would fail now and
then.) A member's peer port is its client port plus 1.
"""

from __future__ import annotations

import argparse
import asyncio
import errno
import json
import os
import shutil
import socket
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvstore.cli.certs import DEFAULT_HOSTS, MAX_YEARS, CertsError, Folder, make_certificates
from kvstore.cli.local_cluster import LocalCluster, StartFailed
from kvstore.cli.local_members import USER, LocalMember, Printer, scheme

DEFAULT_SIZE: Final = 3
MAX_SIZE: Final = 9
"""More voters would not make a cluster safer in practice, only the machine slower."""
DEFAULT_BASE_PORT: Final = 2379
EXAMPLE_PORT_STEP: Final = 10_000
EXAMPLE_MAX_SIZE: Final = 3
PORT_STEP: Final = 10
MAX_PORT: Final = 65_535
DEFAULT_DATA_DIR: Final = Path(".kvstore", "local")
DEFAULT_TLS_DIR: Final = Path(".kvstore", "tls")
"""The default with ``--tls``: a cluster cannot change from one to the other."""
SHAPE_FILE: Final = "local.json"
"""File in the data directory that records the options it was made with."""
CERTS_DIR: Final = "certs"
"""Where in the data directory the certificates of ``--tls`` are."""
HOST: Final = "127.0.0.1"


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


def plan_members(
    size: int, base_port: int, data_dir: Path, certificates: Folder | None = None
) -> list[LocalMember]:
    """Return the members ``infra1`` ... with their ports and directories, without starting them."""
    ports = client_ports(size, base_port)
    names = [f"infra{i}" for i in range(1, size + 1)]
    cluster = ",".join(
        f"{name}={scheme(certificates)}://{HOST}:{port + 1}"
        for name, port in zip(names, ports, strict=True)
    )
    return [
        LocalMember(
            name=name,
            client_port=port,
            peer_port=port + 1,
            data_dir=data_dir / f"{name}.etcd",
            log_path=data_dir / f"{name}.log",
            initial_cluster=cluster,
            certificates=certificates,
        )
        for name, port in zip(names, ports, strict=True)
    ]


def check_ports(members: Sequence[LocalMember]) -> None:
    """Raise `LocalError` naming every port that is not available, and why."""
    problems = []
    for member in members:
        for port, use in ((member.client_port, "client"), (member.peer_port, "peer")):
            try:
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((HOST, port))
                    probe.listen()
            except OSError as error:
                reason = _holder(port) if error.errno == errno.EADDRINUSE else error.strerror
                problems.append(f"port {port} ({use} port of {member.name}): {reason}")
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


def _arguments(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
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
    parser.add_argument(
        "--logs", action="store_true", help="show the members' logs here instead of in files"
    )
    options = parser.parse_args(arguments)
    options.data_dir = options.data_dir or (DEFAULT_TLS_DIR if options.tls else DEFAULT_DATA_DIR)
    if not 1 <= options.size <= MAX_SIZE:
        parser.error(f"--size must be 1 to {MAX_SIZE} (set to {options.size})")
    if not 1 <= options.base_port <= MAX_PORT - 1:
        parser.error(f"--base-port must be 1 to {MAX_PORT - 1} (set to {options.base_port})")
    return options


def main(arguments: Sequence[str]) -> int:
    """Run ``kvstore local`` with ``arguments``; return the exit code."""
    options = _arguments(arguments)
    data_dir = Path(tempfile.mkdtemp(prefix="kvstore-")) if options.ephemeral else options.data_dir
    try:
        certificates = Folder(data_dir / CERTS_DIR) if options.tls else None
        members = plan_members(options.size, options.base_port, data_dir, certificates)
        check_ports(members)
        claim_data_dir(data_dir, options.size, options.base_port, tls=options.tls)
        if certificates is not None:
            now = datetime.now(UTC)
            make_certificates(certificates, DEFAULT_HOSTS, [USER], now, years=MAX_YEARS)
        printer = Printer(sys.stdout, max(len(member.name) for member in members), os.environ)
        logs = printer if options.logs else None
        asyncio.run(LocalCluster(members, data_dir, printer, logs).run())
    except (CertsError, LocalError, StartFailed) as error:
        sys.stderr.write(f"kvstore local: {error}\n")
        return 1
    finally:
        if options.ephemeral:
            shutil.rmtree(data_dir, ignore_errors=True)
    kept = "nothing is kept" if options.ephemeral else f"data and logs are in {data_dir}"
    printer.write(f"\nStopped; {kept}. The same command starts the cluster again.\n")
    return 0
