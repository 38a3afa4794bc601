"""The Watch service: passes requests to the hub and the hub's responses to the client.

One write may concern thousands of streams. So streams have no writer task: those with queued
responses are collected and served in one batch. Only a client that does not read costs a task. It
blocks only its own stream: the queue fills, and the hub lets its watchers catch up from the store
again (WCH-47).
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from time import perf_counter
from typing import Final

from kvstore.api.errors import EtcdError, Status
from kvstore.pb.monitor_pb2 import REQUEST
from kvstore.pb.rpc_pb2 import WatchRequest
from kvstore.server.client_port.calls import OK, Call
from kvstore.server.client_port.requests import Requests
from kvstore.server.containment import contain, contained
from kvstore.server.scheduling.scheduler import Wakeup, Work
from kvstore.server.services.core import Core
from kvstore.server.services.watch_rights import StreamRights, refusal
from kvstore.server.watch.stream import WatchStream

COPIED_BYTES: Final = 1024
"""Bytes of responses that are copied for a stream even if its client does not take them at once."""

Send = Callable[[list[bytes]], Awaitable[None]]


class WatchService:
    """Serves many watches on one bidirectional stream (WCH-01)."""

    def __init__(self, core: Core) -> None:
        self.streams: dict[Call, WatchStream] = {}
        self._core = core
        self._pending: deque[StreamSender] = deque()
        self._sending = Wakeup(core.scheduler, Work.WATCHES, self._send)

    async def watch(self, call: Call, requests: Requests, send: Send) -> None:
        """Serve one call until it is cancelled. A client's half-close does not end it (WCH-46)."""
        sender = StreamSender(self, call, requests)
        stream = sender.stream = self._core.hub.stream(partial(contain, call, sender.on_queued))
        # Only gRPC has a content type. In JSON, APISIX takes an early position for a restart.
        stream.guards_resumption = call.metadata("content-type") is not None
        rights = StreamRights(self._core.callers, call, stream)
        try:
            self.streams[call] = stream
            async for request in requests:
                began = perf_counter()
                status = await self._serve(request, stream, rights)
                if call.plan.router.taps:
                    call.report(REQUEST, request.SerializeToString(), status, began)
                while stream.crowded:
                    # Responses to requests are queued without limit, so stop reading from a
                    # client that does not read them.
                    await sender.taken()
            await self._core.loop.create_future()
        finally:
            self.streams.pop(call, None)
            rights.close()
            sender.close()

    async def _serve(
        self, request: WatchRequest, stream: WatchStream, rights: StreamRights
    ) -> Status:
        """Serve a request. Return why it has failed, or OK."""
        member = self._core.member
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            await self._core.local_read()
            try:
                await rights.check(request)
            except EtcdError as error:
                stream.refuse(refusal(error), member.applied_term)
                return error.status
            term = member.applied_term
            now = self._core.loop.time()
            at_once = self._core.scheduler.has_time()
            return stream.create(request.create_request, term, now, at_once=at_once) or OK
        if kind == "cancel_request":
            stream.cancel(request.cancel_request.watch_id)
        elif kind == "progress_request":
            stream.progress(member.applied_term)
        return OK

    def schedule(self, sender: StreamSender) -> None:
        """Schedule the sending of a stream's queued responses.

        On an idle member, events are sent with the response to their write. On a busy one they wait
        for a time slice, and more of them fit into one response.
        """
        if not self._core.scheduler.is_idle():
            self._sending.later()
        elif not self._pending:
            self._core.soon(self._send_while_idle)
        self._pending.append(sender)

    def _send_while_idle(self) -> None:
        try:
            while self._pending and self._core.scheduler.is_idle():
                self._pending.popleft().send()
        finally:
            if self._pending:
                self._sending.later()

    def _send(self) -> bool:
        if self._pending:
            self._pending.popleft().send()
        return bool(self._pending)


class StreamSender:
    """Sends the queued responses of one watch stream to its client."""

    stream: WatchStream

    def __init__(self, service: WatchService, call: Call, requests: Requests) -> None:
        self._service = service
        self.abort = call.abort
        self._call = call
        self._requests = requests
        self._writable: asyncio.Future[None] | None = None
        """Set while the client's stream is full; done once it is writable again."""
        self._reader: asyncio.Future[None] | None = None

    def on_queued(self) -> None:
        """Schedule sending, because the queue is no longer empty."""
        if self._writable is None:
            self._service.schedule(self)

    @contained
    def send(self) -> None:
        """Send as many queued responses as the client takes now, or one long one."""
        stream = self.stream
        if self._writable is not None or not stream.queue:
            return
        try:
            room = COPIED_BYTES
            if stream.queued_bytes > room or len(stream.queue) > 2:  # else save the calls
                room = max(room, self._requests.window())
            data, count = stream.take_short(room)
            if not count and (producer := stream.take_producer(room)) is not None:
                writable = self._requests.produce(producer)
            else:
                writable = self._requests.push((data,), count)
        except Exception as error:  # must not keep other streams from being served
            self._call.end(self._call.status_of(error))
            return
        if writable is not None:
            stream.wait()
            self._writable = asyncio.ensure_future(writable)
            self._writable.add_done_callback(self._on_writable)
        else:
            self._go_on()

    @contained
    def _on_writable(self, writable: asyncio.Future[None]) -> None:
        if writable.cancelled():
            return
        self._writable = None
        error = writable.exception()
        if error is not None:
            self._call.end(self._call.status_of(error))
        else:
            self._go_on()

    def _go_on(self) -> None:
        """Schedule the next responses, now that the client has taken the last."""
        try:
            self.stream.sent()
        except Exception as error:
            self.stream.close()  # the last message may be incomplete
            self._call.end(self._call.status_of(error))
        if self._reader is not None and not self._reader.done():
            self._reader.set_result(None)
        if self.stream.queue:
            self._service.schedule(self)

    async def taken(self) -> None:
        """Return after the client has taken the next responses."""
        self._reader = asyncio.get_running_loop().create_future()
        await self._reader

    def close(self) -> None:
        self.stream.close()
        if self._writable is not None:
            self._writable.cancel()
