"""Relays an HTTP/1.1 connection request by request. Websockets pass as plain bytes."""

import asyncio
import contextlib
import http.client
from typing import Final

import h11

from kvstore.cluster.proxies.rpcs.streams import (
    READ_BYTES,
    End,
    Head,
    Part,
    Reset,
    Socket,
    StartCall,
    Stream,
    with_origin,
)

_HEADER_BYTES: Final = 1024 * 1024
_NOT_FORWARDED: Final = (b"expect", b"upgrade", b"http2-settings")


class _Side(Stream):
    """The connection to the client or to the member. It carries one exchange at a time."""

    def __init__(self, socket: Socket, role: type[h11.CLIENT] | type[h11.SERVER]) -> None:
        super().__init__()
        self.reader, self.writer = socket
        self.http = h11.Connection(role, _HEADER_BYTES)
        self.received_all = False
        self.reusable = True
        self.other = self
        self._may_read = asyncio.Event()

    async def read(self) -> None:
        """Deliver what arrives, until the connection ends."""
        with contextlib.suppress(OSError, h11.ProtocolError):
            while not isinstance(event := self.http.next_event(), h11.ConnectionClosed):
                if event is h11.NEED_DATA and not self._inbox:
                    self.http.receive_data(await self.reader.read(READ_BYTES))
                elif event is h11.NEED_DATA or event is h11.PAUSED:
                    self._may_read.clear()
                    await self._may_read.wait()
                else:
                    self._on_event(event)
        self.deliver(Reset())

    def _on_event(self, event: object) -> None:
        if isinstance(event, h11.Request):
            if self.http.they_are_waiting_for_100_continue:
                self._write(h11.InformationalResponse(status_code=100, headers=[]))
            fields = [(b":method", event.method), (b":path", event.target)]
            self.deliver(Head([*fields, *event.headers.raw_items()]))
        elif isinstance(event, h11.Response):
            self.deliver(
                Head([(b":status", b"%d" % event.status_code), *event.headers.raw_items()])
            )
        elif isinstance(event, h11.Data):
            self.deliver(bytes(event.data))
        elif isinstance(event, h11.EndOfMessage):
            self.deliver(End(event.headers.raw_items()))

    def _consumed(self, part: Part) -> None:
        self.received_all = isinstance(part, End | Reset)
        self._may_read.set()

    async def send(self, part: Part) -> None:
        if self.request is not None:
            self._write(self._request(self.request))
            self.request = None
        if isinstance(part, Head):
            status = int(part.get(b":status"))
            fields = _regular_headers(part)
            if not self.other.reusable:
                fields.append((b"connection", b"close"))
            reason = http.client.responses.get(status, "")
            self._write(h11.Response(status_code=status, headers=fields, reason=reason))
        elif isinstance(part, bytes):
            self._write(h11.Data(data=part))
        elif isinstance(part, End):
            self._write(h11.EndOfMessage())
        await self.writer.drain()

    def _request(self, head: Head) -> h11.Request:
        fields = [
            field for field in _regular_headers(head) if field[0].lower() not in _NOT_FORWARDED
        ]
        if not head.get(b"host"):  # optional in HTTP/1.0, but required in HTTP/1.1
            fields.append((b"host", b"127.0.0.1"))
        return h11.Request(method=head.get(b":method"), target=head.get(b":path"), headers=fields)

    def _write(self, event: h11.Event) -> None:
        try:
            self.writer.write(self.http.send(event) or b"")
        except h11.ProtocolError as error:
            raise ConnectionAbortedError(str(error)) from None

    def cancel(self) -> None:
        self.request = None
        if self.http.our_state is not h11.IDLE and not self.received_all:
            self.reusable = False

    def next_exchange(self) -> bool:
        """Prepare for another exchange; return whether the connection allows one."""
        if set(self.http.states.values()) == {h11.DONE}:
            self.http.start_next_cycle()
            self._may_read.set()
        self.received_all = False
        return set(self.http.states.values()) == {h11.IDLE}


async def relay(client: Socket, member: Socket, start: StartCall, first: bytes) -> None:
    """Relay until one side closes. `first` has been read from the client."""
    downstream = _Side(client, h11.SERVER)
    upstream = _Side(member, h11.CLIENT)
    downstream.other = upstream
    downstream.http.receive_data(first)
    readers = [asyncio.create_task(downstream.read()), asyncio.create_task(upstream.read())]
    step: asyncio.Task[Part | None] = asyncio.create_task(downstream.receive())
    try:
        while True:
            await asyncio.wait([step, *readers], return_when=asyncio.FIRST_COMPLETED)
            if not step.done() or not isinstance(head := step.result(), Head):
                return None
            if head.get(b"upgrade").lower() == b"websocket":
                await _stop(readers)
                return await _tunnel(downstream, upstream, with_origin(head, client[1]))
            step = asyncio.create_task(_exchange(downstream, upstream, head, start))
            # Continue if the member closes, since its response may not be forwarded yet.
            await asyncio.wait([step, readers[0]], return_when=asyncio.FIRST_COMPLETED)
            if not (step.done() and downstream.next_exchange() and upstream.next_exchange()):
                return None
            step = asyncio.create_task(downstream.receive())
    finally:
        await _stop([step, *readers])


async def _exchange(downstream: _Side, upstream: _Side, head: Head, start: StartCall) -> None:
    await start(head, downstream, upstream)
    # Closing with unread bytes would reset the connection, and the client might miss the response.
    while downstream.http.our_state in (h11.DONE, h11.MUST_CLOSE) and not downstream.received_all:
        await downstream.receive()


async def _tunnel(downstream: _Side, upstream: _Side, head: Head) -> None:
    request = h11.Request(
        method=head.get(b":method"), target=head.get(b":path"), headers=_regular_headers(head)
    )
    upstream.writer.write((upstream.http.send(request) or b"") + downstream.http.trailing_data[0])

    async def forward(source: _Side, target: _Side) -> None:
        with contextlib.suppress(OSError):
            while data := await source.reader.read(READ_BYTES):
                target.writer.write(data)
                await target.writer.drain()

    directions = [
        asyncio.create_task(forward(downstream, upstream)),
        asyncio.create_task(forward(upstream, downstream)),
    ]
    try:
        await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await _stop(directions)


async def _stop(tasks: list[asyncio.Task[Part | None]] | list[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


def _regular_headers(head: Head) -> list[tuple[bytes, bytes]]:
    return [field for field in head.fields if not field[0].startswith(b":")]
