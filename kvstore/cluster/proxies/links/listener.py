"""The port of a proxy, which refuses connections while the member behind it does.

Peers and clients take a refusal as proof that a process has ended, and fail over at once. A proxy
that accepted and then closed would make them wait for a timeout instead.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Final

from kvstore.cluster.processes.launch import free_ports
from kvstore.cluster.proxies.links.owners import Address
from kvstore.system.tcp import bound_port_refuses

_FIRST_POLL_S: Final = 0.001
_POLL_S: Final = 0.02
"""Polls back off from the first interval to this one. They start fast because a process that is
ending may close its connections just before its port."""
_CONNECT_S: Final = 0.05


class Probe:
    """Finds out whether a process listens on an address."""

    def __init__(self, address: Address) -> None:
        self._address = address
        self.listening = False
        """The result of the latest probe."""

    def __call__(self) -> bool:
        # Servers count and log connections, so a running one is probed with bind(). A starting one
        # is probed with connect(), which cannot take its port away.
        with contextlib.suppress(OSError):  # out of descriptors, or timed out: keep the result
            self.listening = (self.listening and self._in_use()) or self._connects()
        return self.listening

    def _in_use(self) -> bool:
        try:
            _bind(self._address).close()
        except OSError:
            return True
        return False

    def _connects(self) -> bool:
        try:
            socket.create_connection(self._address, _CONNECT_S).close()
        except ConnectionError:
            return False
        return True


class Listener:
    """A port that listens only while `wanted` returns True. It belongs to the running event loop.

    Port 0 stands for any free port. Raises OSError if the port is in use.
    """

    def __init__(
        self,
        address: Address,
        wanted: Callable[[], bool],
        accepted: Callable[[socket.socket], None],
    ) -> None:
        self.address = (address[0], address[1] or free_ports(1)[0])
        self._wanted = wanted
        self._accepted = accepted
        self._loop = asyncio.get_running_loop()
        self._socket: socket.socket | None = None
        self._listening = self._closed = False
        self._reserve()
        self._timer: asyncio.TimerHandle | None = None
        self.refresh()

    def refresh(self, next_s: float = _FIRST_POLL_S) -> None:
        """Start or stop listening now. Call it before forwarding an EOF or reset."""
        if self._closed:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(next_s, self.refresh, min(2 * next_s, _POLL_S))
        with contextlib.suppress(OSError):  # the next poll tries again
            if self._wanted():
                self._listen()
            elif self._listening:
                self._release()
                self._reserve()

    def close(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
        self._release()

    def _reserve(self) -> None:
        self._socket = _bind(self.address)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        if not bound_port_refuses():
            self._release()

    def _listen(self) -> None:
        if not self._listening:
            self._socket = self._socket or _bind(self.address)
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self._socket.listen(socket.SOMAXCONN)
            self._loop.add_reader(self._socket, self._accept, self._socket)
            self._listening = True

    def _release(self) -> None:
        if self._socket is not None:
            self._loop.remove_reader(self._socket)
            with contextlib.suppress(OSError):  # a forked child may share the socket
                self._socket.shutdown(socket.SHUT_RDWR)
            self._socket.close()
        self._socket = None
        self._listening = False

    def _accept(self, listening: socket.socket) -> None:
        # Drain the backlog: one accept per event-loop iteration is too slow for a busy proxy.
        for _ in range(socket.SOMAXCONN):
            try:
                connection, _ = listening.accept()
            except BlockingIOError, ConnectionError:
                return
            except OSError:  # out of descriptors: pause until the next poll
                self._loop.remove_reader(listening)
                self._listening = False
                return
            self._accepted(connection)


def _bind(address: Address) -> socket.socket:
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(address)
    except OSError:
        sock.close()
        raise
    return sock
