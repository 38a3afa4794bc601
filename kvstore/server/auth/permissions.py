"""The keys that each user may read and write, cached until the user or one of its roles changes.

A user's intervals are merged again at the next request, so a change costs nothing for inactive
users. Open watches are checked against the roles one by one: merging them for each user of a
changed role would stall the member.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.pb.auth_pb2 import Permission
from kvstore.server.auth.ranges import FROM_KEY, Ranges, cover_together
from kvstore.server.auth.records import Role, User

ROOT: Final = "root"
"""Name of the role that may do everything, and of the user who must have it (AUT-01, AUT-22)."""

_READS: Final = frozenset({Permission.READ, Permission.READWRITE})
_WRITES: Final = frozenset({Permission.WRITE, Permission.READWRITE})
_NOTHING: Final = Ranges(())
_EVERYTHING: Final = Ranges([(b"", FROM_KEY)])


@dataclass(frozen=True, slots=True)
class Grants:
    """The roles and key permissions of one user."""

    user: str
    """Empty for `NOBODY`."""
    roles: tuple[str, ...]
    root: bool
    """Whether the user has role root."""
    read: Ranges
    write: Ranges


NOBODY: Final = Grants("", (), False, _NOTHING, _NOTHING)
"""The grants of unknown users: their token or certificate outlived them (AUT-22)."""


class Permissions:
    __slots__ = ("_known", "_readable", "_roles", "_users")

    def __init__(self, users: Mapping[str, User], roles: Mapping[str, Role]) -> None:
        """Keep references to the store's users and roles. Tell it when one of them changes."""
        self._users = users
        self._roles = roles
        self._known: dict[str, Grants] = {}
        self._readable: dict[str, Ranges] = {}
        """By role."""

    def forget(self) -> None:
        """Clear the cached grants, because all users and roles were replaced."""
        self._known.clear()
        self._readable.clear()

    def forget_user(self, user: str) -> None:
        self._known.pop(user, None)

    def forget_role(self, role: str, holders: Iterable[str]) -> None:
        self._readable.pop(role, None)
        for user in holders:
            self.forget_user(user)

    def may_read(self, user: str, key: bytes, end: bytes | None) -> bool:
        """Return whether a user may read all of [key, end). None means no upper bound."""
        roles = self._users[user].roles if user in self._users else ()
        return ROOT in roles or cover_together(list(map(self._readable_by, roles)), key, end)

    def _readable_by(self, role: str) -> Ranges:
        if role not in self._readable:
            self._readable[role] = self._merged((role,), _READS)
        return self._readable[role]

    def _merged(self, names: Iterable[str], types: frozenset[int]) -> Ranges:
        roles = (self._roles[name] for name in names if name in self._roles)
        permissions = (permission for role in roles for permission in role.permissions)
        return Ranges((p.key, p.range_end) for p in permissions if p.permType in types)

    def of(self, user: str) -> Grants:
        """Return the grants of a user, `NOBODY` for unknown names."""
        cached = self._known.get(user)
        return cached if cached is not None else self._build(user)

    def _build(self, name: str) -> Grants:
        user = self._users.get(name)
        if user is None:
            return NOBODY  # not cached: certificates may bring any number of names
        if ROOT in user.roles:
            grants = Grants(name, user.roles, True, _EVERYTHING, _EVERYTHING)
        else:
            read = self._merged(user.roles, _READS)
            write = self._merged(user.roles, _WRITES)
            grants = Grants(name, user.roles, False, read, write)
        self._known[name] = grants
        return grants
