"""Dispatches calls to the registered RPCs, with the checks and counters that all calls share.

The router is independent of the transport. Calls come from HTTP/2 clients through `site`, from the
JSON gateway through `GrpcRouter.invoke`, and from the simulation's clients.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from time import perf_counter
from typing import Any, Final, Protocol, cast

from google.protobuf.message import DecodeError

from kvstore.api.errors import (
    INVALID_CLIENT_API_VERSION,
    NO_LEADER,
    NOT_SUPPORTED_FOR_LEARNER,
    STOPPED,
    Code,
    EtcdError,
    Status,
)
from kvstore.pb.monitor_pb2 import OPENED
from kvstore.server.client_port.calls import (
    CANCELED,
    OK,
    Call,
    Caller,
    Deadlines,
    Method,
    Plan,
    StreamKind,
    Tap,
    parse_timeout,
)
from kvstore.server.client_port.messages import MAX_RECV_BYTES, PREFIX_BYTES, check_size
from kvstore.server.client_port.pipelined import Batch, PipeDuplex, Pipeline
from kvstore.server.client_port.requests import Pipe, Requests
from kvstore.server.client_port.unread import UnreadResponses
from kvstore.server.containment import contain
from kvstore.server.http2.upload_memory import UPLOAD_BYTES, UploadMemory
from kvstore.server.scheduling.scheduler import Scheduler, Wakeup, Work

SendMessages = Callable[[bytes | Sequence[bytes]], Awaitable[None]]
UnaryHandler = Callable[[Call, Any], bytes | Awaitable[bytes] | None]
"""Returns the serialized response, an awaitable of it, or None if it calls `Call.reply` itself."""
StreamHandler = Callable[[Call, "Requests", SendMessages], Awaitable[None]]
CallCounts = dict[bytes, list[int]]
"""Client API version -> number of calls, in a one-item list that each `Plan` can increment."""
Restriction = Callable[[Method, Any], None]
"""Raises EtcdError for a request (None for a stream) that this member does not serve at present."""
SlowCallHandler = Callable[[Call, Any, bytes | None, float], None]

MAX_CLIENT_VERSIONS: Final = 64
"""Values of client-api-version that are counted separately. Clients choose the text, and each new
value would otherwise add a metric series forever."""

OTHER_VERSION: Final = b"other"
"""The metric label for versions beyond `MAX_CLIENT_VERSIONS`."""


Outcome = bytes | Awaitable[bytes] | None
"""A unary call's response, an awaitable of it, or None if the handler calls `Call.reply`."""


class Gatekeeper(Protocol):
    """Authorizes requests while authentication is on."""

    def check(self, call: Call, request: Any) -> None:
        """Return if the caller may send the request. Raises EtcdError."""

    def catch_up(self) -> asyncio.Future[None]:
        """Return a future to await before a denial is final: permissions here may be stale."""


