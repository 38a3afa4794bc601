"""The Auth service: users, roles, permissions and logins (AUT-01..30).

Changes go through the log. Passwords never do: the receiving member hashes them, or compares them
with a hash, on other threads. That takes 60 ms of CPU time each time, so connections are served
round-robin: a flood of logins on one of them delays the others by one password each.
"""

import asyncio
import logging
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from kvstore.api.errors import (
    AUTH_FAILED,
    AUTH_OLD_REVISION,
    NO_PASSWORD_USER,
    REQUEST_TOO_MANY_REQUESTS,
    Code,
    EtcdError,
    Status,
)
from kvstore.pb import rpc_pb2
from kvstore.server.apply.users import encode_login, encode_operation
from kvstore.server.auth import passwords
from kvstore.server.auth.permissions import ROOT
from kvstore.server.auth.tokens import Identity, pick_letters
from kvstore.server.client_port.calls import Call
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.lanes import Lanes

log = logging.getLogger("server")


THREADS: Final = 2
"""Passwords that are hashed at a time. More would let a flood of logins starve the event loop."""
MAX_WAITING: Final = 4096
"""Passwords of one connection that may wait to be hashed or compared: two minutes of work. A proxy
sends the logins of all its clients on one connection."""
ROOT_NEEDS_PASSWORD: Final = Status(
    Code.INVALID_ARGUMENT, "auth: root's password must not be empty, or root could not log in"
)


