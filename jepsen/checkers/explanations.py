"""The rule that says which errors a correct server may return for a valid request.

An error is explained either by a fault or by the state:

- A fault, or a busy machine, explains an error that says nothing about the request: the member is
  unavailable, too slow, overloaded or without a leader, the connection broke, or the token is
  stale. No fault needs to be in force, since an overloaded machine has the same effects.
- The state explains an error about something that the request names: a revision, a lease, a key
  whose value it keeps, a user, a role, a member, or a place in a queue. Whether the state really
  was such is for the workload's checker to say. No client creates a lease, user or role twice, so
  "already exists" is never explained.

An error about a limit is explained only if the user has set that limit; see `LIMITS`.

An error is ``CODE: text``. Its code decides if gRPC gives it a meaning. Otherwise its text must be
in etcd's table, whatever the code: the Lock and Election services return all errors as UNKNOWN.
"""

from collections.abc import Iterable
from typing import Final

from kvstore.api import errors
from kvstore.api.errors import Code, Status
from kvstore.cluster.credentials.rpc_errors import STALE_TOKEN

LIMITS: Final = {
    "max-request-bytes": (errors.REQUEST_TOO_LARGE.message, "received message larger than max"),
    "max-txn-ops": (errors.TOO_MANY_OPS.message,),
    "max-txn-keys": (errors.TOO_MANY_KEYS.message,),
}
"""A flag of the server -> the texts of its errors. All requests are within the default limits."""

_CHANGES: Final = ("Cluster/MemberAdd", "Cluster/MemberRemove", "Cluster/MemberPromote")

_FAULT_CODES: Final = (Code.UNAVAILABLE.name, Code.DEADLINE_EXCEEDED.name, Code.CANCELLED.name)
_FAULT_TEXTS: Final = (
    errors.NO_LEADER.message,
    errors.LEADER_CHANGED.message,
    errors.STOPPED.message,
    errors.TIMEOUT.message,  # also the beginning of the timeouts that name a cause
    errors.OUTCOME_UNKNOWN.message,
    errors.CONTEXT_DEADLINE_EXCEEDED.message,
    errors.CANCELED.message,
    errors.WATCH_CANCELED.message,
    errors.REQUEST_TOO_MANY_REQUESTS.message,
    errors.RAFT_PROPOSAL_DROPPED.message,
    errors.NOT_PRIMARY_LESSOR.message,
    errors.NOT_SUPPORTED_FOR_LEARNER.message,
    *STALE_TOKEN,
    # Errors that etcd passes on from its inner parts, without an entry in its table.
    "context canceled",
    "etcdserver: request cancelled",
    "raft: stopped",
    "lost watcher waiting for delete",
    # How grpcio reports a connection or a stream that broke without a status.
    "Stream removed",
    "RST_STREAM",
    "Internal error from Core",
)

_WAITS: Final = ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign")
_BY_FIELD: Final[dict[str, tuple[Status, ...]]] = {
    "revision": (errors.COMPACTED, errors.FUTURE_REV),
    "lease": (errors.LEASE_NOT_FOUND,),
    "ignore_value": (errors.KEY_NOT_FOUND,),
    "ignore_lease": (errors.KEY_NOT_FOUND,),
}
"""A field that is set anywhere in a request -> the errors that it makes possible."""
DECISIVE_FIELDS: Final = frozenset(_BY_FIELD)

_BY_RPC: Final[dict[Status, tuple[str, ...]]] = {
    # A compaction can overtake a call that reads in several steps.
    errors.COMPACTED: ("KV/RangeStream", "Maintenance/HashKV", "Watch/Watch", *_WAITS),
    # A full disk, or the quota, stops the requests that can add data.
    errors.NO_SPACE: (
        "KV/Put",
        "KV/Txn",
        "Lease/LeaseGrant",
        *_WAITS,
        "v3electionpb.Election/Proclaim",
        "v3electionpb.Election/Resign",
    ),
    errors.LEASE_NOT_FOUND: ("Lease/LeaseRevoke", "Lease/LeaseTimeToLive"),
    # Early releases of etcd 3.5 give this reason for a watch with a stale token.
    errors.PERMISSION_DENIED: ("Watch/Watch",),
    errors.USER_NOT_FOUND: (
        "Auth/UserGet",
        "Auth/UserDelete",
        "Auth/UserChangePassword",
        "Auth/UserGrantRole",
        "Auth/UserRevokeRole",
    ),
    errors.ROLE_NOT_FOUND: (
        "Auth/RoleGet",
        "Auth/RoleDelete",
        "Auth/UserGrantRole",
        "Auth/RoleGrantPermission",
        "Auth/RoleRevokePermission",
    ),
    errors.ROLE_NOT_GRANTED: ("Auth/UserRevokeRole",),
    errors.PERMISSION_NOT_GRANTED: ("Auth/RoleRevokePermission",),
    errors.LOCK_SESSION_EXPIRED: _WAITS,
    errors.ELECTION_NOT_LEADER: (
        "v3electionpb.Election/Campaign",
        "v3electionpb.Election/Proclaim",
    ),
    errors.ELECTION_NO_LEADER: ("v3electionpb.Election/Leader",),
    errors.NOT_LEADER: ("Maintenance/MoveLeader", "Cluster/MemberPromote"),
    errors.BAD_LEADER_TRANSFEREE: ("Maintenance/MoveLeader",),
    # A change is repeated if its response is lost, and is refused while the cluster settles.
    errors.MEMBER_EXIST: ("Cluster/MemberAdd",),
    errors.PEER_URL_EXIST: ("Cluster/MemberAdd",),
    errors.TOO_MANY_LEARNERS: ("Cluster/MemberAdd",),
    errors.MEMBER_NOT_LEARNER: ("Cluster/MemberPromote",),
    errors.LEARNER_NOT_READY: ("Cluster/MemberPromote",),
    errors.MEMBER_NOT_FOUND: _CHANGES,
    errors.MEMBER_NOT_ENOUGH_STARTED: _CHANGES,
}
"""An error -> the RPCs that can return it, whatever their fields."""
_PASS_ON_FAILURES: Final = (
    "Maintenance/Defragment",
    "Maintenance/Snapshot",
    "Cluster/MemberPromote",
)
"""RPCs that return any failure of the disk or of a peer as UNKNOWN, in that part's own words."""
_DAMAGE_CODES: Final = (Code.DATA_LOSS.name, Code.INTERNAL.name, Code.UNKNOWN.name)


def code_of(error: str) -> str:
    return error.partition(": ")[0]


def says(error: str, *statuses: Status) -> bool:
    """Return whether an error has one of these texts. Some of etcd's calls drop their prefix."""
    return any(error.endswith(each.message.removeprefix("etcdserver: ")) for each in statuses)


def by_fault(error: str) -> bool:
    """Return whether a fault or a busy machine can cause this error in any call."""
    return code_of(error) in _FAULT_CODES or any(text in error for text in _FAULT_TEXTS)


def by_damage(error: str) -> bool:
    """Return whether damaged files of a member can cause this error."""
    return code_of(error) in _DAMAGE_CODES


def is_explained(error: str, rpc: str, fields: Iterable[str]) -> bool:
    """Return whether a fault or some state explains an error, given the request's `fields`."""
    possible = [status for status, rpcs in _BY_RPC.items() if rpc in rpcs]
    possible += [status for field in fields for status in _BY_FIELD.get(field, ())]
    is_passed_on = rpc in _PASS_ON_FAILURES and code_of(error) == Code.UNKNOWN.name
    return by_fault(error) or says(error, *possible) or is_passed_on
