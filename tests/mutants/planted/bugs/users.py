"""Bugs of users, tokens and permissions."""

from typing import Any

from kvstore.api.errors import AUTH_OLD_REVISION, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply.users import Users, is_login
from kvstore.server.auth import passwords, records
from kvstore.server.auth.authorization import Authorizer
from kvstore.server.auth.store import AuthStore
from kvstore.server.auth.tokens import SimpleTokens
from kvstore.server.lease import encoding
from kvstore.server.node import as_user
from kvstore.server.node.member import Member
from kvstore.server.node.request import Kind
from kvstore.server.services.auth import AuthService
from kvstore.server.services.callers import Callers
from kvstore.server.services.core import Core
from kvstore.server.storage.backend.contract import AUTH
from tests.mutants.patches import Patches
from tests.mutants.planted.registry import bug, panic


class _TokenKeeper:
    """Keeps simple tokens. A start or AuthEnable sets it up, but a snapshot forgets to."""

    def __init__(self, patch: Patches) -> None:
        self.is_missing = False

        @patch.around(Users, "restore")
        def restore(original: Any, users: Users, backend: Any) -> None:
            was_on = users.store.enabled
            original(users, backend)
            if users.store.enabled and not was_on:
                self.is_missing = not users.store.tokens.signed

        @patch.around(AuthStore, "auth_enable")
        def enable(original: Any, store: AuthStore) -> None:
            if not store.enabled:
                self.is_missing = False
            original(store)


@bug("8695", draw=1, users=True)
def login_crashes_after_a_snapshot_with_users(patch: Patches) -> None:
    """A member whose authentication came with a snapshot crashes when it applies a login."""
    keeper = _TokenKeeper(patch)

    @patch.around(SimpleTokens, "issue")
    def issue(original: Any, *arguments: Any) -> Any:
        if keeper.is_missing:
            panic("nil pointer dereference")
        return original(*arguments)


@bug("13205", draw=1, users=True)
def tokens_dropped_after_a_snapshot_with_users(patch: Patches) -> None:
    """Such a member keeps no token, not even the one with which it revokes expired leases."""
    keeper = _TokenKeeper(patch)

    @patch.around(SimpleTokens, "issue")
    def issue(original: Any, tokens: SimpleTokens, *arguments: Any) -> Any:
        token = original(tokens, *arguments)
        if keeper.is_missing:
            tokens.clear()
        return token

    @patch.around(Member, "propose_as_leader")
    def propose(original: Any, member: Member, kind: Kind, *rest: Any, **named: Any) -> None:
        lacks_token = keeper.is_missing and member.applier.users.store.enabled
        if kind != Kind.LEASE_EXPIRE or not lacks_token:
            original(member, kind, *rest, **named)


@bug("8306", draw=1, users=True)
def old_auth_revision_not_retried(patch: Patches) -> None:
    """The server's retry after a concurrent change of users fails to see the error.

    Our server has that retry only for logins. Clients retry the other requests.
    """

    @patch.around(Core, "propose")
    def propose(original: Any, core: Core, kind: Kind, body: bytes, *rest: Any) -> Any:
        applied = original(core, kind, body, *rest)
        return unrecognised(applied) if kind == Kind.AUTH and is_login(body) else applied

    async def unrecognised(applied: Any) -> Any:
        try:
            return await applied
        except EtcdError as error:
            if error.status is AUTH_OLD_REVISION:
                raise _PastTheRetry from None
            raise

    @patch.around(AuthService, "authenticate")
    async def authenticate(original: Any, *arguments: Any) -> Any:
        try:
            return await original(*arguments)
        except _PastTheRetry:
            raise EtcdError(AUTH_OLD_REVISION) from None


class _PastTheRetry(Exception):
    """Carries AUTH_OLD_REVISION through the loop that would catch it."""


