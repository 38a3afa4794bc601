"""A gRPC channel to a simulated member: what `jepsen.rounds.client.Connection` needs of grpc.aio.

So every workload runs as it does against real processes, and the oracle checks each response before
the client sees it. Deadlines and the ``hasleader`` header are drawn for each call.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any, Final, cast

import grpc
import grpc.aio

from jepsen.simulator.auth_oracle import AuthOracle, AuthRequest
from jepsen.simulator.calls import call_to, unary
from jepsen.simulator.checks import Checks
from jepsen.simulator.oracle import KeepAliveOracle, Oracle, WatchOracle
from jepsen.simulator.plan import Plan
from kvstore.api.errors import Code, Status
from kvstore.testing.simulation.machines.aio import SimEventLoop, fail, new_event_loop, succeed
from kvstore.testing.simulation.machines.loop import Loop, Process, Violation
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.rpc import OK

TIMEOUT_S: Final = 3.0
"""The client's timeout. A member responds sooner, unless it is dead or paused."""
DEADLINE_CHANCE: Final = 0.1
"""Share of the unary calls that send a deadline to the server."""
_TIMED_OUT: Final = Status(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
_HAS_LEADER: Final = {"hasleader": "true"}
_CODES: Final = {code.value[0]: code for code in grpc.StatusCode}
_STREAM_ORACLES: Final[dict[str, type[WatchOracle | KeepAliveOracle]]] = {
    "Watch": WatchOracle,
    "LeaseKeepAlive": KeepAliveOracle,
}
"""The oracle for each kind of stream. Other streams are left to their workload's checker."""


def _error(status: Status) -> grpc.aio.AioRpcError:
    empty = grpc.aio.Metadata()
    return grpc.aio.AioRpcError(_CODES[status.code], empty, empty, details=status.message)


@dataclass(slots=True)
class World:
    """The state that all clients share, and their event loop."""

    plan: Plan
    loop: Loop
    nodes: Sequence[Node]
    checks: Checks
    aio: SimEventLoop = field(init=False)
    oracle: Oracle = field(init=False)
    stopped: bool = False
    """Whether clients have stopped sending requests. Watchers continue."""
    pause_factor: float = 1.0
    """Multiplies the clients' pauses between requests."""
    _sped_up: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self.aio = new_event_loop(self.loop, Process(), "clients")
        self.oracle = Oracle(self.loop, self.checks)

    async def pause(self, seconds: float) -> None:
        """Sleep for `seconds` times `pause_factor`, or until `speed_up` is called."""
        if self.pause_factor == 1.0:
            await asyncio.sleep(seconds)
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds * self.pause_factor):
                await self._sped_up.wait()

    def slow_down(self, pause_factor: float) -> None:
        self.pause_factor = pause_factor
        self._sped_up.clear()

    def speed_up(self) -> None:
        """Restore the usual request rate, and wake the sleeping clients."""
        self.pause_factor = 1.0
        self.aio.enter(self._sped_up.set)


class Channel:
    def __init__(self, world: World, client: str, node: Node, random: Random) -> None:
        self.world = world
        self.client = client
        self.node = node
        self._random = random

    def unary_unary(
        self, path: str, request_serializer: Any, response_deserializer: Any
    ) -> Callable[..., Awaitable[Any]]:
        world = self.world
        client = self.client
        node = self.node
        random = self._random

        async def call(request: Any, timeout: float) -> Any:
            response: asyncio.Future[Any] = world.aio.create_future()
            deadline_s = (
                random.uniform(0.05, TIMEOUT_S) if random.random() < DEADLINE_CHANCE else 0.0
            )
            metadata = _HAS_LEADER if random.random() < 0.5 else {}
            sent = world.oracle.note_request(client, node, request, deadline=deadline_s > 0)
            rights = world.checks.rights
            auth_request = (
                rights.note_request(client, node, request) if rights is not None else None
            )

            def done(status: Status, body: bytes) -> None:
                if response.done():
                    return
                world.loop.trace(f"{client} {status.message}")
                if rights is not None and auth_request is not None:
                    rights.check_response(auth_request, "" if status == OK else status.message)
                if status == OK:
                    world.oracle.check_response(sent, response_deserializer(body))
                    world.aio.deliver(partial(succeed, response, response_deserializer(body)))
                else:
                    world.oracle.check_error(sent, status)
                    world.aio.deliver(partial(fail, response, _error(status)))

            exchange = unary(
                world.loop,
                node,
                path,
                client,
                request_serializer(request),
                done,
                metadata=metadata,
                timeout_s=deadline_s,
            )
            timer = world.aio.call_later(
                min(timeout, TIMEOUT_S), fail, response, _error(_TIMED_OUT)
            )
            try:
                return await response
            finally:
                timer.cancel()
                exchange.cancel()

        return call

    def stream_stream(
        self, path: str, request_serializer: Any, response_deserializer: Any
    ) -> Callable[..., Call]:
        return partial(Call, self, path, request_serializer, response_deserializer)

    def unary_stream(
        self, path: str, request_serializer: Any, response_deserializer: Any
    ) -> Callable[[Any], Call]:

        def call(request: Any) -> Call:
            opened = Call(self, path, request_serializer, response_deserializer)
            opened.send_only(request)
            return opened

        return call

    async def close(self) -> None:
        """Do nothing: there is no connection without a call."""


