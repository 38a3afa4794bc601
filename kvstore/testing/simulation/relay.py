"""Carries a program's calls through the proxy to a simulated member, and the responses back.

    channel.Call --Link--> calls.Call --_MemberSide--> world.rpc.Exchange

Real clusters use the same proxy logic, so both have the same faults and the same records.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol
from urllib.parse import quote, unquote

from kvstore.api.errors import Code, Status
from kvstore.cluster.proxies.rpcs.call import Call, Connection
from kvstore.cluster.proxies.rpcs.control import Control
from kvstore.cluster.proxies.rpcs.record import Record
from kvstore.cluster.proxies.rpcs.streams import End, Head, Part, Reset, Stream
from kvstore.testing.simulation.event_loop import ProgramLoop
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.rpc import DELAY_S, LOST, OK, REFUSED, Exchange

RETRY_S: Final = 0.1
"""Interval between connection attempts of a call with ``wait_for_ready``."""
_MAX_TIMEOUT_S: Final = 1e4
_PREFIX_BYTES: Final = 5
_GRPC: Final = (b"content-type", b"application/grpc")
_TIMEOUT: Final = b"grpc-timeout"
_OK_HEAD: Final = Head([(b":status", b"200"), _GRPC])
_OK_END: Final = End([(b"grpc-status", b"0")])
_SOCKET_CLOSED: Final = Status(Code.UNAVAILABLE, "Stream removed (Socket closed)")
_NOT_CONNECTED: Final = Status(
    Code.UNAVAILABLE,
    "failed to connect to all addresses; last error: UNKNOWN: Failed to connect to remote host:"
    " Connection refused",
)


class Proxy(Control):
    """The proxy of a simulation. It has an event loop of its own, which no fault touches."""

    def __init__(self, loop: ProgramLoop) -> None:
        super().__init__()
        self.loop = loop

    def _call[T](self, function: Callable[[], T]) -> T:
        return self.loop.enter(function)

    def _call_if_open(self, undo: Callable[[], None]) -> None:
        self.loop.enter(undo)

    def refuse(self, connection: Connection, method: str) -> None:
        assert self._shared.recorder is not None
        record = Record(self._shared.recorder, connection.caller, connection.member, method)
        record.finish(Status(Code.UNAVAILABLE, "connection refused"))

    def start(
        self, link: Link, head: Head, client_side: Stream, member_side: Stream
    ) -> asyncio.Task[None]:
        return self.loop.create_task(
            Call(self._shared, link.connection, head, client_side, member_side).run()
        )


class Transmit(Protocol):
    """Carries a process's traffic in both directions."""

    def __call__(self, deliver: Callable[[], None]) -> None:
        """Call `deliver` now, or in order once the process is no longer cut off."""


class Link:
    """A connection from one incarnation of a process to one member."""

    def __init__(
        self,
        proxy: Proxy,
        loop: ProgramLoop,
        node: Node,
        transmit: Transmit,
        calls: dict[Sender, Link],
    ) -> None:
        """Args: calls: the process's open calls, shared by all its links."""
        self.proxy = proxy
        self.loop = loop
        self.node = node
        self.transmit = transmit
        self.calls = calls
        self.connection = Connection(loop.name, node.name, self.reset)

    def accepts(self) -> bool:
        """Return whether the member's port is open."""
        return self.node.serves

    def open(
        self,
        path: str,
        metadata: Iterable[tuple[str, str]],
        timeout_s: float | None,
        wait: bool,
        on_response: Callable[[bytes], None],
        on_end: Callable[[Status], None],
    ) -> Sender:
        """Begin a call. `wait` is gRPC's wait_for_ready: retry while the port is closed."""
        member_side = _MemberSide(self, path, min(timeout_s or 0.0, _MAX_TIMEOUT_S))
        fields = [(key.encode(), value.encode()) for key, value in tuple(metadata)]
        if timeout_s:
            fields.append((_TIMEOUT, b"%dm" % (1000 * min(timeout_s, _MAX_TIMEOUT_S))))
        head = Head([(b":method", b"POST"), (b":path", path.encode()), _GRPC, *fields])
        return Sender(self, head, member_side, wait, on_response, on_end)

    def reset(self) -> None:
        for call in [call for call, link in self.calls.items() if link is self]:
            call.to_client(partial(call.on_end, _SOCKET_CLOSED))
            call.abandon()


