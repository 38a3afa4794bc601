"""Streaming calls in which each request gets one response, in order. They need no task or future.

Many clients open a keep-alive stream for a single renewal, so such a stream must cost little more
than a unary call.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, Protocol

from kvstore.api.errors import EtcdError, Status
from kvstore.pb.monitor_pb2 import REQUEST
from kvstore.server.client_port.calls import CANCELED, OK, Call
from kvstore.server.client_port.messages import framed
from kvstore.server.containment import contain, contained
from kvstore.server.cycles import drop_cancellation
from kvstore.server.http2.sending import nothing
from kvstore.server.scheduling.scheduler import Work

if TYPE_CHECKING:
    from kvstore.server.client_port.requests import Pipe
    from kvstore.server.client_port.router import GrpcRouter

MAX_UNANSWERED: Final = 1000
"""Unanswered requests of one call after which no further ones are read."""


class Duplex(Protocol):
    """A non-blocking interface to the client of a streaming call.

    Attributes:
        peer: the client's address.
        on_change: called when requests have arrived, responses are sent, or the client has gone.
    """

    peer: str
    on_change: Callable[[], None]

    @property
    def closed(self) -> bool:
        """Whether the client has cancelled the call."""

    @property
    def full(self) -> bool:
        """Whether earlier responses still wait for the client."""

    def take(self, most: int) -> list[bytes] | None:
        """Return up to `most` requests, or None after the last one. Raises EtcdError."""

    def write(self, responses: bytes) -> None:
        """Send length-prefixed responses."""

    def end(self, status: Status) -> None:
        """Tell the client how the call has ended."""

    @property
    def abort(self) -> Callable[[], object]:
        """Ends the connection (`containment.Owner`)."""


class Batch:
    """Requests that have arrived together. A handler gets them, and calls `reply` once.

    `on_cancel` is called if the call ends before the reply.
    """

    __slots__ = ("_pipeline", "began", "on_cancel", "outcome", "requests")

    def __init__(self, pipeline: Pipeline, requests: list[Any]) -> None:
        self.requests = requests
        self.began = perf_counter()
        self.outcome: list[bytes] | Exception | None = None
        self.on_cancel: Callable[[], None] = nothing
        self._pipeline = pipeline

    def reply(self, outcome: list[bytes] | Exception) -> None:
        """Give each request its response, or end the call after the earlier batches."""
        self.outcome = outcome
        self.on_cancel = nothing
        self._pipeline.advance()


class Pipeline:
    """One pipelined call. It keeps reading while earlier requests are being served."""

    __slots__ = (
        "_batches",
        "_busy",
        "_call",
        "_duplex",
        "_final_status",
        "_paused",
        "_rerun",
        "_router",
        "_unanswered",
        "_unchecked",
    )

    def __init__(self, router: GrpcRouter, call: Call, duplex: Duplex) -> None:
        self._router = router
        self._call = call
        self._duplex = duplex
        self._batches: deque[Batch] = deque()
        self._unanswered = 0
        self._unchecked: list[Any] = []
        """Requests to authorize again once this member has caught up with the leader."""
        self._final_status: Status | None = None
        """The call's final status, sent after its responses; None while requests are read."""
        self._paused = False
        """Whether reading waits for a time slice, or for this member to catch up."""
        self._busy = self._rerun = False

    def begin(self, timeout: bytes) -> None:
        """Serve the call until it ends."""
        router = self._router
        call = self._call
        call.serve_in(self)
        self._duplex.on_change = self.advance
        try:
            caught_up = router.open_stream(call, timeout)
        except Exception as error:
            self._end(call.status_of(error))
            return
        if caught_up is None:
            self.advance()
        else:
            self._wait_for(caught_up, required=False)

    def cancel(self) -> None:
        """End the call for the reason that `Call.end` was given."""
        self._end(self._call.reason)

    def abort(self) -> None:
        self._call.abort()

    def advance(self, *, scheduled: bool = False) -> None:
        """Send the responses that are due, and serve the requests that have arrived."""
        self._rerun = True
        if self._busy:  # re-entered from a write or a handler
            return
        self._busy = True
        call = self._call
        try:
            while self._rerun and not call.over:
                self._rerun = False
                if self._duplex.closed:
                    self._end(CANCELED)
                    return
                self._send()
                self._read(scheduled=scheduled)
                scheduled = False
                if self._final_status is not None and not (self._batches or self._duplex.full):
                    self._end(self._final_status)
        except Exception as error:
            self._end(call.status_of(error))
        finally:
            self._busy = False

    def _send(self) -> None:
        batches = self._batches
        duplex = self._duplex
        while batches and (outcome := batches[0].outcome) is not None and not duplex.full:
            batch = batches.popleft()
            self._unanswered -= len(batch.requests)
            if isinstance(outcome, Exception):
                raise outcome
            if self._router.taps:
                for request, response in zip(batch.requests, outcome, strict=True):
                    self._call.report(REQUEST, request.SerializeToString(), response, batch.began)
            data = framed(outcome)
            self._call.method.sent += len(outcome)
            self._router.sent_bytes += len(data)
            duplex.write(data)

    def _read(self, *, scheduled: bool) -> None:
        router = self._router
        method = self._call.method
        while self._final_status is None and not self._paused and self._unanswered < MAX_UNANSWERED:
            if not (scheduled or router.scheduler.has_time()):  # a body may hold 100,000 messages
                self._paused = True
                router.scheduler.submit(Work.REQUESTS, self._resume)
                return
            requests: list[Any] = []
            scheduled = False
            try:
                payloads = self._duplex.take(MAX_UNANSWERED - self._unanswered)
                if not payloads:
                    self._final_status = OK if payloads is None else None
                    return
                for payload in payloads:
                    requests.append(router.parse_streamed(method, payload))  # noqa: PERF401
            except EtcdError as error:
                self._refuse(error)
            self._serve(requests, final=False)

    def _serve(self, requests: list[Any], *, final: bool) -> None:
        """Serve requests until one is denied. `final`: the first one is already being rechecked."""
        gatekeeper = self._router.gatekeeper
        for index, request in enumerate(requests if gatekeeper is not None else ()):
            assert gatekeeper is not None
            try:
                gatekeeper.check(self._call, request)
            except EtcdError as error:
                if final and not index:
                    self._refuse(error)
                else:
                    self._unchecked = requests[index:]
                    self._wait_for(gatekeeper.catch_up(), required=True)
                requests = requests[:index]
                break
        if requests:
            self._batches.append(batch := Batch(self, requests))
            self._unanswered += len(requests)
            self._call.method.serve(self._call, batch)

    def _refuse(self, error: EtcdError) -> None:
        """Stop reading, and fail the call after the responses to the earlier requests."""
        self._call.method.receive_failures += 1
        self._final_status = self._call.status_of(error)

    def _wait_for(self, caught_up: asyncio.Future[None], *, required: bool) -> None:
        """Resume reading after `caught_up`. `required`: if that future fails, so does the call."""
        saved_status, self._final_status, self._paused = self._final_status, None, True

        def arrived(_: object) -> None:
            error = None if caught_up.cancelled() else caught_up.exception()
            self._final_status = saved_status
            if required and isinstance(error, EtcdError):
                self._unchecked = []
                self._refuse(error)
            self._router.scheduler.submit(Work.REQUESTS, self._resume)

        caught_up.add_done_callback(partial(contain, self, arrived))

    @contained
    def _resume(self) -> bool:
        requests, self._unchecked, self._paused = self._unchecked, [], False
        if not self._call.over:
            try:
                self._serve(requests, final=True)
            except Exception as error:
                self._end(self._call.status_of(error))
            self.advance(scheduled=True)
        return False

    def _end(self, status: Status) -> None:
        if not self._call.over:
            self._router.close_stream(self._call, status)
            self._duplex.on_change = nothing  # breaks a reference cycle
            while self._batches:
                batch = self._batches.pop()
                cancel, batch.on_cancel = batch.on_cancel, nothing
                cancel()
            self._duplex.end(status)


