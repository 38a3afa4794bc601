"""Pipelined calls with a single request, which need no task.

A JSON client renews a lease with a new call each time, so that must cost little more than a unary
call.
"""

from collections.abc import Callable

from kvstore.api.errors import Code, Status
from kvstore.server.client_port.calls import Call, Plan
from kvstore.server.client_port.exchange import Exchange, ShortExchange
from kvstore.server.client_port.messages import unframed
from kvstore.server.client_port.pipelined import Pipeline
from kvstore.server.gateway.status import OK_HEADERS
from kvstore.server.gateway.streams import JsonStream, SingleRequest, short_line
from kvstore.server.gateway.unary import Target
from kvstore.server.http2.sending import nothing


def start_renewal(target: Target, plan: Plan, exchange: ShortExchange, body: bytes) -> bool:
    """Serve a call by callbacks. Return False unless its body is one valid, flat object."""
    body = body.strip(b" \t\r\n")
    if not body or body.find(b"}") != len(body) - 1:
        return False
    message = target.converter.try_request(target.rpc, body)
    if message is None:
        return False
    exchange.work = duplex = _SingleDuplex(target, exchange, message)
    Pipeline(target.router, Call(plan, duplex, 0), duplex).begin(b"")
    return True


class _SingleDuplex:
    """The `Duplex` of such a call. It keeps the response until the call ends."""

    def __init__(self, target: Target, exchange: ShortExchange, message: bytes) -> None:
        self.peer = exchange.peer
        self.abort = exchange.connection.abort
        self.on_change: Callable[[], None] = nothing
        self.closed = self.full = False
        self._target = target
        self._exchange = exchange
        self._requests: list[bytes] | None = [message]
        self._responses: list[bytes] = []
        self._status: Status

    def take(self, most: int) -> list[bytes] | None:
        requests, self._requests = self._requests, None
        return requests

    def write(self, responses: bytes) -> None:
        self._responses += unframed(responses)

    def end(self, status: Status) -> None:
        exchange = self._exchange
        del self._exchange  # breaks a reference cycle
        if self.closed:
            return
        if status.code is Code.OK and len(self._responses) == 1:
            line = short_line(self._target.rpc.response, self._responses[0])
            exchange.reply(200, OK_HEADERS, line, as_chunk=True)
        else:
            self._status = status
            exchange.continue_with(self._end_as_stream)

    async def _end_as_stream(self, exchange: Exchange) -> None:
        target = self._target
        stream = JsonStream(
            target.rpc.response,
            exchange,
            SingleRequest(b""),
            target.converter,
            target.router.unread,
        )
        if self._responses:
            await stream.send(self._responses)
        await stream.end(self._status)

    def cancel(self) -> None:
        self.closed = True
        self.on_change()
