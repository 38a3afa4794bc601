"""Simulated client calls that skip HTTP/2, and pass messages straight to the server's router.

A call keeps HTTP/2's behaviour: messages are delayed and ordered, flow control stops a server whose
client does not read, and the connection ends when the member dies. The real router runs, so
deadlines, half-closes, cancellations and statuses are the server's own.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from kvstore.api.errors import Code, Status
from kvstore.server.client_port.calls import Plan
from kvstore.server.client_port.messages import unframed
from kvstore.server.http2.sending import INITIAL_WINDOW, Producer
from kvstore.server.scheduling.scheduler import Work
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.machine import Machine, OpenCall

DELAY_S = 0.001
"""Mean latency between a client and a member."""
WINDOW = 4
"""The flow-control window: how many responses may be in flight or unread."""
SPLIT_PROBABILITY = 0.1
"""Probability that the next part of a request gets its own packet. Otherwise the server would never
have to wait for a body after the headers."""
LOST = "connection lost"
REFUSED = "refused"
"""The status message for a closed port. No server saw the call, so gRPC retries it elsewhere."""


OK = Status(Code.OK, "")

ResponseBatch = tuple[Sequence[bytes], Status | None, int]
"""Response messages, the final status (None if more follow), and the size in bytes."""


@dataclass(frozen=True, slots=True)
class MemberEnd:
    """A streaming call, as the router sees it (`Pipe`)."""

    receive: Callable[[], Awaitable[bytes | None]]
    ready: Callable[[int], list[bytes]]
    send: Callable[[Sequence[bytes]], Awaitable[None]]
    abort: Callable[[], None]
    peer: str = "client:0"

    def push(self, pieces: Sequence[bytes]) -> Awaitable[None]:
        """Send responses that already have gRPC's length prefixes."""
        return self.send(unframed(b"".join(pieces)))

    def produce(self, producer: Producer) -> Awaitable[None]:
        pieces = []
        while not producer.is_done:
            pieces.append(producer.read(producer.size))
        return self.push(() if producer.error else pieces)

    def window(self) -> int:
        return INITIAL_WINDOW


class ResponseReader:
    """The client's end of a call: delivers each response message, then the status once.

    It reads responses as soon as they arrive, unless `read_slowly` was called.
    """

    def __init__(self, on_message: Callable[[bytes], None], on_end: Callable[[Status], None]):
        self.ended = False
        self._on_message = on_message
        self._on_end = on_end
        self._on_arrival: Callable[[], None] | None = None
        """Set by `read_slowly`. If None, responses are read as soon as they arrive."""
        self._unread: deque[ResponseBatch] = deque()

    def read_slowly(self, on_arrival: Callable[[], None] = lambda: None) -> None:
        """Buffer responses until `read_next`, and call `on_arrival` for each packet."""
        self._on_arrival = on_arrival

    def read_next(self) -> bool:
        """Read one batch of responses, and return whether there was one."""
        if not self._unread:
            return False
        self._read(self._unread.popleft())
        return True

    def arrived(self, packet: Sequence[ResponseBatch]) -> None:
        if self._on_arrival is None:
            for batch in packet:
                self._read(batch)
        else:
            self._unread.extend(packet)
            self._on_arrival()

    def _read(self, batch: ResponseBatch) -> None:
        messages, status, size = batch
        self._on_consumed(size)
        for message in messages:
            if self.ended:
                return
            self._on_message(message)
        if status is not None:
            self.end(status)

    def _on_consumed(self, size: int) -> None:
        """Return flow-control credit to the member."""

    def end(self, status: Status) -> None:
        if not self.ended:
            self.ended = True
            self._on_end(status)