class Call:
    """A streaming call with grpc.aio's interface. The server blocks until the client reads."""

    def __init__(
        self,
        channel: Channel,
        path: str,
        serialize: Any,
        parse: Any,
        timeout: float | None = None,
        *,
        metadata: Sequence[tuple[str, str]] | None = None,
    ) -> None:
        world = channel.world
        client = channel.client
        node = channel.node
        self._world = world
        self._client = client
        self._node = node
        self._name = path.rpartition("/")[2]
        self._serialize = serialize
        self._parse = parse
        oracle = _STREAM_ORACLES.get(self._name)
        self._oracle = oracle(client, node, world.checks) if oracle else None
        self._messages: deque[Any] = deque()
        self._status: Status | None = None
        self._reader: asyncio.Future[None] | None = None
        self._credentials = node.observer.credentials(client)
        self._auth_requests: deque[AuthRequest | None] = deque()
        self._exchange = call_to(node)(
            world.loop,
            node,
            path,
            client,
            # Require a leader, or a stream would hang on a member that is unaware of its removal.
            metadata={**(_HAS_LEADER if metadata is None else dict(metadata)), **self._credentials},
            on_message=self._on_message,
            on_end=self._end,
        )
        self._exchange.read_slowly(self._wake)
        if timeout is not None:
            world.aio.call_later(min(timeout, TIMEOUT_S), self._expire)

    async def write(self, request: Any) -> None:
        """Send a request. Raises asyncio.InvalidStateError if the call has ended."""
        if self._exchange.ended:
            raise asyncio.InvalidStateError
        if self._oracle:
            self._oracle.sent(request)
        rights = self._world.checks.rights
        if rights is not None and self._name == "Watch" and request.HasField("create_request"):
            create = request.create_request
            valid = create.start_revision >= 0  # a negative revision is refused for any user
            self._auth_requests.append(
                rights.note_request(self._client, self._node, create) if valid else None
            )
        self._exchange.send(self._serialize(request))

    def send_only(self, request: Any) -> None:
        self._exchange.send(self._serialize(request), last=True)

    async def read(self) -> Any:
        """Return the next message, or EOF. Raises grpc.RpcError."""
        while not self._messages:
            if self._status is not None:
                if self._status == OK:
                    return grpc.aio.EOF
                raise _error(self._status)
            if not self._exchange.read_next():
                self._reader = self._world.aio.create_future()
                await self._reader
        return self._messages.popleft()

    def __aiter__(self) -> Call:
        return self

    async def __anext__(self) -> Any:
        message = await self.read()
        if message is grpc.aio.EOF:
            raise StopAsyncIteration
        return message

    def cancel(self) -> None:
        self._exchange.cancel()

    def _on_message(self, message: bytes) -> None:
        response = self._parse(message)
        refusal = getattr(response, "cancel_reason", "")
        if not refusal.startswith("rpc error"):
            refusal = ""
        try:
            auth_request = (
                self._auth_requests.popleft() if self._auth_requests and response.created else None
            )
            if auth_request is not None:
                cast(AuthOracle, self._world.checks.rights).check_response(auth_request, refusal)
            if refusal:  # treat a refused watch like a failed call
                self._exchange.cancel()
                self._end(Status(Code.PERMISSION_DENIED, refusal))
                return
            if self._oracle:
                self._oracle.check_response(response)
        except Violation as violation:  # if it were raised, the client might catch it
            self._world.loop.fail(violation)
        self._messages.append(response)

    def _expire(self) -> None:
        if not self._exchange.ended:
            self._exchange.cancel()
            self._end(_TIMED_OUT)

    def _end(self, status: Status) -> None:
        self._node.observer.count(f"{self._name} ended: {status.message}")
        self._node.observer.heard(self._client, self._credentials, status.message)
        self._status = status
        self._wake()

    def _wake(self) -> None:
        if self._reader is not None:
            reader, self._reader = self._reader, None
            self._world.aio.deliver(partial(succeed, reader, None))
