"""Distinguishes the connections of the proxy's own user from other local users' connections."""

import asyncio
import os
import socket
from typing import Final

from kvstore.cluster.proxies.links.owners import Address
from kvstore.system import process_table, procfs

_ROOT: Final = 0
_READ_ATTEMPTS: Final = 5
"""How many times to read the kernel's socket table. One read can miss a line as sockets change."""


class OwnUser:
    """The user who runs this process, and needs no certificate.

    Attributes:
        scheme: the URL scheme for this user's clients. With "http", they need no TLS either.
        recognisable: whether the system tells who owns a client socket. If not, everybody counts
            as this user, because clients without a certificate have to work there too.
    """

    def __init__(self, scheme: str) -> None:
        self.scheme = scheme
        # Decided once: a later failure to read the table must not let everybody in.
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.recognisable = any(
                procfs.tcp_sockets(probe.getsockname()[1]) for _ in range(_READ_ATTEMPTS)
            )

    async def has_dialed(self, client: Address, port: Address) -> bool:
        """Return whether a connection comes from this user, root, or a process that we started."""
        return not self.recognisable or await asyncio.to_thread(_is_ours, client, port)


def _is_ours(client: Address, port: Address) -> bool:
    for _ in range(_READ_ATTEMPTS):
        for sock in procfs.tcp_sockets(client[1]):
            if (sock.local, sock.remote) == (client, port):
                return sock.user in (os.geteuid(), _ROOT) or any(
                    procfs.holds(pid, sock) for pid in process_table.descendants(os.getpid())
                )
    return False
