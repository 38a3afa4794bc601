"""Send a request to whichever member can serve it, with a valid token.

All calls use one member until it fails. A write moves on only if it certainly had no effect.
"""

from __future__ import annotations

import contextlib
import logging
import math
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic
from typing import Any, Final, TypeVar

import grpc

from kvstore.client import errors
from kvstore.client.channels import Rpcs, dial, load_credentials
from kvstore.client.endpoints import Endpoint, parse_endpoints
from kvstore.client.errors import ClientError, Closed, OutcomeUnknown, Unavailable, Unreachable
from kvstore.client.policy import Policy
from kvstore.client.runtime import Metadata, Runtime
from kvstore.client.settings import DIAL_TIMEOUT_S, Settings
from kvstore.errors import AUTH_NOT_ENABLED, NOT_SUPPORTED_FOR_LEARNER
from kvstore.pb import health_pb2, rpc_pb2

T = TypeVar("T")
log: Final = logging.getLogger("kvstore.client")

PAUSE_S: Final = 0.05
"""Pause after all endpoints have failed, before they are tried again."""
MAX_PAUSE_S: Final = 0.5
FRESH_S: Final = 1.0
"""A member that has not answered for this long is checked before it gets a request."""
MIN_ATTEMPT_S: Final = 0.5
"""A write that is sent with less time left would needlessly end with an unknown outcome."""
MAX_ATTEMPT_S: Final = 1e8
"""grpcio takes an infinite timeout for one that has passed."""
MAX_LOGINS: Final = 4
"""For one call. Each change of users or roles outdates a JWT, so one login may not be enough."""
_CHECK: Final = "grpc.health.v1.Health/Check"
_CHECK_REQUEST: Final = health_pb2.HealthCheckRequest()
_NEEDS_LEADER: Final = (("hasleader", "true"),)


class Member:
    """One endpoint, and what is known about the server behind it."""

    def __init__(self, endpoint: Endpoint, settings: Settings) -> None:
        self.target = endpoint.target
        self.credentials = load_credentials(endpoint, settings.tls)
        self.rpcs: dict[bool, Rpcs] = {}
        """See `Connection.stub`."""
        self.has_answered = self.disconnected = False
        self.fresh_until = -math.inf
        self.current_at = -math.inf
        """When it last served a watch's linearizable read."""
        self.orders_progress: bool | None = None
        """See `watch.orders_progress`."""


class _Token:
    """The metadata of calls with one token, or with none."""

    def __init__(self, runtime: Runtime, text: str = "") -> None:
        pairs = (("token", text),) if text else ()
        self.plain = runtime.metadata(*pairs)
        self.needs_leader = runtime.metadata(*pairs, *_NEEDS_LEADER)


class _Retries:
    """The time budget of one call, and the error to report if it runs out."""

    def __init__(
        self, started: float, timeout_s: float, settings: Settings, members: list[Member]
    ) -> None:
        self._timeout_s, self._dial_timeout_s = timeout_s, settings.dial_timeout_s
        self._started, self._members = started, members
        self._deadline = self._started + timeout_s
        self._answer: grpc.RpcError | None = None
        self.failures = 0

    def time_left(self) -> float:
        left = max(self._deadline - monotonic(), MIN_ATTEMPT_S)
        return min(left, self._timeout_s, MAX_ATTEMPT_S)

    def failed(self, error: grpc.RpcError, member: Member, refund_s: float) -> float:
        """Return how long to pause before the next attempt, or raise Unavailable.

        Args:
            refund_s: time spent on finding that a member is silent. Each member is refunded once.
        """
        now = monotonic()
        self.failures += 1
        if self.failures < len(self._members):
            self._deadline += refund_s
        if not member.disconnected:
            self._answer = error
        tried_all = self.failures % len(self._members) == 0
        if self._answer is None:
            over = tried_all and now >= self._started + self._dial_timeout_s
        else:
            over = now >= self._deadline
        if over:
            kind, cause = (Unavailable, self._answer) if self._answer else (Unreachable, error)
            targets = ", ".join(member.target for member in self._members)
            hint = f"endpoints: {targets}{errors.tls_hint(cause, bool(member.credentials))}"
            raise kind(str(cause.details()), cause.code(), hint) from cause
        return min(PAUSE_S + (now - self._started) / 20, MAX_PAUSE_S) if tried_all else 0


