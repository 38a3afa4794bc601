"""The format of a log entry of the key-value store.

Byte layout of an entry's data::

    kind u8 | level u8 | session u64 | number u64 | body          (big-endian)

For Put, DeleteRange, Txn, Compact, LeaseGrant and LeaseRevoke the body is the client's protobuf
message, once it has been checked. Membership changes are JSON objects
(`membership.changes`). Those that change the voters travel as the context of a conf change, in the
same layout.

`level` is the lowest cluster level at which all members can apply the entry. `session` and `number`
identify a request, so that a repeated one is applied only once (`apply.sessions`), and the
proposing member finds the waiting caller. Entries that are never repeated have session 0. Conf
changes, too: their numbers only serve to find the caller.
"""

import struct
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from google.protobuf.message import Message

from kvstore.pb import rpc_pb2
from kvstore.server.apply.sessions import NO_SESSION
from kvstore.server.lease.lessor import RandomBits

HEADER: Final = struct.Struct(">BBQQ")
HEADER_SIZE: Final = HEADER.size
LEVEL_AT: Final = 1
"""Position of the level in the header. It stays there in all versions of the format."""

USER: Final = struct.Struct(">QH")
"""The start of an AS_USER body: the auth revision and the length of the name (`node.as_user`)."""

MAX_REQUEST_BYTES: Final = 128 * 1024 * 1024
"""Upper bound on ``--max-request-bytes``. Every member accepts entries up to this size from its
peers, whatever its own limit, because an entry accepted by one member must reach all."""


class Kind(IntEnum):
    """The kinds of requests in the log. The numbers are stored: never reuse one."""

    PUT = 1
    DELETE_RANGE = 2
    TXN = 3
    COMPACT = 4
    LEASE_GRANT = 5
    LEASE_REVOKE = 6
    PUBLISH = 7
    ALARM = 9
    LEASE_EXPIRE = 11
    """The leader's own revocation of an expired lease (`lease.encoding`)."""
    LEASE_CHECKPOINT = 12
    """Replaces kind 10, an older format that did not identify the lease's grant."""
    BEGIN_SESSION = 13
    """Begins the proposer's deduplication session (`apply.sessions`)."""
    CLUSTER_LEVEL = 14
    """Replaces kind 8, the cluster version, which now follows from the level."""
    MIGRATED_LEASE_GRANT = 15
    """A grant from a log of version 0.1.0. Its lease does not record the entry's index."""
    MEMBER_UPDATE = 16
    MEMBER_ADD = 17
    """This kind and the next two only occur as the context of a conf change, never as entries."""
    MEMBER_REMOVE = 18
    MEMBER_PROMOTE = 19
    AUTH = 20
    """A change of users or roles, or a login (`apply.users`)."""
    AS_USER = 21
    """Wraps another request together with its user (`node.as_user`)."""
    DIR_INCARNATION = 22
    """Records a new incarnation of a member's data directory (`identity.values`)."""
    BUMP_REVISION = 23
    """Raises the revision by its body, a decimal number (`mvcc.bump`). It needs no new level:
    only a member that is alone, or the first leader after a restore, writes it."""


@dataclass(frozen=True, slots=True)
class KindSpec:
    """Describes a kind of request. `StateMachine` has its handler.

    Attributes:
        name: its name in metrics and in the log, which is etcd's if etcd has one.
        rpc: for a client's request, the RPC whose permission rule applies. Otherwise empty.
        message: the body's type, if it is a protobuf message.
        level: the cluster level that it needs. Any change in how it is applied needs a new kind.
            The level is stored, so never change it: a member skips a conf change with another.
    """

    name: str
    rpc: str = ""
    message: type[Message] | None = None
    level: int = 1


KINDS: Final[dict[int, KindSpec]] = {
    Kind.PUT: KindSpec("Put", "KV/Put", rpc_pb2.PutRequest),
    Kind.DELETE_RANGE: KindSpec("DeleteRange", "KV/DeleteRange", rpc_pb2.DeleteRangeRequest),
    Kind.TXN: KindSpec("Txn", "KV/Txn", rpc_pb2.TxnRequest),
    Kind.COMPACT: KindSpec("Compaction", "KV/Compact", rpc_pb2.CompactionRequest),
    Kind.LEASE_GRANT: KindSpec("LeaseGrant", "Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest),
    Kind.LEASE_REVOKE: KindSpec("LeaseRevoke", "Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest),
    Kind.PUBLISH: KindSpec("ClusterMemberAttrSet"),
    Kind.ALARM: KindSpec("Alarm", "Maintenance/Alarm", rpc_pb2.AlarmRequest),
    Kind.LEASE_EXPIRE: KindSpec("LeaseExpire"),
    Kind.LEASE_CHECKPOINT: KindSpec("LeaseCheckpoint"),
    Kind.BEGIN_SESSION: KindSpec("BeginLife"),
    Kind.CLUSTER_LEVEL: KindSpec("ClusterVersionSet"),
    Kind.MIGRATED_LEASE_GRANT: KindSpec("MigratedLeaseGrant", level=3),
    Kind.MEMBER_UPDATE: KindSpec("MemberUpdate", "Cluster/MemberUpdate"),
    Kind.MEMBER_ADD: KindSpec("MemberAdd"),  # a conf change is authorized only on arrival
    Kind.MEMBER_REMOVE: KindSpec("MemberRemove"),
    Kind.MEMBER_PROMOTE: KindSpec("MemberPromote"),
    Kind.AUTH: KindSpec("Auth", "Auth/*", level=2),  # the body names the RPC
    Kind.AS_USER: KindSpec("AsUser", level=2),
    Kind.DIR_INCARNATION: KindSpec("Claim", level=4),
    Kind.BUMP_REVISION: KindSpec("BumpRevision", level=5),
}
_UNKNOWN: Final = KindSpec("")
_AS_USER: Final = int(Kind.AS_USER)


def level_needed(kind: int, body: bytes) -> int:
    """Return the cluster level that a request needs, including any request that it wraps."""
    level = KINDS.get(kind, _UNKNOWN).level
    if kind == _AS_USER:
        try:
            wrapped = KINDS[body[USER.size + USER.unpack_from(body)[1]]]
        except struct.error, LookupError:
            return level  # members of every level refuse it as unreadable
        if wrapped.level > level:
            return wrapped.level
    return level


def encode(
    kind: int, body: bytes, session: int = NO_SESSION, number: int = 0, level: int | None = None
) -> bytes:
    """Return the data of a log entry. `level` defaults to `level_needed`."""
    needs = level_needed(kind, body) if level is None else level
    return HEADER.pack(kind, needs, session, number) + body


def level_of(data: bytes) -> int:
    """Return the cluster level that an entry needs, or 0 if it has no header."""
    return data[LEVEL_AT] if len(data) >= HEADER_SIZE else 0


def first_change_id(member_id: int, random: RandomBits) -> int:
    """Return the request id for this process's first conf change.

    It has 16 bits of the member's id, 0, and 47 random bits, so a change that is still in the log
    does not answer a caller of the next start. Random bits are used instead of the time, because a
    machine without a battery-backed clock starts at the same time again. The zero bit keeps the
    counter from overflowing.
    """
    return (member_id & 0xFFFF) << 48 | random.getrandbits(47)
