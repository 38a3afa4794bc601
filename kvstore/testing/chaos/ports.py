"""The fixed client ports of ``--base-port``."""

import errno
import socket
from collections.abc import Sequence
from typing import Final

from kvstore.cluster.base_port import DEFAULT_BASE_PORT, client_ports
from kvstore.system.ports import require_free

HOST: Final = "127.0.0.1"


def chosen(size: int, base_port: int | None) -> Sequence[int]:
    """Return the ports that ``kvstore local`` would use. Raises ValueError if one is not free."""
    ports = client_ports(size, base_port) if base_port else []
    for port in ports:
        if (why := _listen_error(port)) == errno.EADDRINUSE:
            raise ValueError(
                f"--base-port: port {port} is in use, and the program would reach whatever listens"
                " there. Stop that, or choose another port for both"
            )
        if why:
            raise ValueError(f"--base-port: cannot listen on port {port}; choose one above 1023")
    return ports


def advice(ports: Sequence[int], size: int) -> str:
    """Return advice on how a program that has made no call can reach the cluster."""
    given = "ETCDCTL_ENDPOINTS, or {endpoints} in its arguments"
    if ports:
        return f"it must use {HOST}:{ports[0]}, {given}"
    in_use = [port for port in client_ports(size, DEFAULT_BASE_PORT) if _listen_error(port)]
    first = f"stop the server on port {in_use[0]}, which it may have used, and " if in_use else ""
    return (
        f"it must use {given}. If its address is fixed, {first}pass --base-port {DEFAULT_BASE_PORT}"
    )


def _listen_error(port: int) -> int:
    """Return the errno that keeps the proxy from being the only server on a port, or 0."""
    try:
        require_free(HOST, port)
    except OSError as error:
        return error.errno or errno.EADDRINUSE
    try:  # clients try IPv6 first for the name localhost
        socket.create_server(("::1", port), family=socket.AF_INET6).close()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:  # other errors mean no IPv6
            return errno.EADDRINUSE
    return 0