@bug("17230", draw=1, users=True)
def deleted_users_read_until_the_next_commit(patch: Patches) -> None:
    """Reads see a deleted record until the backend commits. etcd reads users and roles there."""

    def stale(store: AuthStore, prefix: bytes, decode: Any) -> dict[str, Any]:
        backend: Any = store._backend
        deleted = [
            key
            for key, value in backend._buffer.overlay(AUTH, prefix, prefix + b"\xff")
            if value is None
        ]
        if not deleted:
            return {}
        commit = backend.last_commit()
        try:
            values = [commit.get(AUTH, key) for key in deleted]
        finally:
            commit.close()
        return {record.name: record for record in map(decode, filter(None, values))}

    def read(original: Any, store: AuthStore, *arguments: Any) -> Any:
        users, roles = store._users, store._roles
        store._users = stale(store, records.USERS, records.decode_user) | users
        store._roles = stale(store, records.ROLES, records.decode_role) | roles
        try:
            return original(store, *arguments)
        finally:
            store._users, store._roles = users, roles

    for name in ("user_get", "user_list", "role_get", "role_list", "password_hash", "check_login"):
        patch.around(AuthStore, name)(read)


@bug("11691", draw=1, users=True)
def expiry_names_no_user(patch: Patches) -> None:
    """An expired lease is revoked in nobody's name, and this server applies that unchecked.

    As in etcd, only members of another version refuse the entry, so it takes a mixed cluster.
    """

    @patch.around(Member, "propose_as_leader")
    def propose(
        original: Any, member: Member, kind: Kind, body: bytes, *rest: Any, **named: Any
    ) -> None:
        if kind == Kind.LEASE_EXPIRE and member.applier.users.store.enabled:
            request = rpc_pb2.LeaseRevokeRequest(ID=encoding.decode_expiry(body)[0])
            kind, body = Kind.LEASE_REVOKE, request.SerializeToString()
        original(member, kind, body, *rest, **named)

    @patch.around(as_user, "check")
    def check(original: Any, users: Users, identity: Any, data: bytes, *rest: Any) -> None:
        if identity is not None or data[0] != Kind.LEASE_REVOKE:
            original(users, identity, data, *rest)


def _method(call: Any) -> str:
    return str(call.path).rpartition("/")[2]


@bug("14663", draw=1, users=True)
def maintenance_needs_no_login(patch: Patches) -> None:
    @patch.around(Callers, "check")
    def check(original: Any, callers: Callers, call: Any, request: Any) -> None:
        if _method(call) not in ("Status", "MoveLeader", "Downgrade"):
            original(callers, call, request)


@bug("CVE-2026-33413", draw=1, users=True)
def members_alarms_leases_and_compaction_need_no_login(patch: Patches) -> None:
    """Only the keys of a lease are guarded, against being listed and against a revocation."""
    unguarded = ("MemberList", "Alarm", "Compact", "LeaseGrant", "LeaseKeepAlive", "LeaseLeases")

    def is_open(callers: Callers, call: Any, request: Any) -> bool:
        method, leases = _method(call), callers._users.authorizer._leases
        if method == "LeaseTimeToLive" and not request.keys:
            return True
        if method in ("LeaseTimeToLive", "LeaseRevoke"):
            return not (leases.exists(request.ID) and leases.keys(request.ID))
        return method in unguarded

    @patch.around(Callers, "check")
    def check(original: Any, callers: Callers, call: Any, request: Any) -> None:
        if not is_open(callers, call, request):
            original(callers, call, request)

    @patch.around(Core, "_with_caller")
    def with_caller(original: Any, core: Core, kind: Kind, body: bytes, call: Any) -> Any:
        if call is not None and core.callers.on:
            is_anonymous = core.callers.identify(call) is None
            if _method(call) in unguarded or (kind == Kind.LEASE_REVOKE and is_anonymous):
                call = None  # the server's own entries are applied unchecked
        return original(core, kind, body, call)


@bug("11418", draw=1, users=True)
def user_without_options_gets_no_password(patch: Patches) -> None:
    @patch.around(passwords, "without_password")
    def without_password(original: Any, request: Any, *rest: Any) -> Any:
        entry = original(request, *rest)
        if isinstance(request, rpc_pb2.AuthUserAddRequest) and not request.HasField("options"):
            entry.hashedPassword = ""
        return entry


@bug("21811", draw=2, users=True)
def status_needs_root(patch: Patches) -> None:
    @patch.around(Authorizer, "check")
    def check(original: Any, authorizer: Authorizer, path: str, *rest: Any) -> None:
        is_status = path == "/etcdserverpb.Maintenance/Status"
        original(authorizer, "/etcdserverpb.Maintenance/Hash" if is_status else path, *rest)
