"""Records the calls of a run as they go over the wire, for `checkers.calls`.

Operations do not show them all: one may make several calls, log in, or take an error as its answer.
So the calls are observed on the channels, where no workload or fault can leave one out.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import Message

from jepsen.checkers.calls import OPERATOR, RUN
from jepsen.checkers.explanations import DECISIVE_FIELDS, by_fault
from jepsen.history import CallCount, CallError, Record
from kvstore.api.rpcs import find_rpc
from kvstore.client import Rpcs
from kvstore.cluster.credentials.rpc_errors import error_text
from kvstore.pb import rpc_pb2

_sender: ContextVar[str] = ContextVar("sender", default=RUN)


@contextlib.contextmanager
def sent_by(workload: str) -> Iterator[None]:
    """Attribute calls to a workload, also those of the tasks that begin meanwhile."""
    token = _sender.set(workload)
    try:
        yield
    finally:
        _sender.reset(token)


class CallLog:
    """Adds a `CallCount` for each RPC to a history, and a `CallError` for each error.

    An error that any fault explains is added only once for each RPC. Such errors, mostly stale
    tokens, can outnumber the operations.

    Faults call from their own threads, so all methods are thread-safe.

    Attributes:
        absent: the RPCs that the server's version lacks. Set it before the first call.
        is_kvstore: whether the server must keep kvstore's rules. Set it before the first call.
        limits: texts of the errors that the members' flags explain. They are not recorded.
    """

    def __init__(self, records: list[Record], now: Callable[[], int]) -> None:
        self.absent: frozenset[str] = frozenset()
        self.is_kvstore = True
        self.limits: list[str] = []
        self._records = records
        self._now = now
        self._counts: dict[str, CallCount] = {}
        self._explained: set[tuple[str, str]] = set()
        self._lock = threading.Lock()
        self._is_closed = False

    def rpcs(self, channel: Any, member: str) -> Rpcs:
        """Return the RPCs of an asynchronous channel, with their calls recorded."""
        return _LoggedRpcs(channel, partial(self._begin, member))

    def interceptor(self, member: str) -> grpc.UnaryUnaryClientInterceptor:
        """Return an interceptor that records the calls on a blocking channel as the operator's."""
        return _Interceptor(partial(self._begin, member, sender=OPERATOR))

    def have_all_succeeded(self) -> bool:
        """Return whether each RPC that was sent has succeeded."""
        with self._lock:
            return all(count.succeeded for count in self._counts.values())

    def close(self) -> None:
        """Ignore further calls and responses, so that the history no longer changes."""
        with self._lock:
            self._is_closed = True

    def _begin(self, member: str, rpc: str, request: Message | None, sender: str = "") -> _Call:
        with self._lock:
            now = self._now()
            if not self._is_closed:
                if rpc not in self._counts:
                    self._counts[rpc] = CallCount(
                        rpc, now, now, absent=rpc in self.absent, is_kvstore=self.is_kvstore
                    )
                    self._records.append(self._counts[rpc])
                self._counts[rpc].sent += 1
                self._counts[rpc].end = now
        return _Call(self, rpc, sender or _sender.get(), member, request, now)

    def _add_success(self, call: _Call) -> None:
        with self._lock:
            if not self._is_closed:
                self._counts[call.rpc].succeeded += 1

    def _add_error(self, call: _Call, error: str) -> None:
        if (call.rpc, error) in self._explained or any(text in error for text in self.limits):
            return
        if by_fault(error):
            self._explained.add((call.rpc, error))
        fields = sorted(DECISIVE_FIELDS.intersection(_field_names(call.request)))
        record = CallError(
            call.rpc, call.sender, call.member, call.start, self._now(), error, fields
        )
        with self._lock:
            if not self._is_closed:
                self._records.append(record)