class AuthService:
    def __init__(self, core: Core, bcrypt_cost: int) -> None:
        self._core = core
        self._users = core.member.applier.users
        self._cost = passwords.usable_cost(bcrypt_cost)
        self._threads = ThreadPoolExecutor(THREADS, "passwords")
        self._waiting: Lanes[asyncio.Future[None]] = Lanes()
        self._running: set[asyncio.Future[None]] = set()
        """The slots of the calls that are using a thread."""
        self._random = random.SystemRandom()

    async def _run_queued[Result](self, call: Call, work: Callable[[], Result]) -> Result:
        """Queue `work` for a password thread, and await it. Raises REQUEST_TOO_MANY_REQUESTS."""
        loop = self._core.loop
        waiting = self._waiting
        client = call.client
        size = 3 * len(call.body)  # the bytes, the parsed request and the password
        queued = len(waiting.clients.get(client, ()))
        if queued >= MAX_WAITING or not waiting.has_capacity(client, size):
            raise EtcdError(REQUEST_TOO_MANY_REQUESTS)
        slot: asyncio.Future[None] = loop.create_future()
        waiting.add(client, slot, size)
        self._start_next()
        try:
            await slot
            return await self._on_thread(work)
        finally:
            waiting.discard(client, slot)
            if slot in self._running:
                self._running.remove(slot)
                self._start_next()

    def _on_thread[Result](self, work: Callable[[], Result]) -> asyncio.Future[Result]:
        return self._core.loop.run_in_executor(self._threads, work)

    def _start_next(self) -> None:
        while len(self._running) < THREADS and self._waiting.clients:
            slot = self._waiting.pop()
            if not slot.cancelled():
                self._running.add(slot)
                slot.set_result(None)

    async def _change(self, call: Call, request: Any) -> bytes:
        """Propose an auth change, and return its response once it is applied."""
        name = call.path.rpartition("/")[2]
        return await self._core.propose(Kind.AUTH, encode_operation(name, request), call)

    auth_enable = auth_disable = _change
    user_delete = user_grant_role = user_revoke_role = _change
    role_add = role_delete = role_grant_permission = role_revoke_permission = _change

    async def user_add(self, call: Call, request: rpc_pb2.AuthUserAddRequest) -> bytes:
        """Add a user. Only the hash of the password enters the log."""
        return await self._with_password(call, request)

    async def user_change_password(
        self, call: Call, request: rpc_pb2.AuthUserChangePasswordRequest
    ) -> bytes:
        """Change a password, which revokes the user's tokens (AUT-14)."""
        if not request.password and passwords.decode_hash(request.hashedPassword) is None:
            await self._core.confirm(call, request)
            if self._users.store.takes_password(request.name):
                raise EtcdError(NO_PASSWORD_USER)  # etcd's error for a hash that is not base64
        return await self._with_password(call, request)

    async def _with_password(self, call: Call, request: Any) -> bytes:
        has_opted_out = hasattr(request, "options") and request.options.no_password
        is_empty = not (request.password or request.hashedPassword or has_opted_out)
        if is_empty and request.name == ROOT:
            await self._core.confirm(call, request)
            raise EtcdError(ROOT_NEEDS_PASSWORD)
        hashed = await self._run_queued(
            call, partial(passwords.without_password, request, self._cost)
        )
        response = await self._change(call, hashed)
        if isinstance(hashed, rpc_pb2.AuthUserChangePasswordRequest) and not hashed.hashedPassword:
            text = "a password change had no password, so none logs this user in until one is set"
            log.warning(text, extra={"user-name": request.name})
        return response

    async def authenticate(self, call: Call, request: rpc_pb2.AuthenticateRequest) -> bytes:
        """Give a token to a user who knows the password (AUT-12).

        Raises:
            EtcdError: AUTH_NOT_ENABLED (clients then go on without a token, AUT-03), AUTH_FAILED.
        """
        core = self._core
        store = self._users.store
        while True:
            await core.read_index()
            revision = store.revision
            hashed = store.password_hash(request.name)
            check = partial(passwords.is_correct, request.password, hashed, self._cost)
            if not await self._run_queued(call, check):
                raise EtcdError(AUTH_FAILED)
            body = encode_login(request.name, revision, pick_letters(self._random))
            try:
                response = await core.propose(Kind.AUTH, body)
                break
            except EtcdError as error:
                if error.status is not AUTH_OLD_REVISION:
                    raise
        if store.tokens.signed:
            identity = Identity(request.name, revision)
            token = store.tokens.issue(identity, "", 0, self._users.token_time())
            response += rpc_pb2.AuthenticateResponse(token=token).SerializeToString()
        return response

    async def auth_status(self, call: Call, request: rpc_pb2.AuthStatusRequest) -> bytes:
        await self._core.confirm(call, request)
        store = self._users.store
        response = rpc_pb2.AuthStatusResponse(enabled=store.enabled, authRevision=store.revision)
        return self._response(response)

    async def user_get(self, call: Call, request: rpc_pb2.AuthUserGetRequest) -> bytes:
        await self._core.confirm(call, request)
        roles = self._users.store.user_get(request.name)
        return self._response(rpc_pb2.AuthUserGetResponse(roles=roles))

    async def user_list(self, call: Call, request: rpc_pb2.AuthUserListRequest) -> bytes:
        await self._core.confirm(call, request)
        users = self._users.store.user_list()
        return self._response(rpc_pb2.AuthUserListResponse(users=users))

    async def role_get(self, call: Call, request: rpc_pb2.AuthRoleGetRequest) -> bytes:
        await self._core.confirm(call, request)
        permissions = self._users.store.role_get(request.role)
        return self._response(rpc_pb2.AuthRoleGetResponse(perm=permissions))

    async def role_list(self, call: Call, request: rpc_pb2.AuthRoleListRequest) -> bytes:
        await self._core.confirm(call, request)
        roles = self._users.store.role_list()
        return self._response(rpc_pb2.AuthRoleListResponse(roles=roles))

    def _response(self, response: Any) -> bytes:
        return self._core.header(self._core.store.revision) + bytes(response.SerializeToString())

    def close(self) -> None:
        """End the threads, and cancel the calls that wait for them."""
        while self._waiting.clients:
            self._waiting.pop().cancel()
        self._threads.shutdown(wait=False, cancel_futures=True)
