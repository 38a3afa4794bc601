"""One gRPC call as its handler sees it, and the state shared by calls with equal headers.

A unary call needs no task and no future. Its handler returns the response, or returns `None` and
passes it to `Call.reply` later; the member calls `reply` directly when a write is applied. Handlers
may return an awaitable instead, which costs 10 µs more.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, Literal, Protocol

from kvstore.api.errors import (
    BEFORE_3_6,
    CONTEXT_DEADLINE_EXCEEDED,
    STOPPED,
    Code,
    EtcdError,
    Status,
)
from kvstore.api.metadata import ORIGIN
from kvstore.pb.monitor_pb2 import CLOSED, UNARY
from kvstore.server.client_port.messages import PREFIX_BYTES, WINDOW_BITS
from kvstore.server.containment import contain, contained
from kvstore.server.cycles import drop_cancellation, drop_traceback
from kvstore.server.histogram import Histogram, exponential

if TYPE_CHECKING:
    from kvstore.server.client_port.router import GrpcRouter

StreamKind = Literal["client_stream", "server_stream", "bidi_stream"]

HANDLING_BUCKETS_S: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
REQUEST_BUCKETS_S: Final = exponential(0.001, 2, 14)
"""Buckets of grpc_server_handling_seconds and of etcd_server_request_duration_…, seconds."""

_BUCKETS_S: Final = tuple(sorted({*HANDLING_BUCKETS_S, *REQUEST_BUCKETS_S}))

_TICKS_PER_S: Final = 100
"""Resolution of the timers for deadlines."""
TIMER_DELAY_S: Final = 0.05
"""Age at which a call gets a timer for its deadline, seconds. Most have ended by then."""
GIVE_UP_MARGIN_S: Final = 1.0
"""A client that leaves this near its deadline, in the last tenth of its timeout, has timed out."""
_ENDLESS_METHODS: Final = ("Watch", "Observe")
"""Streams that last until the client leaves, so leaving at a deadline is not a failure."""

_TIMEOUT_UNITS: Final = dict(zip(b"HMSmun", (3600.0, 60.0, 1.0, 1e-3, 1e-6, 1e-9), strict=True))
_MAX_TIMEOUT_LENGTH: Final = 9
_MAX_ADDRESS_LENGTH: Final = 64
_VERSION_BEFORE_3_6: Final = re.compile(rb"3\.[0-5](\.|$)")

BEARER: Final = "Bearer "
"""The optional prefix of an auth token in metadata."""

OK: Final = Status(Code.OK, "")
CANCELED: Final = Status(Code.CANCELLED, "context canceled")

log = logging.getLogger(__name__)


class Timing:
    """Durations in seconds, for successes and failures separately.

    The default buckets are the union of `HANDLING_BUCKETS_S` and `REQUEST_BUCKETS_S`.
    """

    __slots__ = ("failed", "ok")

    def __init__(self, bounds: tuple[float, ...] = _BUCKETS_S) -> None:
        self.ok = Histogram(bounds)
        self.failed = Histogram(bounds)


@dataclass(slots=True, eq=False)
class Method:
    """One RPC: its parser, its handler, and its counters since start.

    ``handled`` is indexed by :class:`Code`; ``started`` minus its sum is the number in flight.
    ``timing`` is None if durations are not measured. ``waits`` marks calls that wait for other
    clients, and ``pipelined`` streams that are served by callbacks (`client_port.pipelined`).
    ``fast_path`` may serve a unary call from its bytes alone, and returns whether it has.
    ``send_failures`` and ``receive_failures`` count streams that broke for any reason other than
    the client's leaving. ``on_learner`` returns whether a learner serves a request (None for a
    stream). If ``on_learner`` itself is None, a learner serves none (GEN-15).
    """

    service: str
    name: str
    kind: Literal["unary", StreamKind]
    parse: Callable[[bytes], Any]
    serve: Callable[..., Any]
    waits: bool = False
    pipelined: bool = False
    fast_path: Callable[[Call, bytes], bool] | None = None
    started: int = 0
    received: int = 0
    sent: int = 0
    handled: list[int] = field(default_factory=lambda: [0] * len(Code))
    timing: Timing | None = None
    send_failures: int = 0
    receive_failures: int = 0
    on_learner: Callable[[Any], bool] | None = None

    @property
    def messages_sent(self) -> int:
        """The number of responses sent. ``sent`` counts only those of streaming calls."""
        return self.handled[0] if self.kind == "unary" else self.sent


class Plan:
    """The method and parsed metadata, cached for all calls with the same path and metadata.

    Attributes:
        refusal: why these calls fail, whatever their message; or None.
        hasleader: whether they fail while this member has no leader (GEN-12, GEN-13).
        version: the client's API version.
        credentials: the token in metadata ``token``, which gRPC clients send, or else in
            ``authorization`` (AUT-11).
        timeout: value of grpc-timeout, unless it comes with each call (see `hpack.Decoder.varied`).
        calls: the shared counter of calls from clients with this version, as a one-item list.
    """

    __slots__ = (
        "calls",
        "credentials",
        "encoding",
        "hasleader",
        "metadata",
        "method",
        "path",
        "refusal",
        "router",
        "timeout",
        "version",
    )

    def __init__(
        self, router: GrpcRouter, path: str, method: Method, metadata: Mapping[bytes, bytes]
    ) -> None:
        self.router = router
        self.path = path
        self.method = method
        self.metadata = metadata
        self.encoding = metadata.get(b"grpc-encoding") or b"identity"
        self.hasleader = metadata.get(b"hasleader") == b"true"
        self.timeout = metadata.get(b"grpc-timeout")
        self.version = metadata.get(b"client-api-version", b"unknown")
        token = metadata.get(b"token", metadata.get(b"authorization"))
        self.credentials = None
        if token is not None:
            self.credentials = token.decode("utf-8", "replace").removeprefix(BEARER)
        self.calls: list[int] | None = None
        self.refusal: Status | None = None
        if self.encoding != b"identity" and self.encoding not in WINDOW_BITS:
            name = self.encoding.decode("utf-8", "replace")
            text = f'grpc: Decompressor is not installed for grpc-encoding "{name}"'
            self.refusal = Status(Code.UNIMPLEMENTED, text)


class Caller(Protocol):
    """Where a unary call comes from: an HTTP/2 connection, the JSON gateway, or a simulation.

    Attributes:
        peer: the client's address.
        streams: calls in flight, by stream id. The caller removes a call when it gets the response,
            and calls `Call.leave` if the client cancels.
    """

    peer: str
    streams: dict[int, Any]

    def send_response(self, number: int, message: bytes) -> None:
        """Send the response to the client."""

    def refuse(self, number: int, status: Status) -> None:
        """Send an error status instead of a response."""

    @property
    def abort(self) -> Callable[[], object]:
        """Ends the connection (`containment.Owner`)."""


type Tap = Callable[[Call, int, bytes, bytes | Status, float], None]
"""Records a call for a monitor. It gets the call, a `monitor_pb2.Phase`, the request, the response
or the status, and the seconds taken."""


class Cancellable(Protocol):
    """The task, future or `Pipeline` that serves a call."""

    def cancel(self) -> object: ...


class Call:
    """One unary or streaming gRPC call.

    Attributes:
        deadline: when the client gives up, in seconds of the event loop's clock, or None.
        tick: key of its shared timer in `Deadlines`; 0 while it has no timer.
        over: whether the call has been answered, or nobody waits for the response.
        proposed: whether it has proposed a write. From then on, it cannot be refused for a bug.
        body: the request of a call that has only one, as the client has sent it.
        sent_bytes: the size of the responses of a streaming call so far.
        timing: a further `Timing` that counts this call, or None.
        identified: the caller and the auth revision when its token was last valid (`Callers`).
        on_cancel: removes the call from its queue if the client leaves or the deadline passes.
    """

    __slots__ = (
        "_began",
        "_end",
        "_number",
        "_work",
        "body",
        "caller",
        "deadline",
        "identified",
        "on_cancel",
        "over",
        "plan",
        "proposed",
        "sent_bytes",
        "tick",
        "timing",
    )

    # These slots stay unset until they are needed:
    _work: Cancellable
    _end: Status
    sent_bytes: int
    identified: tuple[Any, int]
    on_cancel: Callable[[], None] | None

    def __init__(self, plan: Plan, caller: Any, number: int, body: bytes = b"") -> None:
        """`caller` is a `Caller`, or for a streaming call anything that has a `peer`."""
        self.plan = plan
        self.caller = caller
        self._number = number
        self.body = body
        self.deadline: float | None = None
        self.tick = 0
        self.over = self.proposed = False
        self.timing: Timing | None = None
        self._began = perf_counter()

    @property
    def path(self) -> str:
        """``/package.Service/Method``."""
        return self.plan.path

    @property
    def method(self) -> Method:
        return self.plan.method

    @property
    def reason(self) -> Status:
        """The status passed to `end`, or else CANCELED, because the client has gone."""
        return getattr(self, "_end", CANCELED)

    @property
    def peer(self) -> str:
        """The client's address as ``host:port``; empty if the server does not know it."""
        peer: str = self.caller.peer
        return peer

    @property
    def origin(self) -> str:
        """Like `peer`, but it names the client behind a fault proxy on this machine."""
        peer: str = self.caller.peer
        forwarded = self.plan.metadata.get(ORIGIN)
        if forwarded is None or not peer.startswith("127."):
            return peer
        return forwarded[:_MAX_ADDRESS_LENGTH].decode("utf-8", "replace")

    @property
    def client(self) -> str:
        """A name that the calls of one connection share, even if it has no address."""
        return self.caller.peer or str(id(self.caller))

    @property
    def has_one_request(self) -> bool:
        """Whether the client sends a single request, not a stream of them."""
        return self.plan.method.kind in ("unary", "server_stream")

    @property
    def stopped(self) -> bool:
        """Whether the call was ended because this member is shutting down."""
        return getattr(self, "_end", None) is STOPPED

    def metadata(self, name: str) -> str | None:
        """Return the first value of ASCII metadata ``name`` (lower case), or None."""
        value = self.plan.metadata.get(name.encode())
        return None if value is None else value.decode("utf-8", "replace")

    @property
    def hasleader(self) -> bool:
        """Whether the client wants an error if this member has no leader (GEN-12, GEN-13)."""
        return self.plan.hasleader

    @property
    def common_name(self) -> str:
        """The common name in the client's certificate, if it identifies a user (AUT-18)."""
        name: str = getattr(self.caller, "common_name", "")
        return name

    @property
    def credentials(self) -> str | None:
        return self.plan.credentials

    def reply(self, result: bytes | Status) -> None:
        """Answer the call with a message or an error, unless it is over."""
        if self.over:
            return
        self.over = True
        plan = self.plan
        method = plan.method
        router = plan.router
        if self.deadline is not None:
            router.deadlines.discard(self)
        took = perf_counter() - self._began
        if took > router.slow_call_s:
            response = result if isinstance(result, bytes) else None
            router.on_slow_call(self, self._request(), response, took)
        if router.taps:
            for tap in router.taps:
                tap(self, UNARY, self.body, result, took)
        if type(result) is bytes:
            if method.timing is not None:
                method.timing.ok.observe(took)
            if self.timing is not None:
                self.timing.ok.observe(took)
            method.handled[0] += 1
            router.sent_bytes += len(result) + PREFIX_BYTES
            self.caller.send_response(self._number, result)
            return
        assert isinstance(result, Status)
        for timing in (method.timing, self.timing):
            if timing is not None:
                timing.failed.observe(took)
        method.handled[result.code] += 1
        self.caller.refuse(self._number, result)

    def _request(self) -> Any:
        """Return the parsed request, or None if it cannot be parsed."""
        try:
            return self.plan.method.parse(self.body)
        except Exception:
            return None

    def fail(self, error: BaseException) -> None:
        """Answer the call with the status that an exception stands for."""
        self.reply(self.status_of(error))

    def status_of(self, error: BaseException) -> Status:
        """Return the status for an exception of the handler. Log it if it is a bug.

        A bug ends the connection instead if an error would be untrue, or can no longer be sent.
        """
        if isinstance(error, EtcdError):
            drop_traceback(error)
            if error.status in BEFORE_3_6 and _VERSION_BEFORE_3_6.match(self.plan.version):
                return BEFORE_3_6[error.status]
            return error.status
        if isinstance(error, asyncio.CancelledError):
            return CANCELED
        log.error("%s from %s failed", self.path, self.peer, exc_info=error)
        if self.proposed or self.over:
            self.abort()
        if isinstance(error, Exception):
            self.plan.router.on_failure(error)
        return Status(Code.INTERNAL, f"internal error: {type(error).__name__}")

    def abort(self) -> None:
        """End the call's connection (`containment.Owner`)."""
        self.caller.abort()

    def serve_in(self, work: Cancellable) -> None:
        """Record the task or pipeline that serves a streaming call, so `end` can cancel it."""
        self._work = work

    def follow(self, work: Awaitable[bytes]) -> asyncio.Future[bytes]:
        """Reply with the result of an awaitable, which must belong to this call alone."""
        self._work = future = asyncio.ensure_future(work)
        future.add_done_callback(self._on_work_done)
        return future

    @contained
    def _on_work_done(self, work: asyncio.Future[bytes]) -> None:
        del self._work  # avoids a reference cycle through an exception's traceback
        if work.cancelled():
            drop_cancellation(work)
            self.reply(self.reason)
            return
        error = work.exception()
        if error is None:
            self.reply(work.result())
        else:
            self.fail(error)

    @contained
    def end(self, status: Status) -> None:
        """End the call from outside its handler. The first reason given is the one reported."""
        if not hasattr(self, "_end"):
            self._end = status
            self._leave_queue()
            if hasattr(self, "_work"):
                self._work.cancel()
            else:
                self.reply(status)

    def leave(self) -> None:
        """Cancel the call, because its client has gone."""
        if self.over:
            return
        self.over = True
        if self.deadline is not None:
            self.plan.router.deadlines.discard(self)
        status = self._status_for_leaving()
        self.plan.method.handled[status.code] += 1
        self.report(UNARY, self.body, status, self._began)
        self._leave_queue()
        if hasattr(self, "_work"):
            self._work.cancel()

    def close(self, status: Status) -> None:
        """Count a streaming call that has ended."""
        self.over = True
        del self._work  # breaks a reference cycle
        self._end = getattr(self, "_end", status)
        method = self.plan.method
        if self.deadline is not None:
            self.plan.router.deadlines.discard(self)
        counted = self._status_for_leaving() if status is CANCELED else status
        method.handled[counted.code] += 1
        if self.plan.router.taps:
            self.report(CLOSED, self.body, counted, self._began)
        if method.timing is not None:
            timing = method.timing.ok if status is OK else method.timing.failed
            timing.observe(perf_counter() - self._began)

    def report(self, phase: int, request: bytes, result: bytes | Status, began: float) -> None:
        """Pass a step of this call to each `Tap`. `began` is a time of `perf_counter`."""
        for tap in self.plan.router.taps:
            tap(self, phase, request, result, perf_counter() - began)

    def _status_for_leaving(self) -> Status:
        """Return the status under which to count a call whose client has gone.

        A client that times out resets its stream just like one that cancels. Its timer started
        first, so the reset usually arrives before the deadline here. Alerts ignore cancellations.
        """
        if self.deadline is None or self.plan.method.name in _ENDLESS_METHODS:
            return CANCELED
        left_s = self.deadline - self.plan.router.deadlines.after(0)
        timeout_s = perf_counter() - self._began + left_s
        timed_out = left_s <= min(timeout_s / 10, GIVE_UP_MARGIN_S)
        return CONTEXT_DEADLINE_EXCEEDED if timed_out else CANCELED

    def _leave_queue(self) -> None:
        if (on_cancel := getattr(self, "on_cancel", None)) is not None:
            on_cancel()

    def is_over(self) -> bool:
        """Return `over`, for callers that take a function."""
        return self.over


