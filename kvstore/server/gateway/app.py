"""The JSON gateway: turns REST requests into calls of the registered RPCs (HTP-09 to HTP-13).

This application serves the paths under ``/v3/``, over HTTP/1.1, HTTP/2 and websockets. ``json_in``
reads requests, ``json_out`` and ``status`` write responses, and ``unary``, ``renewals`` and
``streams`` make the calls. Nothing here depends on a particular service.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from kvstore.api.errors import GATEWAY_COMMON_NAME, Code, EtcdError, Status
from kvstore.api.rpcs import Rpc
from kvstore.server.apply.checks import MAX_NESTED_OPS, max_operations
from kvstore.server.auth.checks import RULES, Access
from kvstore.server.client_port.calls import Plan
from kvstore.server.client_port.exchange import Exchange, ShortExchange, error, respond
from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.gateway.convert import Converter, count_values
from kvstore.server.gateway.metadata import call_metadata
from kvstore.server.gateway.renewals import start_renewal
from kvstore.server.gateway.routes import find_route, waits
from kvstore.server.gateway.status import error_response
from kvstore.server.gateway.streams import JsonStream, Requests, SingleRequest, too_long
from kvstore.server.gateway.unary import Target, UnaryCall, start_unary
from kvstore.server.gateway.uploads import JsonUpload, JsonUploads
from kvstore.server.gateway.websocket import open_websocket
from kvstore.server.http2.sending import NARROW_WINDOW
from kvstore.server.http2.upload_memory import BACKLOG_BYTES, POLL_S

if TYPE_CHECKING:
    from kvstore.server.client_port.websocket import Websocket

JSON_PER_BYTE: Final = 2
"""Bytes of JSON allowed for each byte of the longest gRPC message; base64 takes 4/3."""

JSON_PER_OPERATION: Final = 128
"""Further bytes for the field names of each operation that a raised ``--max-txn-ops`` adds."""

_NOT_FOUND: Final = Status(Code.NOT_FOUND, "Not Found")
_NOT_POST: Final = Status(Code.UNIMPLEMENTED, "Method Not Allowed")


def max_body_bytes(max_recv_bytes: int, max_txn_ops: int) -> int:
    """Return the size limit of a JSON request."""
    added_operations = max_operations(max_txn_ops) - MAX_NESTED_OPS
    return JSON_PER_BYTE * max_recv_bytes + JSON_PER_OPERATION * added_operations


class Gateway:
    """The gateway's HTTP application. Its limit on message size follows the router's."""

    def __init__(self, router: GrpcRouter, max_txn_ops: int) -> None:
        self._router = router
        self._max_body_bytes = max_body_bytes(router.max_recv_bytes, max_txn_ops)
        self._uploads = JsonUploads(router.upload_memory, self._max_body_bytes)
        self._converter = Converter(router.scheduler, max_txn_ops)
        self._backlog_lock = asyncio.Lock()

    async def __call__(self, exchange: Exchange) -> None:
        await self._router.scheduler.turn()
        try:
            fields = exchange.fields
            if exchange.is_websocket:
                fields = open_websocket(cast("Websocket", exchange))
            route = find_route(exchange.path)
            if route is None:
                raise EtcdError(_NOT_FOUND)
            if exchange.method != "POST" and not exchange.is_websocket:
                raise EtcdError(_NOT_POST)
            exchange.waits = exchange.is_websocket or waits(route)
            metadata = dict(call_metadata(fields))
            if exchange.common_name and self._lacks_token(route, metadata):
                await respond(exchange, error(400, GATEWAY_COMMON_NAME))
            else:
                await self._serve(route, exchange, metadata)
        except EtcdError as failure:
            await exchange.send_response(*error_response(failure.status))

    def _lacks_token(self, route: Rpc, metadata: Mapping[bytes, bytes]) -> bool:
        """Return whether a call needs a user and has no token. Certificates name no user here."""
        return (
            self._router.gatekeeper is not None
            and RULES[route.path].access is not Access.OPEN
            and metadata.keys().isdisjoint((b"token", b"authorization"))
        )

    async def _serve(self, route: Rpc, exchange: Exchange, metadata: Mapping[bytes, bytes]) -> None:
        router = self._router
        target = Target(router, self._converter, route, metadata)
        plan = router.plan(route.path, metadata)
        if isinstance(plan, Plan) and (plan.method.pipelined or plan.method.kind == "unary"):
            exchange.remember(partial(self._shortcut, target, plan))
        if route.client_streaming:
            requests: Requests | SingleRequest = Requests(
                route, exchange, self._max_body_bytes, self._converter
            )
        elif route.server_streaming:
            with self._uploads.begin(exchange) as upload:
                requests = SingleRequest(await self._read(route, exchange, upload))
        else:
            await self._serve_unary(target, exchange)
            return
        stream = JsonStream(route.response, exchange, requests, self._converter, router.unread)
        await stream.end(plan if isinstance(plan, Status) else await router.run(plan, stream))

    async def _serve_unary(self, target: Target, exchange: Exchange) -> None:
        with self._uploads.begin(exchange) as upload:
            message = await self._read(target.rpc, exchange, upload)
            if len(message) > NARROW_WINDOW:
                await self._wait_for_backlog()
        await UnaryCall(target, exchange.peer, message).answer(exchange)

    def _shortcut(self, target: Target, plan: Plan, exchange: ShortExchange, body: bytes) -> bool:
        """Serve a call without a task, unless this application would refuse it or hold it back."""
        if exchange.common_name and self._lacks_token(target.rpc, target.metadata):
            return False
        if len(body) > self._max_body_bytes or (len(body) > NARROW_WINDOW and self._has_backlog()):
            return False
        start = start_renewal if plan.method.pipelined else start_unary
        return start(target, plan, exchange, body)

    def _has_backlog(self) -> bool:
        return self._router.upload_memory.backlog() >= BACKLOG_BYTES

    async def _wait_for_backlog(self) -> None:
        """Hold a long request back while the backlog is full, as for gRPC, to avoid a refusal."""
        async with self._backlog_lock:
            while self._has_backlog():
                await asyncio.sleep(POLL_S)

    async def _read(self, route: Rpc, exchange: Exchange, upload: JsonUpload) -> bytes:
        """Return the request in a body, serialized. Raises EtcdError."""
        value_count = 0
        while piece := await upload.read():
            if len(upload.data) > self._max_body_bytes:
                raise too_long(self._max_body_bytes)
            value_count += count_values(piece)
            self._converter.check_values(route, value_count)
            if exchange.is_websocket:
                break
            await self._router.scheduler.turn()  # many small pieces may arrive at once
        body, upload.data = bytes(upload.data), bytearray()
        return await self._converter.request(route, body)
