"""The permissions that each request needs while authentication is enabled (AUT-22 to AUT-29)."""

from typing import Any, Final

from jepsen.model import keys, queues
from jepsen.model.state import State, User
from kvstore.cluster.credentials.security import ROOT
from kvstore.pb import rpc_pb2
from kvstore.pb.auth_pb2 import Permission

_FOR_ANYBODY: Final = (
    "Auth/Authenticate",
    "grpc.health.v1.Health/Check",
    "grpc.health.v1.Health/Watch",
)
_FOR_ANY_USER: Final = ("Lease/LeaseGrant", "Cluster/MemberList")
_OPEN: Final = ("Auth/AuthStatus", "Maintenance/Status")
"""RPCs for which etcd's versions ask for root, for any user or for none."""
_BEYOND_ALL_KEYS: Final = b"\xff" * 4096


def is_allowed(state: State, caller: str, rpc: str, request: Any) -> bool | None:
    """Return whether a caller may send a request, or None if the API leaves that open.

    Args:
        caller: a user's name, or "" for a caller without a valid token.
    """
    if not state.auth.enabled or rpc in _FOR_ANYBODY:
        return True
    user = state.auth.users.get(caller)
    if user and ROOT in user.roles:
        return True
    if rpc in _OPEN or _names_no_proper_range(rpc, request):
        return None
    if user is not None:
        return _may_send(state, caller, user, rpc, request)
    # Without a token, a certificate's name is an identity, which is enough for some calls (AUT-18).
    if state.has_certificate and _may_send(state, caller, User(None), rpc, request):
        return None
    return False


def _may_send(state: State, caller: str, user: User, rpc: str, request: Any) -> bool:
    if rpc in queues.RULES:
        return _may_use_keys(state, user, queues.as_transaction(rpc, request))
    match request:
        case rpc_pb2.CompactionRequest():
            return False
        case rpc_pb2.WatchCreateRequest():
            return _may(state, user, Permission.READ, request.key or b"\0", request.range_end)
        case rpc_pb2.LeaseRevokeRequest() | rpc_pb2.LeaseKeepAliveRequest():
            return _may_use_lease(state, user, Permission.WRITE, request.ID)
        case rpc_pb2.LeaseTimeToLiveRequest():
            return not request.keys or _may_use_lease(state, user, Permission.READ, request.ID)
        case rpc_pb2.LeaseLeasesRequest():
            return all(_may_use_lease(state, user, Permission.READ, each) for each in state.leases)
        case rpc_pb2.AlarmRequest():
            return bool(request.action == rpc_pb2.AlarmRequest.GET)
        case rpc_pb2.AuthUserGetRequest():
            return bool(request.name == caller)
        case rpc_pb2.AuthRoleGetRequest():
            return request.role in user.roles
    return _may_use_keys(state, user, request) if rpc in keys.RULES else rpc in _FOR_ANY_USER


def _names_no_proper_range(rpc: str, request: Any) -> bool:
    """Return whether a request on keys names none, or has a range that cannot hold any."""
    if rpc in queues.RULES:
        request = queues.as_transaction(rpc, request)
    elif rpc not in (*keys.RULES, "Watch/Watch") or rpc == "KV/Compact":
        return False
    named = [part for part in keys.parts(request) if hasattr(part, "key")]
    return not named or any(b"\0" < getattr(part, "range_end", b"") <= part.key for part in named)


def _may_use_keys(state: State, user: User, request: Any) -> bool:
    """Check every compare, and every request of both branches (AUT-24 to AUT-26)."""
    for part in keys.parts(request):
        if not hasattr(part, "key"):
            continue
        end = getattr(part, "range_end", b"")
        writes = isinstance(part, rpc_pb2.PutRequest | rpc_pb2.DeleteRangeRequest)
        if writes and not _may(state, user, Permission.WRITE, part.key, end):
            return False
        if (not writes or part.prev_kv) and not _may(state, user, Permission.READ, part.key, end):
            return False
        attaches = isinstance(part, rpc_pb2.PutRequest)
        if attaches and not _may_use_lease(state, user, Permission.WRITE, part.lease):
            return False
    return True


def _may_use_lease(state: State, user: User, kind: int, lease: int) -> bool:
    return all(_may(state, user, kind, key, b"") for key in state.store.keys_of(lease))


def _may(state: State, user: User, kind: int, key: bytes, end: bytes) -> bool:
    """Return whether the permissions of all of a user's roles together cover a range."""
    granted = sorted(
        _half_open(*interval)
        for name in user.roles
        for interval, granted_kind in state.auth.roles.get(name, {}).items()
        if granted_kind in (kind, Permission.READWRITE)
    )
    covered_to, needed_to = _half_open(key, end)
    for start, stop in granted:
        if start <= covered_to:
            covered_to = max(covered_to, stop)
    return covered_to >= needed_to


def _half_open(key: bytes, end: bytes) -> tuple[bytes, bytes]:
    return key, _BEYOND_ALL_KEYS if end == b"\0" else end or key + b"\0"
