"""Send a request to whichever member can serve it, with a valid token.

All calls use one member until it fails. A write fails over only if it certainly had no effect.
"""

import math
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

import grpc

from kvstore.api.errors import AUTH_NOT_ENABLED, NOT_SUPPORTED_FOR_LEARNER
from kvstore.client import errors, worker
from kvstore.client.channels import Tls, uses_tls
from kvstore.client.credentials import TlsFiles
from kvstore.client.dialer import FRESH_S, MIN_AGE_S, Dialer, Member, NoResponse
from kvstore.client.endpoints import parse_endpoints
from kvstore.client.errors import INHERITED, ClientError, Closed, OutcomeUnknown
from kvstore.client.policy import Policy
from kvstore.client.retries import MAX_ATTEMPT_S, MIN_ATTEMPT_S, Retries
from kvstore.client.runtime import Metadata, Runtime, log
from kvstore.client.settings import DIAL_TIMEOUT_S, Settings
from kvstore.pb import health_pb2, rpc_pb2
from kvstore.system.clock import monotonic

MAX_LOGINS: Final = 4
"""Most logins per call. One may not suffice, as each change of users or roles invalidates JWTs."""
CHECK: Final = "grpc.health.v1.Health/Check"
CHECK_REQUEST: Final = health_pb2.HealthCheckRequest()
_NEEDS_LEADER: Final = (("hasleader", "true"),)


class _Token:
    """Prebuilt call metadata that carries an auth token, if there is one."""

    def __init__(self, runtime: Runtime, text: str = "") -> None:
        pairs = (("token", text),) if text else ()
        self.plain = runtime.metadata(*pairs)
        self.needs_leader = runtime.metadata(*pairs, *_NEEDS_LEADER)


