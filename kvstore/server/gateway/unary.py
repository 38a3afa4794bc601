"""Unary calls: one JSON request, one JSON response.

Like a gRPC call, a call with a short request and a short response needs no task and no future.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from kvstore.api.errors import EtcdError, Status
from kvstore.api.rpcs import Rpc
from kvstore.pb.rpc_pb2 import RangeRequest
from kvstore.server.client_port.calls import Plan
from kvstore.server.client_port.exchange import Exchange, ShortExchange
from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.containment import Owner
from kvstore.server.gateway.convert import (
    INLINE_RESPONSE_BYTES,
    STEP_BYTES,
    Converter,
    short_response,
)
from kvstore.server.gateway.status import OK_HEADERS, error_response


@dataclass(frozen=True, slots=True)
class Target:
    """What the calls with one path and equal metadata share."""

    router: GrpcRouter
    converter: Converter
    rpc: Rpc
    metadata: Mapping[bytes, bytes]


def start_unary(target: Target, plan: Plan, exchange: ShortExchange, body: bytes) -> bool:
    """Serve a call by callbacks. Return False if its body is invalid, or slow to convert."""
    message = target.converter.try_request(target.rpc, body)
    if message is None:
        return False
    UnaryCall(target, exchange.peer, message).start(plan, exchange)
    return True


class UnaryCall:
    """One call. For the router, it is the `Caller`."""

    __slots__ = ("_connection", "_exchange", "_message", "_response", "_target", "peer", "streams")

    def __init__(self, target: Target, peer: str, message: bytes) -> None:
        self.peer = peer
        self.streams: dict[int, Any] = {}
        self._target = target
        self._message = message
        self._response: bytes | None = None
        self._exchange: ShortExchange
        self._connection: Owner

    def start(self, plan: Plan, exchange: ShortExchange) -> None:
        self._exchange = exchange
        self._connection = exchange.connection
        exchange.work = self
        self._target.router.call(plan, self, 0, b"", self._message)

    def send_response(self, number: int, message: bytes) -> None:
        exchange = self._release()
        if len(message) <= INLINE_RESPONSE_BYTES:
            exchange.reply(200, OK_HEADERS, short_response(self._target.rpc.response, message))
            return
        self._response = message
        exchange.continue_with(self.answer)

    def refuse(self, number: int, status: Status) -> None:
        self._release().reply(*error_response(status))

    def abort(self) -> None:
        self._connection.abort()

    def cancel(self) -> None:
        for call in self.streams.values():
            call.leave()
        self._release()

    def _release(self) -> ShortExchange:
        """Break the reference cycles of a call that is over, and return its exchange."""
        exchange = self._exchange
        del self._exchange
        self.streams.clear()
        return exchange

    async def answer(self, exchange: Exchange) -> None:
        """Serve the call in a task, or what remains of it after `start`."""
        try:
            body = await self._convert()
        except EtcdError as failure:
            await exchange.send_response(*error_response(failure.status))
            return
        with self._target.router.unread.sending(exchange, body):
            await exchange.send_response(200, OK_HEADERS, body)

    async def _convert(self) -> bytes:
        """Return the response as JSON. Raises EtcdError."""
        converter = self._target.converter
        rpc = self._target.rpc
        response, self._response = self._response, None
        if response is None:
            response = await self._invoke()
        size = len(response)
        if size < STEP_BYTES:
            await converter.scheduler.turn()
            return short_response(rpc.response, response)
        if rpc.request is RangeRequest and converter.is_crowded(size):
            response = b""  # reading is much faster than converting, so read again at its turn
        async with converter.turn(size):
            return await converter.response(rpc.response, response or await self._invoke())

    async def _invoke(self) -> bytes:
        target = self._target
        return await target.router.invoke(
            target.rpc.path, target.metadata, self._message, self.peer
        )