class Sender(Stream):
    """The client's side of one call: the client writes to it, and the proxy reads from it."""

    def __init__(
        self,
        link: Link,
        head: Head,
        member_side: _MemberSide,
        wait: bool,
        on_response: Callable[[bytes], None],
        on_end: Callable[[Status], None],
    ) -> None:
        super().__init__()
        self._link = link
        self._head = head
        self._member_side = member_side
        self._wait = wait
        self._on_response = on_response
        self.on_end = on_end
        self._task: asyncio.Task[None] | None = None
        self._abandoned = self._complete = False
        link.calls[self] = link
        self._to_proxy(self._connect)

    def _to_proxy(self, work: Callable[[], None]) -> None:
        if not self._link.loop.dead:  # a killed process reaches nobody
            self._link.transmit(partial(self._link.proxy.loop.deliver, work))

    def to_client(self, work: Callable[[], None]) -> None:
        self._link.transmit(partial(self._link.loop.deliver, work))

    def _connect(self) -> None:
        link = self._link
        proxy = self._link.proxy
        if self._abandoned:
            return
        if link.accepts():
            self._task = proxy.start(link, self._head, self, self._member_side)
        elif self._wait:
            proxy.loop.call_later(RETRY_S, self._connect)
        else:
            proxy.refuse(link.connection, self._member_side.path.rpartition("/")[2])
            proxy.loop.call_later(DELAY_S, self.to_client, partial(self.on_end, _NOT_CONNECTED))

    # The client.

    def write(self, message: bytes, *, last: bool) -> None:

        def arrive() -> None:
            self.deliver(_framed(message))
            if last:
                self.deliver(End())

        self._to_proxy(arrive)

    def finish(self) -> None:
        """Half-close the stream: no more requests will follow."""
        self._to_proxy(partial(self.deliver, End()))

    def cancel(self) -> None:
        if self._complete:  # nothing is left for the proxy to do
            self._link.calls.pop(self, None)
        else:
            self._to_proxy(self.abandon)

    # The proxy.

    def abandon(self) -> None:
        """Forget the call, and reset its stream at the member."""
        self._abandoned = True
        self._link.calls.pop(self, None)
        if self._task is not None:
            # Two iterations later, so that a request that was sent before still gets through.
            loop = self._link.proxy.loop
            loop.call_soon(loop.call_soon, self._cancel, self._task)
            self._task = None

    def _cancel(self, task: asyncio.Task[None]) -> None:
        task.cancel()
        self._member_side.cancel()

    def _consumed(self, part: Part) -> None:
        pass

    async def send(self, part: Part) -> None:
        if isinstance(part, bytes):
            self.to_client(partial(self._on_response, part[_PREFIX_BYTES:]))
        elif isinstance(part, Reset):
            self.to_client(partial(self.on_end, _SOCKET_CLOSED))
        elif isinstance(part, End) or part.last:
            fields = Head(part.trailers) if isinstance(part, End) else part
            self.to_client(partial(self.on_end, OK if part is _OK_END else _status(fields)))
            self._complete = True
            self._member_side.cancel()


class _MemberSide(Stream):
    """The member's side of one call, as a stream for the proxy."""

    def __init__(self, link: Link, path: str, timeout_s: float) -> None:
        super().__init__()
        self._link = link
        self.path = path
        self._timeout_s = timeout_s
        self._exchange: Exchange | None = None
        self._has_sent_head = False

    def _consumed(self, part: Part) -> None:
        pass

    async def send(self, part: Part) -> None:
        if self.request is None:
            return
        if self._exchange is None:
            link = self._link
            fields = [each for each in self.request.fields[3:] if each[0] != _TIMEOUT]
            self._exchange = Exchange(
                link.loop.world,
                link.node,
                self.path,
                link.loop.name,
                metadata={key.decode(): value.decode() for key, value in fields},
                timeout_s=self._timeout_s,
                on_message=partial(self._in_proxy, self._on_message),
                on_end=partial(self._in_proxy, self._on_end),
            )
        if isinstance(part, bytes):
            self._exchange.send(part[_PREFIX_BYTES:])
        else:
            self._exchange.finish()

    def _in_proxy[T](self, take: Callable[[T], None], what: T) -> None:
        self._link.proxy.loop.deliver(partial(take, what))

    def _on_message(self, message: bytes) -> None:
        if not self._has_sent_head:
            self._has_sent_head = True
            self.deliver(_OK_HEAD)
        self.deliver(_framed(message))

    def _on_end(self, status: Status) -> None:
        if status is OK and self._has_sent_head:
            return self.deliver(_OK_END)
        fields = [
            (b"grpc-status", b"%d" % status.code),
            (b"grpc-message", quote(status.message).encode()),
        ]
        if status.code is Code.UNAVAILABLE and status.message in (LOST, REFUSED):
            return self.deliver(Reset())
        return self.deliver(
            End(fields) if self._has_sent_head else Head([*_OK_HEAD.fields, *fields], True)
        )

    def cancel(self) -> None:
        if self._exchange is not None:
            self._exchange.cancel()
            self.request = self._exchange = None  # break the reference cycle


def _status(trailers: Head) -> Status:
    return Status(Code(int(trailers.get(b"grpc-status"))), unquote(trailers.get(b"grpc-message")))


def _framed(message: bytes) -> bytes:
    return len(message).to_bytes(_PREFIX_BYTES) + message