class PipeDuplex:
    """The `Duplex` of a client whose `Pipe` must be awaited, such as the JSON gateway's."""

    def __init__(self, pipe: Pipe) -> None:
        self.peer = pipe.peer
        self.abort = pipe.abort
        self.on_change: Callable[[], None] = nothing
        self.closed = self.full = False
        self._pipe = pipe
        self._receiving: asyncio.Future[bytes | None] | None = None
        self._sending: asyncio.Future[None] | None = None
        self._status: asyncio.Future[Status] = asyncio.get_running_loop().create_future()

    def take(self, most: int) -> list[bytes] | None:
        if self._receiving is None:
            self._receiving = self._follow(self._pipe.receive())
        if not self._receiving.done():
            return []
        first, self._receiving = self._receiving.result(), None
        return None if first is None else [first, *self._pipe.ready(most - 1)]

    def write(self, responses: bytes) -> None:
        if (writable := self._pipe.push((responses,))) is not None:
            self._sending = self._follow(writable)
            self.full = True

    def _follow(self, work: Awaitable[Any]) -> asyncio.Future[Any]:
        future = asyncio.ensure_future(work)
        future.add_done_callback(self._done)
        return future

    @contained
    def _done(self, future: asyncio.Future[Any]) -> None:
        self.closed |= future.cancelled()
        drop_cancellation(future)
        error = None if future.cancelled() else future.exception()
        if future is self._sending:
            self.full = False
            if error is not None:
                raise error
        self.on_change()

    def end(self, status: Status) -> None:
        if not self._status.done():
            self._status.set_result(status)

    async def ended(self) -> Status:
        """Return the call's status. If this is cancelled, the client has gone."""
        try:
            return await self._status
        finally:
            self.closed = True
            self.on_change()
            for future in (self._receiving, self._sending):
                if future is not None:
                    future.cancel()