@dataclass(slots=True)
class _Call:
    """A call that was sent. If its client abandons it, it neither succeeds nor fails."""

    log: CallLog
    rpc: str
    sender: str
    member: str
    request: Message | None
    start: int
    has_succeeded: bool = False

    def succeed(self) -> None:
        if not self.has_succeeded:
            self.has_succeeded = True
            self.log._add_success(self)

    def fail(self, error: str) -> None:
        self.log._add_error(self, error)


_Begin = Callable[[str, Message | None], _Call]


def _field_names(value: Any) -> Iterator[str]:
    """Yield the names of the fields that are set in a message, at any depth."""
    if isinstance(value, Message):
        for field, content in value.ListFields():
            yield field.name
            if field.message_type is not None:
                for part in [content] if isinstance(content, Message) else content:
                    yield from _field_names(part)


class _LoggedRpcs(Rpcs):
    def __init__(self, channel: Any, begin: _Begin) -> None:
        super().__init__(channel)
        self._begin = begin

    def __missing__(self, name: str) -> Any:
        logged = self._open if find_rpc(name).server_streaming else self._call
        self[name] = partial(logged, name, super().__missing__(name))
        return self[name]

    async def _call(self, rpc: str, send: Any, request: Message, **options: Any) -> Any:
        call = self._begin(rpc, request)
        try:
            response = await send(request, **options)
        except grpc.RpcError as error:
            call.fail(error_text(error))
            raise
        call.succeed()
        return response

    def _open(self, rpc: str, send: Any, request: Message | None = None, **options: Any) -> _Stream:
        stream = send(**options) if request is None else send(request, **options)
        return _Stream(stream, self._begin(rpc, request))


class _Stream:
    """A stream of grpc.aio. It succeeds with its first response, or as RangeStream with its end."""

    def __init__(self, stream: Any, call: _Call) -> None:
        self._stream = stream
        self._call = call
        self._has_failed = False
        self._cancelled_watches: set[int] = set()

    async def write(self, request: Message) -> None:
        if isinstance(request, rpc_pb2.WatchRequest) and request.HasField("cancel_request"):
            self._cancelled_watches.add(request.cancel_request.watch_id)
        with self._recording_error():
            await self._stream.write(request)

    async def read(self) -> Any:
        with self._recording_error():
            response = await self._stream.read()
        if isinstance(response, rpc_pb2.WatchResponse) and response.canceled:
            self._check_cancellation(response)
        elif (response is grpc.aio.EOF) == (self._call.rpc == "KV/RangeStream"):
            self._call.succeed()
        return response

    def cancel(self) -> None:
        self._stream.cancel()

    def __aiter__(self) -> _Stream:
        return self

    async def __anext__(self) -> Any:
        if (response := await self.read()) is grpc.aio.EOF:
            raise StopAsyncIteration
        return response

    def _check_cancellation(self, response: rpc_pb2.WatchResponse) -> None:
        """Record an error, unless the client or a compaction has ended the watch."""
        was_requested = not response.created and response.watch_id in self._cancelled_watches
        if not (was_requested or response.compact_revision):
            self._call.fail(f"watch cancelled: {response.cancel_reason or 'no reason given'}")

    @contextlib.contextmanager
    def _recording_error(self) -> Iterator[None]:
        try:
            yield
        except grpc.RpcError as error:
            if not self._has_failed:  # the reader and the writer both get it
                self._has_failed = True
                self._call.fail(error_text(error))
            raise


class _Interceptor(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):  # type: ignore[misc]
    def __init__(self, begin: _Begin) -> None:
        self._begin = begin

    def intercept_unary_unary(self, continuation: Any, details: Any, request: Message) -> Any:
        call = self._begin(details.method.removeprefix("/").removeprefix("etcdserverpb."), request)
        future = continuation(details, request)
        future.add_done_callback(partial(_record_end, call))
        return future

    intercept_unary_stream = intercept_unary_unary


def _record_end(call: _Call, future: grpc.Future) -> None:
    if future.cancelled():
        return
    if (error := future.exception()) is None:
        call.succeed()
    elif isinstance(error, grpc.RpcError):
        call.fail(error_text(error))
