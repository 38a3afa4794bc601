"""Routes the requests of a port: gRPC calls to the router, all others to an HTTP application.

The route is chosen once for each distinct header section, and cached in `http2.head.HeadCache`.
"""

import asyncio
import logging
from collections.abc import Coroutine
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, Final

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.server.client_port.calls import Call, Plan
from kvstore.server.client_port.connection import RESPONSE_HEADERS, GrpcConnection
from kvstore.server.client_port.exchange import Exchange, HttpApp, error, respond
from kvstore.server.client_port.http1_heads import RequestHeads
from kvstore.server.client_port.messages import (
    PREFIX_BYTES,
    only_message,
    read_prefix,
    status_fields,
)
from kvstore.server.client_port.pipelined import Pipeline
from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.client_port.streams import Http2Exchange, RpcDuplex, RpcStream
from kvstore.server.containment import Owner, contain
from kvstore.server.cycles import drop_cancellation
from kvstore.server.http2.connection import UNLIMITED
from kvstore.server.http2.frames import ConnectionFailure
from kvstore.server.http2.head import Head, HeadCache
from kvstore.server.http2.hpack import literal
from kvstore.server.http2.sending import Stream
from kvstore.server.http2.upload_memory import without_services
from kvstore.server.scheduling.scheduler import Scheduler

_GRPC: Final = b"application/grpc"
_NOT_POST: Final = Status(Code.INTERNAL, "gRPC requests must use the POST method")

CANCEL_WAIT_S: Final = 1.0
"""Time for cancelled tasks to end, seconds."""

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Refusal:
    """The error for a gRPC request with an unknown path, or a wrong method or content type."""

    status: Status
    http_status: int = 200


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits and keepalive settings for each client connection.

    Attributes:
        max_streams: open streams of one connection.
        ping_s: least time between two pings of a client without TLS, seconds; 0 allows any number.
        keepalive_s: time after which a silent client is pinged; 0: never.
        keepalive_timeout_s: time for the client to acknowledge that ping; 0: no pings.
        names_users: whether the common name of a client's certificate identifies a user.
        body_bytes: raises the limit on HTTP/1.1 bodies and websocket messages to this size.
    """

    max_streams: int = UNLIMITED
    ping_s: float = 0.0
    keepalive_s: float = 0.0
    keepalive_timeout_s: float = 20.0
    names_users: bool = False
    body_bytes: int = 0


def _expected_size(prefix: bytearray) -> int:
    """Return the size of a unary call's body by its prefix, or 0 if that is incomplete."""
    return PREFIX_BYTES + int(read_prefix(prefix)[1]) if len(prefix) >= PREFIX_BYTES else 0