class Connection:
    """The channels and the login of one client."""

    def __init__(self, settings: Settings, runtime: Runtime) -> None:
        self.settings, self.runtime = settings, runtime
        self._members = [Member(e, settings) for e in parse_endpoints(settings.endpoints)]
        self._current = self._members[0]
        self._several = len(self._members) > 1
        self._check_s = min(settings.dial_timeout_s or DIAL_TIMEOUT_S, MAX_ATTEMPT_S)
        self._channels: dict[tuple[Member, bool], Any] = {}
        self._dialing, self._logging_in = threading.RLock(), threading.Lock()
        self._token = None if settings.user else _Token(runtime)
        """None while a login is due."""
        self._changed = runtime.condition()
        self.closed = False
        self._closers: set[Callable[[], None]] = set()

    async def fail_over(
        self,
        attempt: Callable[[Member, Metadata, float], Awaitable[T]],
        policy: Policy,
        timeout_s: float | None = None,
        attempt_s: float = MAX_ATTEMPT_S,
    ) -> T:
        """Try one member after the other. Raises ClientError.

        Args:
            attempt: sends the request to a member, with metadata and a timeout.
            attempt_s: time allowed for each attempt. It grows with every timeout, in case the whole
                cluster is slow.
        """
        # Every call passes here, so `_Retries` exists only after a failure.
        several, retries, logins = self._several, None, 0
        timeout_s = timeout_s or self.settings.timeout_s
        limit_s = timeout_s if timeout_s < attempt_s else attempt_s
        # A read does not wait long for the first member while others may be well.
        read_s = self._check_s if several and self._check_s < limit_s else limit_s
        while True:
            member, token, sent, began = self._current, self._token, False, monotonic()
            try:
                if several and began > member.fresh_until:
                    await self.check(member, min(self._check_s, attempt_s))
                if token is None:
                    token = await self._log_in(member, read_s)
                metadata, sent = token.needs_leader if policy.needs_leader else token.plain, True
                result = await attempt(member, metadata, read_s if policy.repeatable else limit_s)
            except grpc.RpcError as error:
                if self.needs_login(error) and (logins := logins + 1) <= MAX_LOGINS:
                    self._forget(token)
                    continue
                retries = retries or _Retries(began, timeout_s, self.settings, self._members)
                if timed_out := error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                    attempt_s *= 1.25
                    if sent and retries.time_left() <= MIN_ATTEMPT_S:
                        self._forget(token)  # a restored cluster waits for its index (AUT-13)
                self._raise_if_final(error, member, wrote=sent and not policy.repeatable)
                silent = timed_out and not sent and not member.has_answered
                member.disconnected = silent or errors.never_sent(error)
                refund_s = 0 if sent and retries.failures else monotonic() - began
                if pause_s := retries.failed(error, member, refund_s):
                    await self._reconnect(pause_s)
                limit_s = read_s = min(retries.time_left(), attempt_s)
            except BaseException:
                if self.runtime.interruptible():
                    self._drop_interrupted_channels()
                raise
            else:
                member.has_answered, member.fresh_until = True, monotonic() + FRESH_S
                return result

    def _raise_if_final(self, error: grpc.RpcError, member: Member, *, wrote: bool) -> None:
        details, transient = str(error.details()), errors.is_transient(error)
        if transient:
            self.leave(member, error)
        if wrote and errors.may_have_applied(error):
            hint = f"the write was sent to {member.target} and may have been applied"
            raise OutcomeUnknown(details, error.code(), hint) from error
        self.require_open()
        if isinstance(error, ClientError) and not transient:
            raise error
        only_learner = not self._several and details == NOT_SUPPORTED_FOR_LEARNER.message
        if only_learner or not transient:
            raise errors.refusal(error) from error

    def leave(self, member: Member, error: grpc.RpcError) -> None:
        """Use the next member from now on, unless another call has moved on already."""
        member.fresh_until = member.current_at = -math.inf
        member.orders_progress = None
        if self._current is member:
            log.debug("%s failed: %s", member.target, error.details())
            self._current = self._members[(self._members.index(member) + 1) % len(self._members)]

    def stub(self, member: Member, name: str, interruptible: bool = False) -> Any:
        """Return grpcio's callable for an RPC. Channels open late, as asyncio's need a loop.

        An exception from a signal handler, such as Ctrl-C, can leave a grpcio channel locked for
        good. So the main thread's unary calls have a channel of their own, which is then dropped.
        """
        rpcs = member.rpcs.get(interruptible)
        if rpcs is not None and name in rpcs:
            return rpcs[name]
        with self._dialing:
            self.require_open()
            if interruptible not in member.rpcs:
                options = self.settings.channel_options()
                channel = dial(self.runtime.api, member.target, member.credentials, options)
                self._channels[member, interruptible] = channel
                member.rpcs[interruptible] = Rpcs(channel)
            return member.rpcs[interruptible][name]

    def _drop_interrupted_channels(self) -> None:
        with self._dialing:
            for member in self._members:
                member.rpcs.pop(True, None)
                self._channels.pop((member, True), None)  # closing it could hang

    def unary(
        self, name: str, request: Any, member: Member, metadata: Metadata, timeout_s: float
    ) -> Awaitable[Any]:
        """Call one member once. Raises grpc.RpcError."""
        stub = self.stub(member, name, self.runtime.interruptible())
        return self.runtime.unary(stub, request, metadata, timeout_s)

    async def check(self, member: Member, timeout_s: float) -> None:
        """Raise grpc.RpcError unless the member answers. A frozen one keeps its connections."""
        try:
            await self.unary(_CHECK, _CHECK_REQUEST, member, (), timeout_s)
        except grpc.RpcError as error:
            learner = error.details() == NOT_SUPPORTED_FOR_LEARNER.message
            if errors.is_transient(error) and not learner:
                raise
        member.has_answered = True

    async def _reconnect(self, pause_s: float) -> None:
        """Pause. Before grpcio 1.80, a channel reconnects promptly only if a call waits on it."""
        end = monotonic() + pause_s
        kinds = {False, self.runtime.interruptible()}
        down = [
            (m, kind) for m in self._members for kind in kinds if m.disconnected and kind in m.rpcs
        ]
        for member, kind in down:
            stub = partial(self.stub(member, _CHECK, kind), wait_for_ready=True)
            with contextlib.suppress(grpc.RpcError):
                await self.runtime.unary(stub, _CHECK_REQUEST, (), pause_s / len(down))
        await self.sleep(end - monotonic())

    def needs_login(self, error: grpc.RpcError) -> bool:
        """Return whether a new token may cure the error."""
        return bool(self.settings.user) and error.details() in errors.NEEDS_LOGIN

    def _forget(self, token: _Token | None) -> None:
        if self.settings.user and self._token is token:
            self._token = None

    async def _log_in(self, member: Member, timeout_s: float) -> _Token:
        """Return a token. Concurrent calls share one login, as each costs the server a bcrypt."""
        mine = await self._changed.wait_for(partial(self._logging_in.acquire, False), timeout_s)
        try:
            token = self._token
            if token is None:
                token = self._token = await self._authenticate(member, timeout_s)
            return token
        finally:
            if mine:
                self._logging_in.release()
                self._changed.notify()

    async def _authenticate(self, member: Member, timeout_s: float) -> _Token:
        login = rpc_pb2.AuthenticateRequest(
            name=self.settings.user, password=self.settings.password
        )
        try:
            answer = await self.unary("Auth/Authenticate", login, member, _NEEDS_LEADER, timeout_s)
        except grpc.RpcError as error:
            if error.details() != AUTH_NOT_ENABLED.message:
                raise
            return _Token(self.runtime)
        return _Token(self.runtime, answer.token)

    async def sleep(self, seconds: float) -> None:
        """Wait. Raises Closed as soon as the client is closed."""
        await self._changed.wait_for(lambda: self.closed, seconds)
        self.require_open()

    def require_open(self) -> None:
        """Raise Closed if the client is closed."""
        if self.closed:
            raise Closed("the client is closed") from None

    def add_closer(self, close: Callable[[], None]) -> None:
        """Call `close` when the client is closed, or now if it is closed already."""
        self._closers.add(close)
        if self.closed:
            close()

    def remove_closer(self, close: Callable[[], None]) -> None:
        self._closers.discard(close)

    async def close(self) -> None:
        """End all calls, streams and background tasks."""
        with self._dialing:
            self.closed = True
            channels, self._channels = list(self._channels.values()), {}
            for member in self._members:
                member.rpcs.clear()
        self._changed.notify()
        for close in self._closers.copy():
            close()
        await self.runtime.close(channels)