class Exchange(ResponseReader):
    """One call, from both sides. To the router it is the `Caller` of a unary call.

    The future ``work`` completes when the member has finished with the call.
    """

    def __init__(
        self,
        loop: Loop,
        node: Machine,
        path: str,
        client: str,
        *,
        metadata: Mapping[str, str] | None = None,
        timeout_s: float = 0.0,
        on_message: Callable[[bytes], None],
        on_end: Callable[[Status], None],
    ) -> None:
        super().__init__(on_message, on_end)
        self.peer = "client:0"
        self.streams: dict[int, Any] = {}
        """Part of the `Caller` interface: holds the call while the router handles it."""
        self.work: asyncio.Future[Any] | None = None
        self.unread_bytes = 0
        """Bytes of responses that are in flight or unread."""
        self._loop = loop
        self._node = node
        self._aio = node.aio
        self._label = f"{client}>{node.name} {path.rpartition('/')[2]}"
        self._response_label = f"{node.name}>{client}"
        self._metadata = {k.encode(): v.encode() for k, v in (metadata or {}).items()}
        self._timeout = b"%dm" % round(timeout_s * 1000) if timeout_s else b""
        self._path = path
        self._plan: Plan | None = None
        self._request_arrival = self._response_arrival = loop.now
        self._request: list[Callable[[], None]] = []
        self._request_at = -1.0
        self._unhandled: list[Callable[[], None]] = []
        """Parts of the request that have reached the member and wait for a time slice."""
        self._response: list[ResponseBatch] = []
        self._response_at = -1.0
        self._requests: deque[bytes | None] = deque()
        self._receiver: asyncio.Future[None] | None = None
        self._sender: asyncio.Future[None] | None = None
        self._in_flight = 0
        self._send_to_member(self._arrive)

    # The client.

    def send(self, message: bytes, *, last: bool = False) -> None:
        self._send_to_member(lambda: self._on_request(message))
        if last:
            self.finish()

    def finish(self) -> None:
        """Half-close the stream: no more requests will follow."""
        self._send_to_member(lambda: self._on_request(None))

    def cancel(self) -> None:
        """Reset the stream. No callback is called afterwards."""
        if not self.ended:
            self.ended = True
            self._send_to_member(self._reset)

    def _send_to_member(self, work: Callable[[], None]) -> None:
        """Run `work` at the member, in order. Sends at the same instant usually share a packet."""
        loop = self._loop
        if self._request_at == loop.now:
            if loop.random.random() >= SPLIT_PROBABILITY:
                self._request.append(work)
                return
            self._node.count("request in parts")
        packet = self._request = [work]
        self._request_at = loop.now
        delay = loop.random.expovariate(1 / DELAY_S)
        self._request_arrival = max(self._request_arrival, loop.now + delay)
        loop.after(self._request_arrival - loop.now, self._label, lambda: self._unpack(packet))

    def _unpack(self, packet: list[Callable[[], None]]) -> None:
        if self._request is packet:  # break the reference cycle
            self._request = []
            self._request_at = -1.0
        if self._aio.dead or not self._node.up:
            self._lost()
            return
        self._node.calls[self] = None
        self._aio.deliver(partial(self._receive_packet, packet))

    def _receive_packet(self, packet: list[Callable[[], None]]) -> None:
        """Handle a packet if the member has time, else defer it, as `client_port` does."""
        is_deferred = bool(self._unhandled)
        self._unhandled += packet
        if is_deferred:
            return
        scheduler = self._node.parts.scheduler
        if scheduler.has_time():
            self._handle()
        else:
            scheduler.submit(Work.REQUESTS, self._handle)

    def _handle(self) -> bool:
        parts, self._unhandled = self._unhandled, []
        for part in parts:
            part()
        return False

    def _lost(self) -> None:
        """Fail the call, because the member has died or its port is closed."""
        self.end(Status(Code.UNAVAILABLE, LOST if self.work else REFUSED))

    # The member.

    def _arrive(self) -> None:
        node = self._node
        if not node.serves:
            self._send_to_client(self._lost)
            return
        plan = node.parts.router.plan(self._path, self._metadata)
        streamed = isinstance(plan, Plan) and plan.method.kind != "unary"
        self.work = self._aio.create_task(self._run()) if streamed else self._aio.create_future()
        self.work.add_done_callback(lambda _: node.calls.pop(self, None))
        if isinstance(plan, Status):
            self.refuse(0, plan)
        else:
            self._plan = plan

    async def _run(self) -> None:
        assert self._plan is not None
        pipe = MemberEnd(self.receive, self.ready, self.respond, self.abort)
        status = await self._node.parts.router.run(self._plan, pipe, self._timeout)
        await self._wait_for_window()
        self._respond((), status)

    def died(self) -> None:
        """Fail the call after a delay, because the member's process has ended."""
        self._loop.after(DELAY_S, f"{self._response_label} reset", self._lost)

    def _on_request(self, message: bytes | None) -> None:
        plan = self._plan
        if plan is None:
            return
        if plan.method.kind == "unary":
            if message is not None:
                self._node.parts.router.call(plan, self, 0, self._timeout, message)
            return
        self._requests.append(message)
        if self._receiver is not None and not self._receiver.done():
            self._receiver.set_result(None)

    async def receive(self) -> bytes | None:
        """Return the next request of a streaming call to the router."""
        while not self._requests:
            self._receiver = self._aio.create_future()
            await self._receiver
        if self._requests[0] is None:
            return None
        return self._requests.popleft()

    def ready(self, most: int) -> list[bytes]:
        """Return up to `most` requests that have already arrived."""
        requests: list[bytes] = []
        while len(requests) < most and self._requests and self._requests[0] is not None:
            requests.append(self._requests.popleft() or b"")
        return requests

    def _reset(self) -> None:
        for call in list(self.streams.values()):
            call.leave()
        self.streams.clear()
        if self.work is not None:
            self.work.cancel()

    def send_response(self, number: int, message: bytes) -> None:
        """Send the response to a unary call. Part of the `Caller` interface."""
        self.streams.clear()
        self._respond((message,), OK)
        self._finish()

    def refuse(self, number: int, status: Status) -> None:
        """End the call with an error. Part of the `Caller` interface."""
        self.streams.clear()
        self._respond((), status)
        self._finish()

    def abort(self) -> None:
        """Break the call's connection. Part of the `Caller` interface."""
        self._reset()
        self._send_to_client(self._lost)

    def _finish(self) -> None:
        if self.work is not None and not self.work.done():
            self.work.set_result(None)

    async def respond(self, messages: Sequence[bytes]) -> None:
        """Send responses of a streaming call, waiting while the window is full."""
        await self._wait_for_window()
        self._respond(messages, None)

    async def _wait_for_window(self) -> None:
        while self._in_flight >= WINDOW:
            self._sender = self._aio.create_future()
            await self._sender

    def _respond(self, messages: Sequence[bytes], status: Status | None) -> None:
        self._in_flight += 1
        size = sum(map(len, messages))
        self.unread_bytes += size
        self._node.handle(size)
        batch = (messages, status, size)
        if self._response_at == self._loop.now:
            self._response.append(batch)
            return
        packet = self._response = [batch]
        self._response_at = self._loop.now
        self._send_to_client(lambda: self._arrived(packet))

    def _send_to_client(self, work: Callable[[], None]) -> None:
        """Run `work` at the client after a delay, in order."""
        loop = self._loop
        delay = loop.random.expovariate(1 / DELAY_S)
        self._response_arrival = max(self._response_arrival, loop.now + delay)
        loop.after(self._response_arrival - loop.now, self._response_label, work)

    def _arrived(self, packet: list[ResponseBatch]) -> None:
        if self._response is packet:
            self._response = []
            self._response_at = -1.0
        self.arrived(packet)

    def _on_consumed(self, size: int) -> None:
        self._in_flight -= 1
        self.unread_bytes -= size
        if self._sender is not None and not self._sender.done():
            self._aio.deliver(partial(_wake, self._sender))


class SimPort:
    """Stands in for the client listener at shutdown, so that the server can drain its calls."""

    def __init__(self, calls: Mapping[OpenCall, None]) -> None:
        self._calls = calls

    async def refuse(self) -> None:
        """Nothing to do: `Exchange` checks whether the member serves."""

    async def drained(self, timeout_s: float) -> bool:
        """Wait until all calls have ended. Return whether they did in time."""
        work = [call.work for call in self._calls if call.work is not None]
        if not work:
            return True
        _, running = await asyncio.wait(work, timeout=timeout_s)
        return not running

    async def stop(self) -> None:
        """Nothing to do: calls that are left end with the process."""


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
