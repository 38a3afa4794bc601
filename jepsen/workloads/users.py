"""Guests lose permissions and passwords, and keep trying them; see `checkers.users`."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any, Final

import grpc

from jepsen.checkers.users import (
    AFTER_LOGIN,
    DENIALS,
    DENIED,
    LAST_LOGINS,
    SERVED,
    STALE,
    USERS,
    check_users,
)
from jepsen.history import Op, Outcome
from jepsen.rounds.client import TIMEOUT_S, Connection, Failed, failed, write_first
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from jepsen.workloads.guests import LEASE_USE, LOCAL_USES, OLD_PASSWORD, Guest, Request
from kvstore.api.rpcs import find_rpc
from kvstore.cluster.credentials.rpc_errors import STALE_TOKEN
from kvstore.cluster.recording.records import NS_PER_S

CHANGE_EVERY_S: Final = 0.15
WAITING: Final = 4
"""Guests that wait for a revocation. A member that falls behind has then seen their logins."""
USES_AT_ONCE: Final = 3
"""Uses that each member gets right after a revocation."""
RECENT: Final = 8
LEASE_TTL_S: Final = 5


class Users(Workload):
    """With --user, guests lose permissions, roles and passwords, and keep trying to use them."""

    name = USERS
    min_ops = 60

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._connections: Sequence[Connection] = ()
        self._guests: list[Guest] = []
        self._waiting: list[Guest] = []
        self._added = 0
        self._change_due = 0.0

    async def begin(self, connections: Sequence[Connection]) -> None:
        self._connections = connections
        for _ in range(WAITING):
            await self._add(0, connections[0])

    async def step(self, client: int, connection: Connection) -> None:
        is_due = self.recorder.now() >= self._change_due and self._may_change_users()
        if is_due and not connection.silent:
            self._change_due = self.recorder.now() + CHANGE_EVERY_S * NS_PER_S
            await (self._add if len(self._waiting) < WAITING else self._revoke)(client, connection)
        elif self._guests:
            guests = self._guests[-RECENT:] if self.random.random() < 0.5 else self._guests
            await self._use_any(
                _Calls(self.recorder, client, connection, self.random.choice(guests))
            )

    async def end(self, connections: Sequence[Connection]) -> None:
        await self.stop()
        for guest in self._guests[-RECENT:]:
            calls = [_Calls(self.recorder, -1, each, guest) for each in connections]
            await asyncio.gather(*map(self._use_any, calls))
        if last := await self._add(-1, connections[0]):
            for member in [*connections] * LAST_LOGINS:
                fresh = _Calls(self.recorder, AFTER_LOGIN, member, last)
                if await fresh.log_in(OLD_PASSWORD) == SERVED:
                    await fresh.use("range", OLD_PASSWORD)

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [check_users(ops)]

    async def _add(self, client: int, connection: Connection) -> Guest | None:
        self._added += 1
        guest = Guest(f"guest-{self._added}-{self.random.getrandbits(16):04x}", self.random)
        calls = _Calls(self.recorder, client, connection, guest)
        if not await calls.administer("add", None, guest.creation()):
            return None
        await calls.log_in(OLD_PASSWORD)
        self._guests.append(guest)
        if guest.revocations:
            self._waiting.append(guest)
        return guest

    async def _revoke(self, client: int, connection: Connection) -> None:
        """Revoke some rights, and try them at once on every member, even on one that is cut off."""
        guest = self._waiting.pop(0)
        request = guest.revocations.pop(0)
        password = guest.passwords[-1]
        calls = _Calls(self.recorder, client, connection, guest)
        value = [request.rpc.partition("/")[2], [*request.rights]]
        if not await calls.administer("revoke", value, [request]):
            return  # it may still be applied, and would then undo a later change
        if "password" in request.fields:
            guest.passwords.append(request.fields["password"])
        if guest.revocations:
            self._waiting.append(guest)
        ended = [
            n for n, use in guest.uses().items() if {password, *use.rights} & {*request.rights}
        ]
        self._tasks = [task for task in self._tasks if not task.done()]
        for member in self._connections:
            calls = _Calls(self.recorder, client, member, guest)
            for name in self.random.sample(ended, USES_AT_ONCE):
                self._tasks.append(asyncio.create_task(calls.use_or_log_in(name, password)))

    async def _use_any(self, calls: _Calls) -> None:
        passwords = calls.guest.passwords
        password = self.random.choice([*passwords, passwords[-1]])
        await calls.use_or_log_in(self.random.choice([*calls.guest.uses()]), password)


@dataclass(frozen=True, slots=True)
class _Calls:
    """The recorded calls to one member that concern one guest."""

    recorder: Recorder
    client: int
    member: Connection
    guest: Guest

    async def administer(self, f: str, value: Any, requests: Sequence[Request]) -> bool:
        """Send requests as root. Returns whether all were acknowledged."""

        async def send(op: Op) -> None:
            for request in requests:
                await self.member.call(request.rpc, **request.fields)

        return (await self._record(f, value, send)).outcome is Outcome.OK

    async def log_in(self, password: str) -> Any:
        async def send(op: Op) -> None:
            request = Request("Auth/Authenticate", {"name": self.guest.name, "password": password})
            if response := await self._attempt(op, request, ""):
                self.guest.tokens[password] = response.token

        return (
            await self._record("login", [f"login with its {password}", [password]], send)
        ).result

    async def use_or_log_in(self, name: str, password: str) -> None:
        """Send a request. As a client does, log in and repeat it if the token is stale."""
        if await self.use(name, password) == STALE and await self.log_in(password) == SERVED:
            await self.use(name, password)

    async def use(self, name: str, password: str) -> Any:
        """Send a request with the password's last token. Returns None without an answer."""
        if not (token := self.guest.tokens.get(password)):
            return STALE
        request = self.guest.uses()[name]
        special = {LEASE_USE: self._attach} | dict.fromkeys(LOCAL_USES, self._after_write)
        send = special.get(name, self._attempt)
        value = [name, [*request.rights, password]]
        return (
            await self._record("use", value, partial(send, request=request, token=token))
        ).result

    async def _record(self, f: str, value: Any, work: Callable[[Op], Awaitable[None]]) -> Op:
        op = blank(self.client, USERS, f, self.guest.name, value, self.member.name)
        return await self.recorder.op(op, work)

    async def _attempt(self, op: Op, request: Request, token: str) -> Any:
        """Call as the guest, and set the result. Returns the response, or None after a refusal."""
        message = find_rpc(request.rpc).request(**request.fields)
        options = {"timeout": TIMEOUT_S, "metadata": (("token", token),) if token else ()}
        send = self._create_watch if request.rpc == "Watch/Watch" else self.member.send_once
        try:
            response = await send(request.rpc, message, **options)
        except Failed as failure:
            if not str(failure).endswith((*DENIALS, *STALE_TOKEN)):
                raise
            op.result = DENIED if str(failure).endswith(DENIALS) else STALE
            return None
        op.result = SERVED
        return response

    async def _attach(self, op: Op, request: Request, token: str) -> Any:
        """Put with a lease that already has a key under the guest's prefix (AUT-26)."""
        lease = (await self.member.call("grant", TTL=LEASE_TTL_S)).ID
        await self.member.call("put", key=b"%s%x" % (self.guest.prefix, lease), lease=lease)
        await self._attempt(op, request._replace(fields=request.fields | {"lease": lease}), token)

    async def _after_write(self, op: Op, request: Request, token: str) -> Any:
        """Write through the member first, so that its local state has every earlier revocation."""
        written = await self.member.call("put", key=b"users/barrier")
        op.revision = written.header.revision
        response = await self._attempt(op, request, token)
        if response and response.header.revision < op.revision:
            raise Failed(Outcome.FAIL, "the member restarted after the write")

    async def _create_watch(self, rpc: str, request: Any, **options: Any) -> Any:
        call = self.member.rpcs[rpc](**options)
        try:
            await write_first(call, request)
            response = await call.read()
        except grpc.RpcError as error:
            raise failed(error) from None
        finally:
            call.cancel()
        if response is grpc.aio.EOF:
            raise Failed(Outcome.FAIL, "the watch stream ended")
        if response.canceled:
            raise Failed(Outcome.FAIL, response.cancel_reason)
        return response
