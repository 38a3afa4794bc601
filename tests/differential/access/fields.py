"""The ordinary and the wrong values of every field of a request.

Ordinary values are few, so that requests meet the same users, keys and leases again and again.
"""

import base64
from enum import Enum, auto
from typing import NamedTuple

import bcrypt


class Symbol(Enum):
    """A number that is known only when the request is sent."""

    REVISION = auto()
    EARLIER_REVISION = auto()
    LEADER_KEY_REVISION = auto()
    LEADER = auto()
    LEARNER = auto()


class Values(NamedTuple):
    """A value may be a function, which takes the random generator."""

    ordinary: tuple
    wrong: tuple


USERS = ("root", "ann", "bob", "eve")
"""The names of users, and of their roles. Only drawn requests add the last one."""
PASSWORD, HASHED_PASSWORD = "secret", "hashed"
PASSWORDS = ("", PASSWORD, "other", HASHED_PASSWORD)
KEYS = (b"a", b"a1", b"a/1", b"b", b"b/2", b"c", b"z")
QUEUES = (b"a", b"b", b"z")
LEASES = (1, 2, 3)
LONG_TTL_S = 36_000
"""No lease with this TTL ends during a sequence."""

_HASH = bcrypt.hashpw(HASHED_PASSWORD.encode(), b"$2a$04$" + b"." * 22)
_LARGEST = 2**63 - 1


def _base64(data):
    return base64.b64encode(data).decode()


def peer_url(random):
    """Return a URL on loopback. Each is new, because etcd derives a member's id from it."""
    return f"http://127.{'.'.join(str(random.randint(1, 254)) for _ in range(3))}:1"


_NAMES = Values((*USERS, "ann", "bob"), ("Root", "root ", "ann\0", "ü:,\n"))
_REVISIONS = Values((Symbol.REVISION, Symbol.EARLIER_REVISION), (-1, 1, _LARGEST))
_LEASES = Values(LEASES, (99, -2))
_QUEUES = Values(QUEUES, (b"\0", b"a/", b"\xff"))
_NO_MEMBERS = (1, 2**64 - 1)

VALUES = {
    "key": Values(KEYS, (b"\0", b"\xff", b"a" * 600)),
    "range_end": Values((b"a2", b"b", b"c", b"zz", b"\0"), (b"a", b"\0\0")),
    "value": Values((b"v", b"w"), (b"\xff\0" * 100,)),
    "limit": Values((1, 2), (-1, _LARGEST)),
    "Compare.version": Values((1, 2), (-1, _LARGEST)),
    "watch_id": Values((1, 2), (-2, _LARGEST)),
    **dict.fromkeys(("revision", "start_revision", "create_revision", "mod_revision"), _REVISIONS),
    **dict.fromkeys(("min_mod_revision", "max_mod_revision"), _REVISIONS),
    **dict.fromkeys(("min_create_revision", "max_create_revision"), _REVISIONS),
    "lease": _LEASES,
    "ID": _LEASES,
    "TTL": Values((LONG_TTL_S,), (-1, _LARGEST)),
    **dict.fromkeys(("name", "user", "role"), _NAMES),
    "AuthRoleRevokePermissionRequest.key": Values((b"a", b"b"), (b"\0", b"a1")),
    "AuthRoleRevokePermissionRequest.range_end": Values((b"b", b"c", b"\0"), (b"a",)),
    "password": Values((PASSWORD, "other"), (" ", "\0", "p" * 72, "p" * 73)),
    "hashedPassword": Values(
        (_base64(_HASH), _base64(_HASH + b"\n")),
        (_HASH.decode(), _base64(b"secret"), _base64(_HASH[:-1]), _base64(b"\xff" * 60), "YQ"),
    ),
    **{f"{each}Request.name": _QUEUES for each in ("Lock", "Campaign", "Leader")},
    "LeaderKey.name": _QUEUES,
    "LeaderKey.rev": Values((Symbol.LEADER_KEY_REVISION,), (-1, 1)),
    **{
        f"Member{each}Request.ID": Values((Symbol.LEARNER,), _NO_MEMBERS)
        for each in ("Remove", "Update", "Promote")
    },
    "peerURLs": Values(
        (peer_url,), ("", "127.0.0.1:1", "ftp://127.0.0.1:1", "http://127.0.0.1:1/path")
    ),
    "memberID": Values((Symbol.LEADER,), _NO_MEMBERS),
    "targetID": Values((Symbol.LEADER,), _NO_MEMBERS),
    "DowngradeRequest.version": Values(("3.5", "3.5.0"), ("3", "9.9", "v3.5")),
    "service": Values(("",), ("unknown",)),
}
"""By `Message.field`, or else by the field's name. Booleans and enums follow from their types."""

EXCLUDED = {}
"""`Message.field` -> why it is never sent."""

USUALLY_PRESENT = frozenset(
    {"key", "name", "user", "role", "perm", "permType", "leader", "rev", "ID", "TTL", "password"}
    | {"peerURLs", "success", "action", "alarm"}
)
"""Without these fields, few requests would get as far as having an effect."""


def name_of(field):
    return f"{field.containing_type.name}.{field.name}"


def values_of(field):
    """Return the values of a scalar field. Raises LookupError for a field that has none."""
    if field.type == field.TYPE_BOOL:
        return Values((True,), (2,))
    if field.enum_type:
        numbers = tuple(field.enum_type.values_by_number)
        return Values(numbers, (-1, max(numbers) + 1))
    values = VALUES.get(name_of(field)) or VALUES.get(field.name)
    if values is None:
        raise LookupError(f"{name_of(field)} needs values in VALUES, or a reason in EXCLUDED")
    return values