class GrpcRouter:
    """Serves the registered RPCs.

    Attributes:
        methods: path -> :class:`Method`, with its counters.
        on_failure: gets every exception of a handler other than `EtcdError`.
        received_bytes, sent_bytes: bytes of messages since start, framing included.
        gatekeeper: authorizes all requests; None while authentication is off.
        await_login: called for each call with a token. Returns a future to await first if this
            member may not have applied the login yet, or even AuthEnable.
        unary_clients, stream_clients: number of calls by the client's API version, for at most
            MAX_CLIENT_VERSIONS versions.
        has_leader: returns whether this member knows a leader. If not, calls with ``hasleader:
            true`` are refused at once (GEN-12, GEN-13), except in a failover.
        await_failover: returns a future for the end of a failover, if one is under way. Unary calls
            wait for it, so that a write that finds no leader certainly has no effect. Streams open.
        slow_call_s, on_slow_call: ``on_slow_call(call, request, response or None, seconds)`` is
            called after each unary call that took longer than ``slow_call_s``. The request is None
            if it could not be parsed.
        taps: one for each monitor.
        max_recv_bytes: longest message that is accepted.
        deadlines: ends the calls whose deadline has passed.
        broken_rules: error code -> number of HTTP/2 connections that ended because their client
            broke a rule or exceeded a limit.
        unread_connections: number of connections that ended because their client did not read its
            responses.
        upload_memory: bounds the memory of requests that have not arrived completely.
        unread: bounds the memory of responses that no producer can send.
        scheduler: gives time slices to the calls that are served in tasks or have had to wait.
    """

    def __init__(
        self,
        *,
        max_recv_bytes: int,
        scheduler: Scheduler,
        has_leader: Callable[[], bool],
        await_failover: Callable[[], asyncio.Future[None] | None] = lambda: None,
        await_login: Callable[[Call], asyncio.Future[None] | None],
        backlog: Callable[[], int],
        slow_call_s: float,
        on_slow_call: SlowCallHandler,
        on_failure: Callable[[Exception], None],
        unread: UnreadResponses,
    ) -> None:
        self.scheduler = scheduler
        self.unread = unread
        self.methods: dict[str, Method] = {}
        self.received_bytes = 0
        self.sent_bytes = 0
        self._restriction: Restriction | None = None
        self.gatekeeper: Gatekeeper | None = None
        self.await_login = await_login
        self._unary_clients: CallCounts = {}
        self._stream_clients: CallCounts = {}
        self.has_leader = has_leader
        self.await_failover = await_failover
        self.slow_call_s = slow_call_s
        self.on_slow_call = on_slow_call
        self.taps: list[Tap] = []
        self.max_recv_bytes = max_recv_bytes
        self.on_failure = on_failure
        self.deadlines = Deadlines()
        self.broken_rules: Counter[str] = Counter()
        self.unread_connections = 0
        # Each of the three upload budgets must have capacity for the longest allowed message.
        extra_bytes = max(0, max_recv_bytes - MAX_RECV_BYTES)
        self.upload_memory = UploadMemory(UPLOAD_BYTES + 4 * extra_bytes, _later, backlog)
        self._streams: dict[Call, None] = {}
        self._waiting: dict[Call, None] = {}
        self._stopped = False

    @property
    def unary_clients(self) -> dict[bytes, int]:
        return {version: calls[0] for version, calls in self._unary_clients.items()}

    @property
    def stream_clients(self) -> dict[bytes, int]:
        return {version: calls[0] for version, calls in self._stream_clients.items()}

    def unary(self, path: str, parse: Callable[[bytes], Any], handler: UnaryHandler) -> None:
        """Serve ``path`` (``/package.Service/Method``) with ``handler(call, message)``.

        An awaitable that the handler returns must belong to this call alone: it is cancelled when
        the client leaves or its deadline passes.
        """
        self._register(path, "unary", parse, handler)

    def waiting_unary(
        self,
        path: str,
        parse: Callable[[bytes], Any],
        handler: Callable[[Call, Any], Awaitable[bytes]],
    ) -> None:
        """Like `unary`, for calls that wait for other clients.

        `stop` ends these calls and cancels their handlers, as it does with streams.
        """
        self._register(path, "unary", parse, handler).waits = True

    def stream(
        self,
        path: str,
        parse: Callable[[bytes], Any],
        handler: StreamHandler,
        *,
        kind: StreamKind = "bidi_stream",
    ) -> None:
        """Serve ``path`` with ``await handler(call, requests, send)``; the call ends with it.

        The handler is cancelled when the client leaves, its deadline passes or the server stops.
        """
        self._register(path, kind, parse, handler)

    def pipelined(
        self, path: str, parse: Callable[[bytes], Any], handler: Callable[[Call, Batch], None]
    ) -> None:
        """Serve a stream in which each request gets one response, with ``handler(call, batch)``."""
        self._register(path, "bidi_stream", parse, handler).pipelined = True

    def _register(self, path: str, kind: Any, parse: Any, handler: Any) -> Method:
        _, service, name = path.split("/")
        if path in self.methods:
            raise ValueError(f"{path} is registered twice")
        method = self.methods[path] = Method(service, name, kind, parse, handler)
        return method

    def stop(self) -> None:
        """End all streams and waiting calls, such as Lock, with "server stopped".

        Other unary calls continue, and new ones are served: their responses stay correct while the
        member runs. Call this after GOAWAY, or clients would reopen their streams on this member.
        """
        self._stopped = True
        for call in [*self._streams, *self._waiting]:
            call.end(STOPPED)

    def restrict(self, restriction: Restriction | None) -> None:
        """Check all further calls, and end the streams and waiting calls that fail the check."""
        self._restriction = restriction
        for call in [*self._streams, *self._waiting]:
            contain(call, self._end_if_restricted, call)

    def _end_if_restricted(self, call: Call) -> None:
        try:
            if self._restriction is not None:
                self._restriction(call.method, None)
        except EtcdError as error:
            call.end(error.status)

    def leaderless(self) -> None:
        """End streams with ``hasleader``: the cluster has had no leader for too long (GEN-13)."""
        for call in list(self._streams):
            if call.hasleader:
                call.end(NO_LEADER)

    def plan(self, path: str, metadata: Mapping[bytes, bytes]) -> Plan | Status:
        """Prepare calls with this path and metadata. Returns an error if there is no such RPC."""
        method = self.methods.get(path)
        if method is None:
            return self._unknown(path)
        return Plan(self, path, method, metadata)

    def call(self, plan: Plan, caller: Caller, number: int, timeout: bytes, body: bytes) -> None:
        """Serve one unary call.

        Args:
            number: the caller's stream id for this call.
            timeout: this call's own grpc-timeout, or empty.
            body: the message.
        """
        method = plan.method
        method.started += 1
        call = Call(plan, caller, number, body)
        try:
            (plan.calls or self._check_plan(plan, self._unary_clients))[0] += 1
            failover = self._require_leader() if plan.hasleader else None
            if timeout or plan.timeout is not None:
                call.deadline = self._deadline(plan, timeout)
            if len(body) > self.max_recv_bytes:
                check_size(len(body), self.max_recv_bytes)
            self.received_bytes += len(body) + PREFIX_BYTES
            fast_path = method.fast_path
            token = plan.credentials
            if token is not None and self.gatekeeper is None:
                fast_path = None  # the fast path would ignore the token
            if failover is not None:
                serve = partial(self._serve_if_leader, method, call, body)
                self._serve_after(failover, method, call, serve)
                result = None
            elif fast_path is not None and self._restriction is None and fast_path(call, body):
                method.received += 1
                result = None
            elif token is not None:
                result = self._serve_with_token(method, call, body)
            else:
                result = self._serve(method, call, body)
        except Exception as error:
            call.fail(error)
            return
        if result is not None:
            self._handle_outcome(method, call, result)
        if not call.over:
            caller.streams[number] = call
            if call.deadline is not None:
                self.deadlines.add(call)

    def _require_leader(self) -> asyncio.Future[None] | None:
        """Raise EtcdError if there is no leader. In a failover, return a future for its end."""
        if self.has_leader():
            return None
        failover = self.await_failover()
        if failover is None:
            raise EtcdError(NO_LEADER)
        return failover

    def _serve_if_leader(self, method: Method, call: Call, body: bytes) -> Outcome:
        if not self.has_leader():
            raise EtcdError(NO_LEADER)
        if call.credentials is not None:
            return self._serve_with_token(method, call, body)
        return self._serve(method, call, body)

    def _serve_with_token(self, method: Method, call: Call, body: bytes) -> Outcome:
        caught_up = self.await_login(call)
        if caught_up is None:
            return self._serve(method, call, body)
        serve = partial(self._serve, method, call, body, final=True)
        self._serve_after(caught_up, method, call, serve)
        return None

    def _handle_outcome(self, method: Method, call: Call, result: Outcome) -> None:
        if type(result) is bytes:
            call.reply(result)
        elif result is not None:
            future = call.follow(cast(Awaitable[bytes], result))
            if method.waits:
                self._waiting[call] = None
                future.add_done_callback(lambda _: self._waiting.pop(call, None))

    def _serve_after(
        self,
        caught_up: asyncio.Future[None],
        method: Method,
        call: Call,
        serve: Callable[[], Outcome],
        *,
        required: bool = False,
    ) -> None:
        """Serve a call once this member has caught up with a failover, a login or permissions.

        If catching up fails, so does the call if `required`. Otherwise local state decides.
        """

        def resume() -> bool:
            error = None if caught_up.cancelled() else caught_up.exception()
            if call.over:
                return False
            try:
                if required and error is not None:
                    raise error
                result = serve()
            except Exception as failure:
                call.fail(failure)
            else:
                self._handle_outcome(method, call, result)
            return False

        job = Wakeup(self.scheduler, Work.REQUESTS, partial(contain, call, resume))
        caught_up.add_done_callback(lambda _: job.now())

    def _serve(self, method: Method, call: Call, body: bytes, *, final: bool = False) -> Outcome:
        """Parse a request, check it, and pass it to its handler. `final`: see `_admit`."""
        try:
            message = method.parse(body)
        except DecodeError as error:
            text = f"grpc: error unmarshalling request: {error}"
            raise EtcdError(Status(Code.INTERNAL, text)) from None
        method.received += 1
        if self._restriction is not None:
            self._restriction(method, message)
        return self._admit(method, call, message, final=final)

    def _admit(self, method: Method, call: Call, message: Any, *, final: bool) -> Outcome:
        """Authorize a request, and pass it to its handler.

        `final` means that this member has caught up with the leader. Otherwise it does so after a
        denial, and checks again.
        """
        gatekeeper = self.gatekeeper
        if gatekeeper is not None:
            try:
                gatekeeper.check(call, message)
            except EtcdError:
                if final:
                    raise
                retry = partial(self._admit, method, call, message, final=True)
                self._serve_after(gatekeeper.catch_up(), method, call, retry, required=True)
                return None
        if method.waits and self._stopped:
            raise EtcdError(STOPPED)
        result: Outcome = method.serve(call, message)
        return result

    def _check_plan(self, plan: Plan, clients: CallCounts) -> list[int]:
        """Check a plan on first use, and return the call counter for its client API version."""
        if plan.refusal is not None:
            raise EtcdError(plan.refusal)
        plan.calls = _counter(clients, plan.version)
        return plan.calls

    def _deadline(self, plan: Plan, timeout: bytes) -> float:
        return self.deadlines.after(parse_timeout(timeout or plan.timeout or b""))

    def refuse(self, plan: Plan, caller: Caller, number: int, status: Status) -> None:
        """Fail a unary call whose message is missing or malformed."""
        plan.method.started += 1
        Call(plan, caller, number).reply(plan.refusal or status)

    async def invoke(
        self, path: str, metadata: Mapping[bytes, bytes], message: bytes, peer: str = ""
    ) -> bytes:
        """Make a unary call from inside the process.

        Raises EtcdError, or ConnectionAbortedError if a bug has left the outcome unknown.
        """
        plan = self.plan(path, metadata)
        if isinstance(plan, Status):
            raise EtcdError(plan)
        caller = _LocalCaller(peer)
        self.call(plan, caller, 0, b"", message)
        try:
            return await caller.result
        finally:
            while caller.streams:
                caller.streams.popitem()[1].leave()
            del caller.result  # avoids a reference cycle through an exception's traceback

    async def run(self, plan: Plan, pipe: Pipe, timeout: bytes = b"") -> Status:
        """Serve a streaming call in the current task; return how it has ended.

        Raises CancelledError if the task is cancelled: the client has gone.
        """
        call = Call(plan, pipe, 0)
        if plan.method.pipelined:
            duplex = PipeDuplex(pipe)
            Pipeline(self, call, duplex).begin(timeout)
            return await duplex.ended()
        task = asyncio.current_task()
        assert task is not None
        call.serve_in(task)
        status = OK
        try:
            if (caught_up := self.open_stream(call, timeout)) is not None:
                await asyncio.gather(caught_up, return_exceptions=True)
            requests = Requests(self, plan.method, pipe, call)
            await plan.method.serve(call, requests, requests.send)
        except asyncio.CancelledError:
            status = call.reason
            if status is not CANCELED:
                task.uncancel()
            elif task.cancelling():
                raise
        except Exception as error:
            status = call.status_of(error)
        finally:
            self.close_stream(call, status)
        return status

    def open_stream(self, call: Call, timeout: bytes) -> asyncio.Future[None] | None:
        """Count and check a streaming call. Return the future from `await_login`, if any.

        Raises EtcdError. In any case, `close_stream` must follow.
        """
        plan = call.plan
        plan.method.started += 1
        self._streams[call] = None
        call.sent_bytes = 0
        if self.taps and not call.has_one_request:  # otherwise `Requests` reports it with its keys
            call.report(OPENED, b"", OK, perf_counter())
        if self._stopped:
            raise EtcdError(STOPPED)
        (plan.calls or self._check_plan(plan, self._stream_clients))[0] += 1
        if plan.hasleader:
            self._require_leader()
        if self._restriction is not None:
            self._restriction(plan.method, None)
        if timeout or plan.timeout is not None:
            call.deadline = self._deadline(plan, timeout)
            self.deadlines.add(call)
        return None if plan.credentials is None else self.await_login(call)

    def close_stream(self, call: Call, status: Status) -> None:
        del self._streams[call]
        call.close(status)

    def parse_streamed(self, method: Method, payload: bytes) -> Any:
        """Count and parse a request of a streaming call. Raises EtcdError."""
        check_size(len(payload), self.max_recv_bytes)
        self.received_bytes += len(payload) + PREFIX_BYTES
        try:
            message = method.parse(payload)
        except DecodeError as error:
            text = f"grpc: failed to unmarshal the received message: {error}"
            raise EtcdError(Status(Code.INTERNAL, text)) from None
        method.received += 1
        return message

    def _unknown(self, path: str) -> Status:
        service, slash, name = path.removeprefix("/").rpartition("/")
        if not slash:
            text = f'malformed method name: "{path}"'
        elif any(method.service == service for method in self.methods.values()):
            text = f"unknown method {name} for service {service}"
        else:
            text = f"unknown service {service}"
        return Status(Code.UNIMPLEMENTED, text)


