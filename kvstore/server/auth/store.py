"""Users, roles and whether authentication is on: the replicated state of the auth package.

It changes only when a log entry is applied, so it is the same on all members. One method carries
out each kind of entry. It raises before it changes anything. Each change raises the auth revision
(AUT-21), which outdates the tokens and in-flight requests that were checked earlier.

All users and roles are kept in memory, because each request needs them. A change visits only the
users that it concerns.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import replace
from operator import attrgetter
from typing import Final

from google.protobuf.message import DecodeError

from kvstore.api import errors
from kvstore.api.errors import EtcdError, Status
from kvstore.pb import rpc_pb2
from kvstore.pb.auth_pb2 import Permission
from kvstore.server.auth import records
from kvstore.server.auth.permissions import ROOT, Permissions
from kvstore.server.auth.ranges import FROM_KEY
from kvstore.server.auth.records import MAX_NAME_BYTES, Role, User
from kvstore.server.auth.tokens import SimpleTokens, Tokens
from kvstore.server.storage.backend.contract import AUTH, Backend
from kvstore.server.storage.errors import CorruptBackend

INITIAL_REVISION: Final = 1
"""Auth revision of a new cluster."""

ROOT_PERMISSION: Final = Permission(permType=Permission.READWRITE, key=b"", range_end=FROM_KEY)
"""The permission that RoleGet shows for role root, whatever is granted to it (AUT-02)."""

_KEY: Final = attrgetter("key")


class AuthStore:
    """The users and roles of a cluster; see the module docstring.

    Attributes:
        enabled: whether requests are checked: a single test for the hot path.
        revision: the auth revision.
        permissions: what each user may do now.
        tokens: the tokens of this member. Not replicated.
    """

    __slots__ = (
        "_backend",
        "_holders",
        "_restricted",
        "_roles",
        "_users",
        "enabled",
        "permissions",
        "revision",
        "tokens",
    )

    def __init__(self, backend: Backend, tokens: Tokens | None = None) -> None:
        """Load the state from `backend`. Raises CorruptBackend."""
        self.tokens: Tokens = SimpleTokens() if tokens is None else tokens
        self._users: dict[str, User] = {}
        self._roles: dict[str, Role] = {}
        self._holders: dict[str, set[str]] = {}
        """The users that have each role."""
        self._restricted: set[str] | None = None
        self.permissions = Permissions(self._users, self._roles)
        self.restore(backend)

    def restore(self, backend: Backend) -> None:
        """Load the state again, after a snapshot replaced the backend. Raises CorruptBackend.

        This invalidates all simple tokens: the snapshot may have skipped the entry that revoked
        one.
        """
        self._backend = backend
        self.tokens.clear()
        self._users.clear()
        self._roles.clear()
        self._holders.clear()
        self._restricted = None
        self.permissions.forget()
        self.enabled = False
        self.revision = INITIAL_REVISION
        for key, value in backend.scan(AUTH, b"", None):
            try:
                self._load(key, value)
            except (ValueError, DecodeError) as error:
                raise CorruptBackend(AUTH, key, str(error)) from error

    def _load(self, key: bytes, value: bytes) -> None:
        if key == records.ENABLED_KEY:
            self.enabled = value == b"\x01"
        elif key == records.REVISION_KEY:
            self.revision = int.from_bytes(value, "big")
        elif key.startswith(records.USERS):
            user = records.decode_user(value)
            _check_owner(key, records.USERS, user.name)
            self._remember(user)
        elif key.startswith(records.ROLES):
            role = records.decode_role(value)
            _check_owner(key, records.ROLES, role.name)
            self._roles[role.name] = role

    def take_restricted(self) -> set[str] | None:
        """Return the users who may have lost a permission or a password since the last call.

        None means every caller: authentication was turned on or off, or the state was replaced.
        """
        restricted, self._restricted = self._restricted, set()
        return restricted

    # Turning authentication on and off.

    def auth_enable(self) -> None:
        """Turn authentication on, if it is off (AUT-01).

        The auth revision stays (AUT-21).

        Raises:
            EtcdError: ROOT_USER_NOT_EXIST, ROOT_ROLE_NOT_EXIST.
        """
        if self.enabled:
            return
        root = self._users.get(ROOT)
        if root is None:
            raise EtcdError(errors.ROOT_USER_NOT_EXIST)
        if ROOT not in root.roles:
            raise EtcdError(errors.ROOT_ROLE_NOT_EXIST)
        self._backend.put(AUTH, records.ENABLED_KEY, b"\x01")
        self.enabled = True
        self._restricted = None

    def auth_disable(self) -> None:
        """Turn authentication off, and revoke all tokens (AUT-03, AUT-14)."""
        if not self.enabled:
            return
        self._backend.put(AUTH, records.ENABLED_KEY, b"\x00")
        self.enabled = False
        self._restricted = None
        self.tokens.clear()
        self._raise_revision()

    # Logging in: the password is verified outside the log, then a log entry issues the token.

    def password_hash(self, name: str) -> bytes:
        """Return the user's bcrypt hash; empty for unknown users.

        Read `revision` as well. If it has risen when the login's entry is applied, check again: the
        password may have changed (AUT-12).

        Raises:
            EtcdError: AUTH_NOT_ENABLED, NO_PASSWORD_USER.
        """
        if not self.enabled:
            raise EtcdError(errors.AUTH_NOT_ENABLED)
        user = self._users.get(name)
        if user is None:
            return b""
        if user.no_password:
            raise EtcdError(errors.NO_PASSWORD_USER)
        return user.password

    def check_login(self, name: str) -> None:
        """Check, when the login's entry is applied, that the user may still have a token.

        Raises EtcdError: AUTH_NOT_ENABLED, AUTH_FAILED.
        """
        if not self.enabled:
            raise EtcdError(errors.AUTH_NOT_ENABLED)
        user = self._users.get(name)
        if user is None or user.no_password:
            raise EtcdError(errors.AUTH_FAILED)

    def user_add(self, request: rpc_pb2.AuthUserAddRequest) -> None:
        """Add a user. The request has a hash instead of a password; see `passwords`.

        Raises EtcdError: USER_EMPTY, AUTH_NAME_TOO_LONG, USER_ALREADY_EXIST (AUT-04).
        """
        _check_name(request.name, errors.USER_EMPTY)
        if request.name in self._users:
            raise EtcdError(errors.USER_ALREADY_EXIST)
        no_password = request.options.no_password
        password = b"" if no_password else request.hashedPassword.encode()
        self._put_user(User(request.name, password, no_password=no_password))
        self._raise_revision()

    def user_delete(self, request: rpc_pb2.AuthUserDeleteRequest) -> None:
        """Delete a user and revoke the user's tokens (AUT-14).

        Raises:
            EtcdError: INVALID_AUTH_MGMT for root (AUT-07), USER_NOT_FOUND.
        """
        if self.enabled and request.name == ROOT:
            raise EtcdError(errors.INVALID_AUTH_MGMT)
        name = self._user(request.name).name
        self._backend.delete(AUTH, records.USERS + name.encode())
        self._forget(name)
        self.tokens.forget_user(name)
        self._restrict([name])
        self._raise_revision()

    def user_change_password(self, request: rpc_pb2.AuthUserChangePasswordRequest) -> None:
        """Replace the password hash, and revoke the user's tokens (AUT-14).

        A no-password user gets none. That still raises the revision, as in etcd.

        Raises:
            EtcdError: USER_NOT_FOUND.
        """
        user = self._user(request.name)
        password = b"" if user.no_password else request.hashedPassword.encode()
        self._put_user(replace(user, password=password))
        self.tokens.forget_user(user.name)
        self._restrict([user.name])
        self._raise_revision()

    def user_grant_role(self, request: rpc_pb2.AuthUserGrantRoleRequest) -> None:
        """Give a role to a user. Does nothing if the user has it (AUT-08).

        Role root needs no record (AUT-02).

        Raises:
            EtcdError: USER_NOT_FOUND, ROLE_NOT_FOUND.
        """
        user = self._user(request.user)
        role = request.role
        if role != ROOT:
            self._role(role)
        if role in user.roles:
            return
        self._put_user(replace(user, roles=tuple(sorted((*user.roles, role)))))
        self._raise_revision()

    def user_revoke_role(self, request: rpc_pb2.AuthUserRevokeRoleRequest) -> None:
        """Take a role from a user.

        Raises:
            EtcdError: INVALID_AUTH_MGMT for root's role root (AUT-07), USER_NOT_FOUND,
                ROLE_NOT_GRANTED.
        """
        if self.enabled and request.name == request.role == ROOT:
            raise EtcdError(errors.INVALID_AUTH_MGMT)
        user = self._user(request.name)
        if request.role not in user.roles:
            raise EtcdError(errors.ROLE_NOT_GRANTED)
        self._put_user(_without_role(user, request.role))
        self._restrict([user.name])
        self._raise_revision()

    def user_get(self, name: str) -> tuple[str, ...]:
        """Return the user's roles, ascending. Raises EtcdError: USER_NOT_FOUND."""
        return self._user(name).roles

    def stored_hash(self, name: str) -> bytes | None:
        """Return a user's password hash, or None if there is no such user."""
        return self._users[name].password if name in self._users else None

    def takes_password(self, name: str) -> bool:
        """Return whether a user may have a password. Raises EtcdError: USER_NOT_FOUND."""
        return not self._user(name).no_password

    def user_list(self) -> list[str]:
        return sorted(self._users)

    def role_add(self, request: rpc_pb2.AuthRoleAddRequest) -> None:
        """Add a role without permissions.

        Raises EtcdError: ROLE_EMPTY, AUTH_NAME_TOO_LONG, ROLE_ALREADY_EXIST (AUT-04).
        """
        _check_name(request.name, errors.ROLE_EMPTY)
        if request.name in self._roles:
            raise EtcdError(errors.ROLE_ALREADY_EXIST)
        self._put_role(Role(request.name))
        self._raise_revision()

    def role_delete(self, request: rpc_pb2.AuthRoleDeleteRequest) -> None:
        """Delete a role and take it from all users (AUT-08).

        Raises:
            EtcdError: INVALID_AUTH_MGMT for root (AUT-07), ROLE_NOT_FOUND.
        """
        if self.enabled and request.role == ROOT:
            raise EtcdError(errors.INVALID_AUTH_MGMT)
        name = self._role(request.role).name
        self._backend.delete(AUTH, records.ROLES + name.encode())
        del self._roles[name]
        holders = sorted(self._holders_of(name))
        self.permissions.forget_role(name, holders)
        for holder in holders:
            self._put_user(_without_role(self._users[holder], name))
        self._restrict(holders)
        self._raise_revision()

    def role_grant_permission(self, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> None:
        """Add a permission, or replace the type of the one for the same interval (AUT-09).

        etcd adds a second one instead if another permission begins at the same key. The old type
        then stays in force.

        Raises:
            EtcdError: PERMISSION_NOT_GIVEN, INVALID_AUTH_MGMT for an invalid interval,
                ROLE_NOT_FOUND.
        """
        if not request.HasField("perm"):
            raise EtcdError(errors.PERMISSION_NOT_GIVEN)
        new = Permission.FromString(request.perm.SerializeToString())
        if not new.key or (new.range_end not in (b"", FROM_KEY) and new.range_end <= new.key):
            raise EtcdError(errors.INVALID_AUTH_MGMT)
        role = self._role(request.name)
        permissions = list(role.permissions)
        first = bisect_left(permissions, new.key, key=_KEY)
        end = bisect_right(permissions, new.key, key=_KEY)
        matches = [i for i in range(first, end) if _same_interval(permissions[i], new)]
        if matches:
            permissions[matches[0]] = new
            for i in reversed(matches[1:]):  # a snapshot of etcd may bring more than one
                del permissions[i]
            self._restrict(self._holders_of(role.name))
        else:
            permissions.insert(end, new)
        self._put_role(replace(role, permissions=tuple(permissions)))
        self._raise_revision()

    def role_revoke_permission(self, request: rpc_pb2.AuthRoleRevokePermissionRequest) -> None:
        """Remove the permission for exactly this interval (AUT-09).

        Raises EtcdError: ROLE_NOT_FOUND, PERMISSION_NOT_GRANTED.
        """
        role = self._role(request.role)
        kept = tuple(old for old in role.permissions if not _same_interval(old, request))
        if len(kept) == len(role.permissions):
            raise EtcdError(errors.PERMISSION_NOT_GRANTED)
        self._put_role(replace(role, permissions=kept))
        self._restrict(self._holders_of(role.name))
        self._raise_revision()

    def role_get(self, name: str) -> tuple[Permission, ...]:
        """Return the role's permissions. Raises EtcdError: ROLE_NOT_FOUND."""
        role = self._role(name)
        return (ROOT_PERMISSION,) if name == ROOT else role.permissions

    def role_list(self) -> list[str]:
        return sorted(self._roles)

    def _user(self, name: str) -> User:
        user = self._users.get(name)
        if user is None:
            raise EtcdError(errors.USER_NOT_FOUND)
        return user

    def _role(self, name: str) -> Role:
        role = self._roles.get(name)
        if role is None:
            raise EtcdError(errors.ROLE_NOT_FOUND)
        return role

    def _holders_of(self, role: str) -> Iterable[str]:
        return self._holders.get(role, ())

    def _restrict(self, users: Iterable[str]) -> None:
        if self._restricted is not None:
            self._restricted.update(users)

    def _remember(self, user: User) -> None:
        self._users[user.name] = user
        for role in user.roles:
            self._holders.setdefault(role, set()).add(user.name)

    def _forget(self, name: str) -> None:
        self.permissions.forget_user(name)
        for role in set(self._users.pop(name).roles):
            self._holders[role].remove(name)
            if not self._holders[role]:
                del self._holders[role]

    def _put_user(self, user: User) -> None:
        if user.name in self._users:
            self._forget(user.name)
        self._remember(user)
        self._backend.put(AUTH, records.USERS + user.name.encode(), records.encode_user(user))

    def _put_role(self, role: Role) -> None:
        self._roles[role.name] = role
        self.permissions.forget_role(role.name, self._holders_of(role.name))
        self._backend.put(AUTH, records.ROLES + role.name.encode(), records.encode_role(role))

    def _raise_revision(self) -> None:
        self.revision += 1
        self._backend.put(AUTH, records.REVISION_KEY, self.revision.to_bytes(8, "big"))


def _check_owner(key: bytes, prefix: bytes, name: str) -> None:
    if key != prefix + name.encode():
        raise ValueError(f"the record is that of {name!r}")


def _check_name(name: str, empty: Status) -> None:
    if not name:
        raise EtcdError(empty)
    if len(name.encode()) > MAX_NAME_BYTES:
        raise EtcdError(errors.AUTH_NAME_TOO_LONG)


def _without_role(user: User, role: str) -> User:
    return replace(user, roles=tuple(held for held in user.roles if held != role))


def _same_interval(
    permission: Permission, other: Permission | rpc_pb2.AuthRoleRevokePermissionRequest
) -> bool:
    return permission.key == other.key and permission.range_end == other.range_end
