"""The proxy for etcd's calls in real clusters: its listening ports and its connections."""

import asyncio
import contextlib
import socket
from collections import defaultdict
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from kvstore.api.metadata import OBSERVER
from kvstore.cluster.credentials.security import Certificates
from kvstore.cluster.proxies.links.listener import Listener
from kvstore.cluster.proxies.links.loop_thread import LoopThread
from kvstore.cluster.proxies.links.owners import Address
from kvstore.cluster.proxies.rpcs import connections
from kvstore.cluster.proxies.rpcs.call import Call, Connection, Shared
from kvstore.cluster.proxies.rpcs.connections import Accepted, Connections
from kvstore.cluster.proxies.rpcs.control import Control
from kvstore.cluster.proxies.rpcs.gate import Gate
from kvstore.cluster.proxies.rpcs.own_user import OwnUser
from kvstore.cluster.proxies.rpcs.streams import Head, Stream, with_origin
from kvstore.cluster.proxies.rpcs.tls import Contexts
from kvstore.system.limits import OPEN_MAX, raise_open_files

PROGRAM: Final = "program"
"""The caller name under which calls to the advertised ports are recorded."""


@dataclass(frozen=True, slots=True)
class _Member:
    name: str
    address: Address
    accepts: Callable[[], bool]


class CallProxy(Control):
    """One port for each member. All public methods may be called from any other thread.

    Attributes:
        identify: if set, returns the caller that has dialed an advertised port, or "". It gets the
            two ends of the connection, and may block.
    """

    def __init__(self, certificates: Certificates | None, own_user: OwnUser | None = None) -> None:
        """The clients of `own_user` need no certificate, even though the members demand one."""
        raise_open_files(OPEN_MAX)  # each connection takes two descriptors
        self._tls = Contexts(certificates, optional=bool(own_user)) if certificates else None
        self.own_user = own_user
        self.identify: Callable[[Address, Address], str] | None = None
        super().__init__()
        self._members: list[_Member] = []
        self._ports: list[int] = []
        """The proxy ports that the members advertise."""
        self._listeners: list[Listener] = []
        self._connections = Connections(self._refresh)  # so a redial to a dead member is refused
        self._gates: defaultdict[str, Gate] = defaultdict(Gate)
        self._spared: dict[str, Shared] = {}
        self._unaffected = Shared()
        """The state for the calls of observers, to which no fault is ever added."""
        self.thread = LoopThread("calls")

    def listen(self, port: int, name: str, address: Address, accepts: Callable[[], bool]) -> int:
        """Open a port (0: any) for the member at `address`; return it.

        Args:
            accepts: tells whether the member listens. Otherwise the proxy refuses connections.
        """
        self._members.append(_Member(name, address, accepts))
        self._ports.append(
            self.thread.call(partial(self._listen, port, self._members[-1], PROGRAM))
        )
        return self._ports[-1]

    def listen_also_on(self, host: str) -> None:
        """Open the members' ports on another address of this machine too."""
        for port, member in zip(self._ports, self._members, strict=True):
            self.thread.call(partial(self._listen, port, member, PROGRAM, host))

    def endpoints(self, caller: str) -> list[str]:
        """Open a private port to each member for `caller`, and return the endpoints."""
        ports = [self.thread.call(partial(self._listen, 0, m, caller)) for m in self._members]
        self._shared.own_endpoints[caller] = {
            b"127.0.0.1:%d" % listed: b"127.0.0.1:%d" % own
            for listed, own in zip(self._ports, ports, strict=True)
            if len(str(listed)) == len(str(own))
        }
        return [f"127.0.0.1:{port}" for port in ports]

    def spare(self, caller: str) -> None:
        """Exempt a caller from faults on calls and from breakpoints. Call it after `follow`."""
        shared = self._shared
        self._spared[caller] = Shared(recorder=shared.recorder, own_endpoints=shared.own_endpoints)

    def disconnect(self, caller: str) -> Callable[[], None]:
        """Hold back a caller's traffic in both directions; return a function that resumes it."""
        return partial(self._call_if_open, self._call(lambda: self._gates[caller].close()))

    def refresh(self) -> None:
        """Check immediately which members are listening, without waiting for the next poll."""
        self.thread.call(self._refresh)

    def reset(self) -> None:
        """Break all connections, and drop what faults hold back."""
        self.thread.call(self._connections.reset)

    def close(self) -> None:
        for listener in self._listeners:
            self.thread.call(listener.close)
        self.reset()
        self.thread.close()

    def _call[T](self, function: Callable[[], T]) -> T:
        return self.thread.call(function)

    def _call_if_open(self, undo: Callable[[], None]) -> None:
        if not self.thread.loop.is_closed():
            self.thread.call(undo)

    # Connections.

    def _listen(self, port: int, member: _Member, caller: str, host: str = "127.0.0.1") -> int:
        def accepted(sock: socket.socket) -> None:
            self.thread.spawn(self._serve(sock, member, caller))

        self._listeners.append(Listener((host, port), member.accepts, accepted))
        return self._listeners[-1].address[1]

    def _refresh(self) -> None:
        for listener in self._listeners:
            listener.refresh()

    async def _serve(self, sock: socket.socket, member: _Member, caller: str) -> None:
        with contextlib.suppress(OSError):
            context = self._tls.for_accepting(member.name) if self._tls is not None else None
            may_be_plain = self.own_user is not None and self.own_user.scheme == "http"
            if may_be_plain and not await connections.begins_with_tls(sock):
                context = None
            await self._connections.serve(sock, context, partial(self._relay, member, caller))

    async def _relay(self, member: _Member, caller: str, client: Accepted) -> None:
        reader, writer = client
        source = writer.get_extra_info("peername")
        target = writer.get_extra_info("sockname")
        if caller == PROGRAM and self.identify and source:
            caller = await asyncio.to_thread(self.identify, source, target) or caller
        connection = Connection(caller, member.name, partial(connections.reset, writer))

        def start(head: Head, downstream: Stream, upstream: Stream) -> Coroutine[Any, Any, None]:
            is_observer = head.get(b"user-agent").startswith(OBSERVER.encode())
            shared = self._unaffected if is_observer else self._spared.get(caller, self._shared)
            return Call(shared, connection, with_origin(head, writer), downstream, upstream).run()

        session = writer.get_extra_info("ssl_object")
        context = self._tls.for_dialing(session) if self._tls and session else None
        has_certificate = bool(session and session.getpeercert())
        first = await reader.readexactly(connections.FIRST_BYTES)
        if self._tls and self.own_user and not has_certificate:
            if source is None or not await self.own_user.has_dialed(source, target):
                return
            context = self._tls.for_dialing_unnamed(http2=connections.is_http2(first))
        gate = self._gates[caller]
        await gate.wait_open()
        upstream = gate.around(await asyncio.open_connection(*member.address, ssl=context))
        await connections.relay(reader, first, gate.around(client), upstream, start)