class Connection:
    """The channels and the login of one client in one process."""

    def __init__(self, settings: Settings, runtime: Runtime, tls: TlsFiles | None = None) -> None:
        self.settings = settings
        self.runtime = runtime
        self._tls = tls
        endpoints = parse_endpoints(settings.endpoints)
        self._has_alternatives = len(endpoints) > 1
        self._skips_silent = self._has_alternatives or settings.dial_timeout_s > 0
        """Whether a silent member is skipped before the call's deadline."""
        self._dialers: list[Dialer] = []
        for endpoint in endpoints:
            if secure := uses_tls(endpoint, settings.tls):
                self._tls = self._tls or TlsFiles(settings.tls or Tls())
            files = self._tls if secure else None
            parallel = self._skips_silent and not self._has_alternatives
            self._dialers.append(
                Dialer(endpoint.target, files, settings, runtime, parallel=parallel)
            )
        self._current = self._dialers[0]
        self._check_s = min(settings.dial_timeout_s or DIAL_TIMEOUT_S, MAX_ATTEMPT_S)
        self._logging_in = threading.Lock()
        self._token = None if settings.user else _Token(runtime)
        """None if the next call must log in first."""
        self._changed = runtime.condition()
        self.closed = False
        self._closers: dict[Callable[[], None], None] = {}
        self._pid = os.getpid()
        self._in_children: dict[int, Connection] = {}
        self._for_finalizers: dict[bool, Connection] = {}
        """By whether the interpreter is ending."""

    @property
    def inherited(self) -> bool:
        """Whether this connection was inherited through a fork, and so must not be used."""
        return self._pid != os.getpid()

    def in_this_process(self) -> Connection:
        """Return this connection, or its replacement in a forked child."""
        pid = os.getpid()
        if pid == self._pid:
            return self
        if pid not in self._in_children:
            new = Connection(self.settings, type(self.runtime)(), self._tls)
            if self.closed:
                new.closed = True
            self._in_children.setdefault(pid, new)
        return self._in_children[pid]

    def fail_over[T](
        self,
        attempt: Callable[[Member, Metadata, float], Awaitable[T]],
        policy: Policy,
        timeout_s: float | None = None,
        attempt_s: float = MAX_ATTEMPT_S,
    ) -> Awaitable[T]:
        """Try one member after the other. Raises ClientError.

        Args:
            attempt: sends the request to a member, with metadata and a timeout.
            attempt_s: time allowed for each attempt. It grows with every timeout, in case the whole
                cluster is slow.
        """
        return self.runtime.shield(self._fail_over, attempt, policy, timeout_s, attempt_s)

    async def _fail_over[T](
        self,
        attempt: Callable[[Member, Metadata, float], Awaitable[T]],
        policy: Policy,
        timeout_s: float | None,
        attempt_s: float,
    ) -> T:
        is_finalizer = worker.serves_collector() or sys.is_finalizing()
        if is_finalizer and (other := self._connection_for_finalizers()) is not self:
            return await other._fail_over(attempt, policy, timeout_s, attempt_s)
        # This is the hot path, so `Retries` is created only after a failure.
        retries = None
        logins = 0
        extra_s = 0.0
        timeout_s = timeout_s or self.settings.timeout_s
        limit_s = timeout_s if timeout_s < attempt_s else attempt_s
        # A read does not wait long for the first member while others may be healthy.
        read_s = self._check_s if self._skips_silent and self._check_s < limit_s else limit_s
        while True:
            dialer = self._current
            token = self._token
            sent = False
            began = monotonic()
            member = dialer.take()
            try:
                if member is None or began > member.fresh_until:
                    wait_s = min(self._check_s, attempt_s) if self._has_alternatives else limit_s
                    if member is None:
                        member = await self._connect(dialer, wait_s)
                    elif dialer.has_old_credentials(member):
                        dialer.replace(member)
                        continue
                    elif self._skips_silent:
                        await self.check(member, min(self._check_s, wait_s))
                if token is None:
                    token = await self._log_in(member, read_s + extra_s)
                metadata = token.needs_leader if policy.needs_leader else token.plain
                sent = True
                send_s = read_s + extra_s if policy.repeatable else limit_s
                worker.raise_if_cancelled()
                result = await attempt(member, metadata, send_s)
            except grpc.RpcError as error:
                worker.raise_if_cancelled()  # a cancelled call is not the member's failure
                if self.needs_login(error) and (logins := logins + 1) <= MAX_LOGINS:
                    self._drop_token(token)
                    continue
                retries = retries or self._retries(began, timeout_s, policy)
                if timed_out := error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                    attempt_s *= 1.25
                    if sent and retries.time_left() <= MIN_ATTEMPT_S:
                        self._drop_token(token)  # a restored cluster hangs on old tokens (AUT-13)
                if errors.is_transient(error):
                    self._leave(dialer, member, error)
                self._raise_if_final(error, dialer, wrote=sent and not policy.repeatable)
                silent = isinstance(error, NoResponse) or (
                    self._has_alternatives and timed_out and not sent
                )
                reached = dialer.has_responded if silent else not errors.never_sent(error)
                refund_s = 0 if sent and retries.failures else monotonic() - began
                if timed_out and read_s < limit_s and not self._has_alternatives:
                    extra_s = read_s  # the read may just be slow, so allow it more time
                elif sent:
                    extra_s = 0
                pause_s = retries.failed(error, refund_s, reached=reached)
            else:
                member.fresh_until = monotonic() + FRESH_S
                return result
            finally:
                if member is not None:
                    member.release()
            await self.sleep(pause_s)
            limit_s = read_s = min(retries.time_left(), attempt_s)

    def _connection_for_finalizers(self) -> Connection:
        """Return a connection with channels of its own, for the calls of finalizers.

        The collector may have stopped a thread that holds the lock of one of our channels. The end
        of the interpreter stops all other threads for good, even one that served the collector.
        """
        is_ending = sys.is_finalizing()
        if is_ending not in self._for_finalizers:
            other = Connection(self.settings, self.runtime, self._tls)
            other._token = self._token
            other._for_finalizers[is_ending] = self._for_finalizers[is_ending] = other
        self.require_open()  # only now, so that a concurrent `_close` finds the new one
        return self._for_finalizers[is_ending]

    def _retries(self, began: float, timeout_s: float, policy: Policy) -> Retries:
        targets = [dialer.target for dialer in self._dialers]
        dial_timeout_s = timeout_s if policy.outlasts_dial_timeout else self.settings.dial_timeout_s
        return Retries(began, timeout_s, dial_timeout_s, targets)

    async def _connect(self, dialer: Dialer, timeout_s: float) -> Member:
        self.require_open()
        check = partial(self.check, timeout_s=max(timeout_s, self._check_s))
        member = await dialer.connect(check, timeout_s)
        dialer.has_responded = True
        return member

    def _raise_if_final(self, error: grpc.RpcError, dialer: Dialer, *, wrote: bool) -> None:
        details = str(error.details())
        transient = errors.is_transient(error)
        if wrote and errors.is_applied(error):
            raise errors.ResponseTooLarge(details, error.code(), "the write was applied") from error
        if wrote and errors.may_have_applied(error):
            hint = f"the write was sent to {dialer.target} and may have been applied"
            raise OutcomeUnknown(details, error.code(), hint) from error
        self.require_open()
        if isinstance(error, ClientError) and not transient:
            raise error
        only_learner = not self._has_alternatives and details == NOT_SUPPORTED_FOR_LEARNER.message
        if only_learner or not transient:
            raise errors.refusal(error) from error

    def leave(self, member: Member, error: grpc.RpcError) -> None:
        """Use another member from now on, after a stream to this one has failed."""
        self._leave(member.dialer, member, error)

    def _leave(self, dialer: Dialer, member: Member | None, error: grpc.RpcError) -> None:
        if self.inherited:
            return
        if member is not None:
            member.fresh_until = member.current_at = -math.inf
            member.orders_progress = None
            if monotonic() >= member.opened_at + MIN_AGE_S:
                member.dialer.replace(member)
        if self._current is dialer:  # otherwise another call has already failed over
            worker.log_in_caller(log.debug, "%s failed: %s", dialer.target, error.details())
            self._current = self._dialers[(self._dialers.index(dialer) + 1) % len(self._dialers)]

    def unary(
        self, name: str, request: Any, member: Member, metadata: Metadata, timeout_s: float
    ) -> Awaitable[Any]:
        """Call one member once. Raises grpc.RpcError."""
        return self.runtime.unary(member.stub(name), request, metadata, timeout_s)

    # A `Namespace` overrides the next four methods.

    def require_confined(self, name: str) -> None:
        """Raise ValueError if a namespace cannot add its prefix to this RPC's keys."""

    def outermost(self, key: bytes) -> tuple[Connection, bytes]:
        """Return the connection outside all namespaces, and the key with their prefixes."""
        return self, key

    def to_server[T](self, request: T) -> T:
        """Return a stream's request with any namespace prefix added."""
        return request

    def from_server[T](self, response: T) -> T:
        """Return a stream's response with any namespace prefix removed."""
        return response

    async def check(self, member: Member, timeout_s: float) -> None:
        """Raise grpc.RpcError unless the member answers. A frozen one keeps its connections."""
        try:
            await self.unary(CHECK, CHECK_REQUEST, member, (), timeout_s)
        except grpc.RpcError as error:
            if self._has_alternatives:
                learner = error.details() == NOT_SUPPORTED_FOR_LEARNER.message
                failed = errors.is_transient(error) and not learner
            else:  # ignore other errors: the real request will get a more specific one
                timed_out = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
                failed = timed_out or errors.never_sent(error)
            if failed:
                raise

    def needs_login(self, error: grpc.RpcError) -> bool:
        """Return whether a new token may cure the error."""
        return bool(self.settings.user) and error.details() in errors.NEEDS_LOGIN

    def _drop_token(self, token: _Token | None) -> None:
        if self.settings.user and self._token is token:
            self._token = None

    async def _log_in(self, member: Member, timeout_s: float) -> _Token:
        """Return a token. Concurrent calls share one login, as each costs the server a bcrypt."""
        acquired = await self._changed.wait_for(partial(self._logging_in.acquire, False), timeout_s)
        try:
            token = self._token
            if token is None:
                token = self._token = await self._authenticate(member, timeout_s)
            return token
        finally:
            if acquired:
                self._logging_in.release()
                self._changed.notify()

    async def _authenticate(self, member: Member, timeout_s: float) -> _Token:
        settings = self.settings
        login = rpc_pb2.AuthenticateRequest(name=settings.user, password=settings.password)
        try:
            granted = await self.unary("Auth/Authenticate", login, member, _NEEDS_LEADER, timeout_s)
        except grpc.RpcError as error:
            if error.details() != AUTH_NOT_ENABLED.message:
                raise
            return _Token(self.runtime)
        return _Token(self.runtime, granted.token)

    async def sleep(self, seconds: float) -> None:
        """Wait. Raises Closed as soon as the client is closed."""
        await self._changed.wait_for(lambda: self.closed, seconds)
        self.require_open()

    def require_open(self) -> None:
        """Raise Closed if the client is closed, or was inherited through a fork."""
        if self.inherited:
            raise Closed(f"this object cannot be used: {INHERITED}") from None
        if self.closed:
            raise Closed("the client is closed") from None

    def add_closer(self, close: Callable[[], None]) -> None:
        """Call `close` when the client is closed, or now if it is closed already."""
        self._closers[close] = None
        if self.closed:
            close()

    def remove_closer(self, close: Callable[[], None]) -> None:
        self._closers.pop(close, None)

    async def close(self) -> None:
        """End all calls, streams and background tasks."""
        await self.runtime.shield(self._close)

    def _disconnect(self) -> list[Any]:
        """Refuse further calls, and return the channels, which the caller must close."""
        self.closed = True
        channels = [channel for dialer in self._dialers for channel in dialer.close()]
        self._changed.notify()
        return channels

    async def _close(self) -> None:
        channels = self._disconnect()
        for other in self._for_finalizers.copy().values():
            channels += other._disconnect()
        for close in self._closers.copy():
            close()
        await self.runtime.close(channels)
