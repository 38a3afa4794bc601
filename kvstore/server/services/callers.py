"""Authenticates and authorizes the callers of requests.

A client presents a token from Authenticate, or a certificate whose common name is the user's
(AUT-11, AUT-18). A call is checked when it arrives, and a read again after its read index: this
member may not have applied a revocation before then. A token that merely expires between the two
checks does not fail the call. A call that keeps reading is checked again whenever its user may have
lost a permission or the password, before the next entry is applied.

The trade-off: a token that a lagging member does not know yet costs one read index, after which the
member has applied all logins that have succeeded. etcd waits for the token's index, even if it is
made up.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Any, Final

from kvstore.api.errors import (
    AUTH_OLD_REVISION,
    INVALID_AUTH_TOKEN,
    PERMISSION_DENIED,
    Code,
    EtcdError,
    Status,
)
from kvstore.pb import rpc_pb2
from kvstore.server.apply.users import Users
from kvstore.server.auth.checks import RULES, Access
from kvstore.server.auth.permissions import Grants
from kvstore.server.auth.tokens import Identity, is_from_unapplied_entry
from kvstore.server.client_port.calls import Call
from kvstore.server.services.open_calls import OpenCalls

WATCH_PATH: Final = "/etcdserverpb.Watch/Watch"

_UNKNOWN_CODE_SERVICES: Final = ("/v3lockpb.", "/v3electionpb.")
"""Services whose errors get the code Unknown, because etcd runs them through a client (CON-08)."""

_PATHS: Final = {
    rpc_pb2.RangeRequest: "/etcdserverpb.KV/Range",
    rpc_pb2.TxnRequest: "/etcdserverpb.KV/Txn",
}


class Callers:
    """Identifies callers and checks what they ask for, while authentication is on."""

    def __init__(
        self,
        users: Users,
        read_index: Callable[[], asyncio.Future[None]],
        applied_index: Callable[[], int],
    ) -> None:
        self._users = users
        self._read_index = read_index
        self.applied_index = applied_index
        self.open_calls = OpenCalls()

    @property
    def on(self) -> bool:
        return self._users.store.enabled

    @property
    def revision(self) -> int:
        """The auth revision that this member has applied."""
        return self._users.store.revision

    def identify(self, call: Call) -> Identity | None:
        """Return the caller, or None without credentials. Raises EtcdError: INVALID_AUTH_TOKEN."""
        users = self._users
        token = call.credentials
        revision = users.store.revision
        if token is None:
            name = call.common_name
            return Identity(name, revision) if name else None
        try:
            identity = users.store.tokens.identify(token, revision, users.token_time())
        except EtcdError:
            if (admitted := self._admitted(call)) is None:
                raise
            return admitted
        call.identified = identity, revision
        return identity

    def _admitted(self, call: Call) -> Identity | None:
        """Return the caller if its token was valid for this request and cannot have been revoked.

        Whatever revokes a token raises the auth revision.
        """
        identity, revision = getattr(call, "identified", (None, 0))
        return identity if revision == self.revision and call.has_one_request else None

    def check(self, call: Call, request: Any) -> None:
        """Return if the caller may send this request now.

        Raises:
            EtcdError: see `auth.authorization.Authorizer.check`; INVALID_AUTH_TOKEN.
        """
        path = call.path
        if not self.on or path not in RULES or path == WATCH_PATH:
            return
        if RULES[path].access is Access.OPEN:
            return  # an expired token must not prevent a new login
        try:
            self._users.authorizer.check(path, request, self.identify(call))
        except EtcdError as error:
            if path.startswith(_UNKNOWN_CODE_SERVICES):
                raise EtcdError(Status(Code.UNKNOWN, error.message)) from None
            raise

    def reader(self, call: Call, key: bytes) -> Identity | None:
        """Return the caller if it is known to have read access to `key`: the fast path of `check`.

        After None, `check` must decide and raise the right error.
        """
        identity = self._current(call)
        if identity is None or not self._users.store.permissions.of(identity[0]).read.covers(key):
            return None
        return identity

    def writer(self, call: Call, key: bytes) -> Identity | None:
        """Like `reader`, but for write access."""
        identity = self._current(call)
        if identity is None or not self._users.store.permissions.of(identity[0]).write.covers(key):
            return None
        return identity

    def grants(self, call: Call) -> tuple[Identity, Grants] | None:
        """Return the caller and what it may do, or None if `check` must decide; see `reader`."""
        store = self._users.store
        try:
            identity = self.identify(call)
        except EtcdError:
            return None
        if identity is None or identity.revision != store.revision:
            return None
        return identity, store.permissions.of(identity.user)

    def _current(self, call: Call) -> Identity | None:
        """Return the caller if it was identified at the current auth revision."""
        users = self._users
        store = users.store
        token = call.credentials
        try:
            if token is None:
                return self.identify(call)
            identity = store.tokens.identify(token, store.revision, users.token_time())
        except EtcdError:
            admitted = self._admitted(call)
            if admitted is None:
                return None
            identity = admitted
        return identity if identity[1] == store.revision else None

    async def check_watch(self, call: Call, request: rpc_pb2.WatchRequest) -> str:
        """Authorize a request on a Watch stream. The stream survives a denial (WCH-52).

        Returns the caller's user name, or "" while authentication is off.
        """
        try:
            return self._watching_user(call, request)
        except EtcdError:
            with contextlib.suppress(EtcdError):
                await self._read_index()
            return self._watching_user(call, request)

    def _watching_user(self, call: Call, request: rpc_pb2.WatchRequest) -> str:
        identity = self.identify(call) if self.on else None
        self._users.authorizer.check(WATCH_PATH, request, identity)
        return identity.user if identity else ""

    def user_of(self, call: Call) -> str:
        """Return the user that a call's credentials name now, or "" if they name none."""
        try:
            identity = self.identify(call)
        except EtcdError:
            return ""
        return identity.user if identity else ""

    def name_of(self, call: Call) -> str:
        """Like `user_of`, but for display only: it neither checks nor renews the token."""
        token = call.credentials
        if token is None:
            return call.common_name
        identified = getattr(call, "identified", None)
        return identified[0].user if identified else self._users.store.tokens.owner(token)

    def is_root(self, user: str) -> bool:
        return self._users.store.permissions.of(user).root

    def may_read(self, user: str, key: bytes, end: bytes | None) -> bool:
        return self._users.store.permissions.may_read(user, key, end)

    def password_of(self, user: str) -> bytes | None:
        """Return the hash of a user's password, or None if there is no such user."""
        return self._users.store.stored_hash(user)

    def users_changed(self) -> None:
        """Check the open calls again, after an entry or a snapshot has changed users or roles."""
        self.open_calls.recheck(self._users.store.take_restricted())

    def check_keys(self, call: Call, keys: Sequence[bytes]) -> None:
        """Check that the caller may read the keys in a response from another member.

        Raises EtcdError: PERMISSION_DENIED, or AUTH_OLD_REVISION if a new login may help.
        """
        if not self.on:
            return
        identity = self.identify(call)
        # Root needs no key permission here, so even its outdated JWT will do.
        is_root = identity is not None and self.is_root(identity.user)
        if not is_root and not all(self.reader(call, key) for key in keys):
            is_outdated = identity is not None and identity.revision != self.revision
            raise EtcdError(AUTH_OLD_REVISION if is_outdated else PERMISSION_DENIED)

    def check_again(self, call: Call, request: Any) -> None:
        """Check a read once more: the state may be newer than when it arrived (AUT-19).

        A range or transaction that another service makes is checked by the KV service's rule.
        """
        if not self.on:
            return
        path = _PATHS.get(type(request), call.path)
        if call.path in RULES and RULES[call.path].access is Access.CONTENT:
            identity = self.identify(call)
            self._users.authorizer.check(path, request, identity)
            # As in etcd, a later revision fails too: such a JWT was issued before a restore.
            if identity is not None and identity.revision != self.revision:
                raise EtcdError(AUTH_OLD_REVISION)

    def check_before_wait(self, call: Call, key: bytes, end: bytes) -> Callable[[], None]:
        """Authorize the read of a queue, and return the check that ends each wait in it.

        That check fails once the user has lost the permission or the password. Unlike in etcd, the
        token may expire meanwhile, or be outdated by a change of other users.
        """
        read = rpc_pb2.RangeRequest(key=key, range_end=end)
        self.check_again(call, read)
        caller = self.identify(call) if self.on else None
        hashed = caller and self.password_of(caller.user)

        def check_after_wait() -> None:
            if not caller or self.password_of(caller.user) != hashed:
                self.check_again(call, read)
            elif self.on and not self.may_read(caller.user, key, end):
                raise EtcdError(PERMISSION_DENIED)

        return check_after_wait

    def check_root(self, call: Call) -> Callable[[], None]:
        """Require the role root, and return the check for each later response of the call.

        That check fails once the user has lost the role or the password. The token may expire.
        """
        user = self.user_of(call)
        hashed = self.password_of(user)

        def check_later() -> None:
            has_new_password = call.credentials is not None and self.password_of(user) != hashed
            if self.on and (has_new_password or not user):
                raise EtcdError(INVALID_AUTH_TOKEN)
            if self.on and not self.is_root(user):
                raise EtcdError(PERMISSION_DENIED)

        check_later()
        if self.on and self.grants(call) is None:  # the JWT may be from before a new password
            raise EtcdError(AUTH_OLD_REVISION)
        return check_later

    def catch_up(self) -> asyncio.Future[None]:
        """Return a future that is done once this member has applied all committed changes."""
        return self._read_index()

    def await_login(self, call: Call) -> asyncio.Future[None] | None:
        """Return a future to await if this member may not have applied the token's login yet."""
        assert call.credentials is not None
        try:
            identity = self.identify(call)
        except EtcdError:
            behind = is_from_unapplied_entry(call.credentials, self.applied_index())
        else:
            assert identity is not None
            # A JWT is valid before its login is applied, so compare auth revisions. AuthDisable
            # raises the revision, but AuthEnable does not, hence the second condition.
            behind = identity.revision > self.revision or (
                identity.revision == self.revision and not self.on
            )
        return self._read_index() if behind else None