class Deadlines:
    """Ends calls whose deadline has passed.

    Most calls end long before their deadline, so timers are created lazily. A new call waits in a
    list for `TIMER_DELAY_S`. If still open then, it shares a timer with calls of similar deadlines.
    """

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._now = 0.0
        """When `after` was last called."""
        self._new: list[Call] = []
        self._due: dict[int, dict[Call, None]] = {}

    def after(self, seconds: float) -> float:
        """Return the event loop's time `seconds` from now."""
        if self._loop is None:
            self._loop = asyncio.get_running_loop()
        self._now = now = self._loop.time()
        return now + seconds

    def add(self, call: Call) -> None:
        """End a call at its deadline, as computed by `after`, or up to 2 % later."""
        assert call.deadline is not None
        assert self._loop is not None
        if call.deadline < self._now + 2 * TIMER_DELAY_S:
            self._share_timer(call)
            return
        if not self._new:
            self._loop.call_later(TIMER_DELAY_S, self._start_timers)
        self._new.append(call)

    def _start_timers(self) -> None:
        calls, self._new = self._new, []
        for call in calls:
            if not call.over:
                contain(call, self._share_timer, call)

    def _share_timer(self, call: Call) -> None:
        assert call.deadline is not None
        assert self._loop is not None
        tick = int(call.deadline * _TICKS_PER_S) + 1
        # Round distant deadlines more coarsely. A timer outlives its calls, so the number of timers
        # must stay small, whatever deadlines clients choose.
        bits = max(0, (tick - int(self._loop.time() * _TICKS_PER_S)).bit_length() - 7)
        call.tick = tick = ((tick - 1 >> bits) + 1) << bits
        calls = self._due.get(tick)
        if calls is None:
            calls = self._due[tick] = {}
            self._loop.call_at(tick / _TICKS_PER_S, self._end, tick)
        calls[call] = None

    def discard(self, call: Call) -> None:
        if call.tick:
            calls = self._due.get(call.tick)
            if calls is not None:
                calls.pop(call, None)

    def _end(self, tick: int) -> None:
        for call in self._due.pop(tick):
            call.end(CONTEXT_DEADLINE_EXCEEDED)


def parse_timeout(value: bytes) -> float:
    """Return the seconds in a ``grpc-timeout``: up to 8 digits and a unit (H, M, S, m, u or n).

    Raises EtcdError.
    """
    digits = value[:-1]
    if 0 < len(digits) < _MAX_TIMEOUT_LENGTH and digits.isdigit():
        seconds = _TIMEOUT_UNITS.get(value[-1])
        if seconds is not None:
            return int(digits) * seconds
    text = value.decode("utf-8", "replace")
    if len(text) < 2:
        reason = "timeout string is too short"
    elif len(text) > _MAX_TIMEOUT_LENGTH:
        reason = "timeout string is too long"
    elif digits.isdigit():
        reason = "timeout unit is not recognized"
    else:
        reason = "timeout is not a number"
    raise EtcdError(Status(Code.INTERNAL, f'malformed grpc-timeout: transport: {reason}: "{text}"'))