class Site:
    """The gRPC router and the HTTP application of a port.

    Attributes:
        heads, http1_heads: caches of the header sections that clients have sent.
        http: serves everything that is not gRPC.
        limits: apply to each connection.
        upload_memory: bounds the memory of incomplete requests.
        unread_responses: bounds the memory of large unary responses, if it serves any.
    """

    def __init__(
        self, http: HttpApp, router: GrpcRouter | None = None, limits: Limits | None = None
    ) -> None:
        self.http = http
        self.heads = HeadCache(self._route)
        self.http1_heads = RequestHeads()
        self.limits = limits or Limits()
        self._router = router
        self.upload_memory = router.upload_memory if router is not None else without_services()
        self.unread_responses = router.unread if router is not None else None
        self._tasks: set[asyncio.Task[None]] = set()

    def _route(self, head: Head) -> None:
        """Decide how requests with this header section are served."""
        if self._router is None:
            return
        metadata = dict(reversed(head.fields))  # as in Go's servers, the first value counts
        content_type = metadata.get(b"content-type", b"").partition(b";")[0].strip().lower()
        path = head.path.decode("utf-8", "replace")
        if content_type.partition(b"+")[0] != _GRPC:  # etcd reads every subtype as protobuf
            if path in self._router.methods or content_type.startswith(_GRPC):
                text = content_type.decode("utf-8", "replace")
                status = f'invalid gRPC request content-type "{text}"'
                head.plan = Refusal(Status(Code.INVALID_ARGUMENT, status), 415)
            return
        if head.method != b"POST":
            head.plan = Refusal(_NOT_POST, 405)
            return
        plan = self._router.plan(path, metadata)
        if isinstance(plan, Status):
            head.plan = Refusal(plan)
            return
        head.plan = plan
        head.streamed = plan.method.kind != "unary"
        head.can_end_early = self._is_refused
        head.expected = _expected_size

    def _is_refused(self, prefix: bytearray) -> bool:
        """Return whether the beginning of a unary call's body shows that the call will fail."""
        assert self._router is not None
        if len(prefix) < PREFIX_BYTES:
            return False
        size: int = read_prefix(prefix)[1]
        return size > self._router.max_recv_bytes or len(prefix) > PREFIX_BYTES + size

    def common_name(self, transport: asyncio.BaseTransport) -> str:
        """Return the name in the client's certificate if it stands for a user, else ""."""
        return (self.limits.names_users and transport.get_extra_info("peercert_cn")) or ""

    def failed(self, failure: ConnectionFailure, peer: str) -> None:
        """Count a connection that ended because of its client."""
        log.info("ended a connection", extra={"remote": peer, "reason": str(failure)})
        if self._router is not None:
            self._router.broken_rules[failure.code.name] += 1

    def unread(self, size: int, peer: str) -> None:
        """Count a connection that ended with `size` bytes of requests behind unread responses."""
        log.warning(
            "ended a connection whose client does not read its answers",
            extra={"remote": peer, "buffered-bytes": size},
        )
        if self._router is not None:
            self._router.unread_connections += 1

    def serve(
        self, connection: GrpcConnection, scheduler: Scheduler | None = None, *, secure: bool
    ) -> bool:
        """Serve a connection's pending requests: at least one, more while the time slice lasts.

        Returns whether requests remain.
        """
        router = self._router
        requests = connection.take_requests()
        for served, (number, ((head, timeout), body)) in enumerate(requests.items()):
            if served and scheduler is not None and not scheduler.has_time():
                connection.return_requests(dict(islice(requests.items(), served, None)))
                return True
            plan = head.plan
            if type(body) is Stream:
                self._serve_stream(connection, body, plan, timeout, secure=secure)
                continue
            assert router is not None and type(body) is bytes
            if len(body) >= PREFIX_BYTES and read_prefix(body) == (0, len(body) - PREFIX_BYTES):
                router.call(plan, connection, number, timeout, body[PREFIX_BYTES:])
                continue
            try:
                message = only_message(body, router.max_recv_bytes, plan.encoding)
            except EtcdError as failure:
                router.refuse(plan, connection, number, failure.status)
            else:
                router.call(plan, connection, number, timeout, message)
        return False

    def _serve_stream(
        self,
        connection: GrpcConnection,
        stream: Stream,
        plan: Plan | Refusal | None,
        timeout: bytes,
        *,
        secure: bool,
    ) -> None:
        if type(plan) is Refusal:
            status = literal(b":status", b"%d" % plan.http_status)
            stream.finish(status + RESPONSE_HEADERS[1:] + status_fields(plan.status))
        elif type(plan) is Plan:
            assert self._router is not None
            limit = self._router.max_recv_bytes
            if plan.method.pipelined:
                duplex = RpcDuplex(connection, stream, limit, plan.encoding)
                Pipeline(self._router, Call(plan, duplex, 0), duplex).begin(timeout)
                return
            call = RpcStream(connection, stream, limit, plan.encoding, self._router.unread)
            call.task = self.run(connection, self._serve_call(plan, call, timeout))
        else:
            exchange = Http2Exchange(stream, connection.peer, secure=secure)
            exchange.common_name = connection.common_name
            exchange.task = self.run(connection, self.serve_http(exchange))

    def run(self, owner: Owner, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a task for a connection. If the task fails, the connection is aborted."""
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(partial(contain, owner, self._ended))
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        drop_cancellation(task)
        if not task.cancelled():
            task.result()

    async def _serve_call(self, plan: Plan, call: RpcStream, timeout: bytes) -> None:
        assert self._router is not None
        call.end(await self._router.run(plan, call, timeout))

    async def serve_http(self, exchange: Exchange, app: HttpApp | None = None) -> None:
        """Serve a request that is not gRPC.

        If the application fails, only a GET is answered with 500: any other may have had an effect.
        """
        try:
            await (app or self.http)(exchange)
        except Exception:
            if exchange.started or exchange.method != "GET":
                raise
            log.exception("GET %s failed", exchange.path)
            await respond(exchange, error(500, "Internal Server Error"))

    async def end(self) -> None:
        """Cancel the running request tasks, and wait for them to end."""
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=CANCEL_WAIT_S)
