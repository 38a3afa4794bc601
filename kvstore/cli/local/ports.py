"""Chooses, reserves and checks the members' ports."""

import contextlib
import errno
import random
import socket
from argparse import ArgumentTypeError
from collections.abc import Sequence
from ipaddress import IPv4Address
from typing import Final

from kvstore.cli.local.errors import LocalError
from kvstore.cluster.base_port import DEFAULT_BASE_PORT, EXAMPLE_MAX_SIZE, PORT_STEP, client_ports
from kvstore.system.ports import has_listener, require_free

HOST: Final = "127.0.0.1"
_DRAWN_PORTS: Final = range(20_005, 29_900, PORT_STEP)
"""The base ports of ``--base-port 0``. They lie below those of outgoing connections and Kubernetes'
node ports, and above those that test fixtures take first."""
_RESERVATION_OFFSET: Final = 2
"""No member uses the port that is this far above its client port."""
_MAX_DRAWS: Final = 200


def member_name(number: int) -> str:
    """Return the name of a member, as in etcd's own example."""
    return f"infra{number + 1}"


def base_port_of(number: int, client_port: int) -> int:
    """Return the base port with which a member has a client port. It inverts `client_ports`."""
    example = client_ports(EXAMPLE_MAX_SIZE, DEFAULT_BASE_PORT)
    is_example = number < len(example) and client_port == example[number]
    return DEFAULT_BASE_PORT if is_example else client_port - PORT_STEP * number


def reserve_free_ports(size: int, client_address: str, stack: contextlib.ExitStack) -> int:
    """Return a base port whose ports are free, and keep other runs off them until `stack` closes.

    A member's own ports are open only while it runs, so a third port stands for them. The choice is
    random because a data directory keeps its ports: clusters that were made one after the other
    should be able to run side by side.
    """
    for base_port in random.sample(_DRAWN_PORTS, _MAX_DRAWS):
        ports = client_ports(size, base_port)
        with contextlib.ExitStack() as reservations, contextlib.suppress(LocalError, OSError):
            for port in ports:
                reservations.enter_context(socket.socket()).bind((HOST, port + _RESERVATION_OFFSET))
            check_ports(ports, client_address=client_address)
            stack.enter_context(reservations.pop_all())
            return base_port
    raise LocalError(f"--base-port 0: no ports are free from {_DRAWN_PORTS[0]} on")


def parse_client_address(text: str) -> str:
    """Check the value of ``--client-address``. Raises ArgumentTypeError."""
    with contextlib.suppress(ValueError, OSError):
        address = IPv4Address(text)
        if not (address.is_unspecified or address.is_multicast or address.is_reserved):
            require_free(text, 0)
            return text
    raise ArgumentTypeError(
        f"{text!r} is not an IPv4 address of this machine. The members advertise it, so name the"
        " one that clients dial, such as 172.17.0.1 for Docker's bridge on Linux"
    )


def check_ports(
    ports: Sequence[int], *, has_data: bool = False, client_address: str = HOST
) -> None:
    """Raise `LocalError` naming each client port, or its peer port, that is not available."""
    problems = []
    for number, client_port in enumerate(ports):
        needed = [(HOST, client_port, "client"), (HOST, client_port + 1, "peer")]
        if client_address != HOST:
            needed.append((client_address, client_port, f"on {client_address}, client"))
        for host, port, use in needed:
            try:
                require_free(host, port)
            except OSError as error:
                in_use = error.errno == errno.EADDRINUSE
                reason = _why_in_use(host, port) if in_use else error.strerror
                problems.append(f"port {port} ({use} port of {member_name(number)}): {reason}")
    if problems:
        advice = "Stop it, try again, or choose another --base-port. With 0, it takes free ports."
        if has_data:
            advice = (
                "Stop it and try again: your data needs these ports.\n"
                "For a new, empty cluster, choose another --base-port and another --data-dir."
            )
        advice += "\nWith make, pass options as in: make cluster ARGS='--base-port 4000 ...'"
        raise LocalError(
            "\n  ".join(["cannot listen", *problems]) + f"\nIs a cluster running already? {advice}"
        )


def _why_in_use(host: str, port: int) -> str:
    if has_listener(host, port):
        return "another program listens there"
    return "an outgoing connection is using it for the moment"