class _LocalCaller:
    """The caller of `GrpcRouter.invoke`."""

    def __init__(self, peer: str) -> None:
        self.peer = peer
        self.streams: dict[int, Any] = {}
        self.result: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def send_response(self, number: int, message: bytes) -> None:
        self.streams.clear()
        if not self.result.done():
            self.result.set_result(message)

    def refuse(self, number: int, status: Status) -> None:
        self.streams.clear()
        if not self.result.done():
            self.result.set_exception(EtcdError(status))

    def abort(self) -> None:
        if hasattr(self, "result") and not self.result.done():
            self.result.set_exception(ConnectionAbortedError("the call has failed"))


def _later(seconds: float, call: Callable[[], None]) -> None:
    asyncio.get_running_loop().call_later(seconds, call)


def _counter(clients: CallCounts, version: bytes) -> list[int]:
    """Return the call counter for a client API version, which must be UTF-8 (GEN-14)."""
    counter = clients.get(version)
    if counter is not None:
        return counter
    try:
        version.decode()
    except UnicodeDecodeError:
        raise EtcdError(INVALID_CLIENT_API_VERSION) from None
    if len(clients) >= MAX_CLIENT_VERSIONS:
        version = OTHER_VERSION
    return clients.setdefault(version, [0])


def require_voter(method: Method, message: Any) -> None:
    """Refuse a request (None for a stream) that a learner does not serve (GEN-15)."""
    if method.on_learner is None or not method.on_learner(message):
        raise EtcdError(NOT_SUPPORTED_FOR_LEARNER)
