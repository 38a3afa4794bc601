"""Who may call which RPC: the rule of each, and the permissions that a request's content needs.

`RULES` covers every RPC. A new RPC needs a row there, and tests fail without it.

Each function below returns whether a user's grants suffice for a request. It covers all keys that
the request could touch, whether or not they exist. So a transaction needs the permissions for both
of its branches, and is refused as a whole (AUT-25).

A lease belongs to nobody. But revoking it deletes its keys, so it takes WRITE on all of them to
revoke or renew it, or to attach another key (AUT-26).
"""

from collections.abc import Callable, Iterable
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol

from kvstore.api.errors import USER_NOT_FOUND, EtcdError
from kvstore.pb import election_pb2, lock_pb2, rpc_pb2
from kvstore.server.auth.permissions import Grants


class Leases(Protocol):
    """The part of `Lessor` that the permission checks use."""

    def exists(self, lease_id: int) -> bool:
        """Return whether there is such a lease."""

    def keys(self, lease_id: int) -> list[bytes]:
        """Return the keys attached to an existing lease."""

    def all_keys(self, lease_id: int, test: Callable[[bytes], bool]) -> bool:
        """Return whether all keys of an existing lease pass a test. Repeating it is cheap."""

    def ids(self) -> list[int]:
        """Return the ids of all leases."""


class Access(Enum):
    """Who may call an RPC while authentication is on."""

    OPEN = "open to all"
    IDENTITY = "any identity"
    """Any valid token or certificate, whatever its auth revision."""
    ROOT = "root only"
    CONTENT = "checked by content"


Check = Callable[[Grants, Any, Leases], bool]


class Rule(NamedTuple):
    access: Access
    allows: Check | None = None
    """Returns whether the grants suffice for a request. Only with `Access.CONTENT`."""


def may_range(grants: Grants, request: rpc_pb2.RangeRequest, leases: Leases) -> bool:
    """Require READ on the whole interval (AUT-23)."""
    return grants.read.covers(request.key, request.range_end)


def may_put(grants: Grants, request: rpc_pb2.PutRequest, leases: Leases) -> bool:
    """Require WRITE on the key and the lease's keys, and READ for prev_kv (AUT-24, AUT-26)."""
    lease_id = request.lease
    return _may_put_key(grants, request) and (not lease_id or may_attach(grants, lease_id, leases))


def _may_put_key(grants: Grants, request: rpc_pb2.PutRequest) -> bool:
    key = request.key
    return grants.write.covers(key) and (not request.prev_kv or grants.read.covers(key))


def may_delete_range(grants: Grants, request: rpc_pb2.DeleteRangeRequest, leases: Leases) -> bool:
    """Require WRITE on the whole interval, READ as well for the previous values (AUT-24)."""
    key = request.key
    end = request.range_end
    return grants.write.covers(key, end) and (not request.prev_kv or grants.read.covers(key, end))


def may_txn(grants: Grants, request: rpc_pb2.TxnRequest, leases: Leases) -> bool:
    """Require READ for all compares, and the permissions for both branches (AUT-25).

    etcd 3.5 does not check the keys of a put's lease, nor READ on its previous value. Then a
    transaction could do what a plain put may not.
    """
    attached: set[int] = set()  # checked once: many puts may have the same lease
    return _may_txn(grants, request, leases, attached) and all(
        may_attach(grants, lease_id, leases) for lease_id in attached
    )


def _may_txn(
    grants: Grants, request: rpc_pb2.TxnRequest, leases: Leases, attached: set[int]
) -> bool:
    for compare in request.compare:
        if not grants.read.covers(compare.key, compare.range_end):
            return False
    for branch in (request.success, request.failure):
        for op in branch:
            if not _may_op(grants, op, leases, attached):
                return False
    return True


def _may_op(grants: Grants, op: rpc_pb2.RequestOp, leases: Leases, attached: set[int]) -> bool:
    kind = op.WhichOneof("request")
    if kind == "request_range":
        return may_range(grants, op.request_range, leases)
    if kind == "request_put":
        attached.add(op.request_put.lease)
        return _may_put_key(grants, op.request_put)
    if kind == "request_delete_range":
        return may_delete_range(grants, op.request_delete_range, leases)
    if kind == "request_txn":
        return _may_txn(grants, op.request_txn, leases, attached)
    return True  # an empty operation does nothing


def may_watch(grants: Grants, request: rpc_pb2.WatchRequest, leases: Leases) -> bool:
    """Require READ on the interval of a new watch (WCH-52). Other requests need no permission.

    An empty key stands for the lowest possible key.
    """
    if not request.HasField("create_request"):
        return True
    create = request.create_request
    return grants.read.covers(create.key or b"\0", create.range_end)


def may_attach(grants: Grants, lease_id: int, leases: Leases) -> bool:
    """Require WRITE on all keys of the lease, if there is one (AUT-26)."""
    if grants.root or not lease_id or not leases.exists(lease_id):
        return True
    return leases.all_keys(lease_id, grants.write.covers)


def may_change_lease(
    grants: Grants,
    request: rpc_pb2.LeaseRevokeRequest | rpc_pb2.LeaseKeepAliveRequest,
    leases: Leases,
) -> bool:
    """Require WRITE on all keys of the lease (AUT-26)."""
    return may_attach(grants, request.ID, leases)


def may_see_lease(grants: Grants, request: rpc_pb2.LeaseTimeToLiveRequest, leases: Leases) -> bool:
    """Require READ on all keys of the lease if the response will name them (AUT-27)."""
    return not request.keys or _may_see(grants, (request.ID,), leases)


def may_list_leases(grants: Grants, request: object, leases: Leases) -> bool:
    """Require READ on all keys of all leases (AUT-27)."""
    return grants.root or _may_see(grants, leases.ids(), leases)


def _may_see(grants: Grants, lease_ids: Iterable[int], leases: Leases) -> bool:
    return grants.root or all(
        all(map(grants.read.covers, leases.keys(lease_id)))
        for lease_id in lease_ids
        if leases.exists(lease_id)
    )


def is_root(grants: Grants) -> bool:
    """Return whether the user has role root. Raises EtcdError: USER_NOT_FOUND."""
    if not grants.user:
        raise EtcdError(USER_NOT_FOUND)
    return grants.root


def may_use_alarm(grants: Grants, request: rpc_pb2.AlarmRequest, leases: Leases) -> bool:
    """Everybody may see alarms, only root may change them (AUT-28, AUT-29)."""
    return request.action == rpc_pb2.AlarmRequest.GET or is_root(grants)


def may_get_user(grants: Grants, request: rpc_pb2.AuthUserGetRequest, leases: Leases) -> bool:
    """Allow root, or the user itself (AUT-29)."""
    return is_root(grants) or request.name == grants.user


def may_get_role(grants: Grants, request: rpc_pb2.AuthRoleGetRequest, leases: Leases) -> bool:
    """Allow root, or a user who has the role (AUT-29)."""
    return is_root(grants) or request.role in grants.roles


# Lock and Election work on keys `name/<lease id>` (CON-02). They need the same permissions as the
# equivalent transactions.


def may_queue(
    grants: Grants, request: lock_pb2.LockRequest | election_pb2.CampaignRequest, leases: Leases
) -> bool:
    """Require READ on the whole queue, and WRITE on the caller's waiter key."""
    start, end = _queue(request.name)
    if request.lease:
        writable = grants.write.covers(start + b"%x" % request.lease)
    else:
        writable = grants.write.covers(start, end)  # the server will choose the lease
    return writable and grants.read.covers(start, end) and may_attach(grants, request.lease, leases)


def may_unlock(grants: Grants, request: lock_pb2.UnlockRequest, leases: Leases) -> bool:
    """Require WRITE on the lock's key."""
    return grants.write.covers(request.key)


def may_use_leader_key(
    grants: Grants,
    request: election_pb2.ProclaimRequest | election_pb2.ResignRequest,
    leases: Leases,
) -> bool:
    """Require READ and WRITE on the leader's key."""
    key = request.leader.key
    return grants.read.covers(key) and grants.write.covers(key)


def may_see_leader(grants: Grants, request: election_pb2.LeaderRequest, leases: Leases) -> bool:
    """Require READ on all candidates."""
    return grants.read.covers(*_queue(request.name))


def _queue(name: bytes) -> tuple[bytes, bytes]:
    """Return the interval of all keys that begin with the name and a slash."""
    return name + b"/", name + b"0"


def _service(name: str, **rules: Rule) -> dict[str, Rule]:
    return {f"/{name}/{method}": rule for method, rule in rules.items()}


def _content(allows: Check) -> Rule:
    return Rule(Access.CONTENT, allows)


_OPEN = Rule(Access.OPEN)
_IDENTITY = Rule(Access.IDENTITY)
_ROOT = Rule(Access.ROOT)

RULES: Final[dict[str, Rule]] = {
    **_service(
        "etcdserverpb.KV",
        Range=_content(may_range),
        RangeStream=_content(may_range),
        Put=_content(may_put),
        DeleteRange=_content(may_delete_range),
        Txn=_content(may_txn),
        Compact=_ROOT,
    ),
    **_service("etcdserverpb.Watch", Watch=_content(may_watch)),
    **_service(
        "etcdserverpb.Lease",
        LeaseGrant=_IDENTITY,
        LeaseRevoke=_content(may_change_lease),
        LeaseKeepAlive=_content(may_change_lease),
        LeaseTimeToLive=_content(may_see_lease),
        LeaseLeases=_content(may_list_leases),
    ),
    **_service(
        "etcdserverpb.Cluster",
        MemberAdd=_ROOT,
        MemberRemove=_ROOT,
        MemberUpdate=_ROOT,
        MemberList=_IDENTITY,
        MemberPromote=_ROOT,
    ),
    **_service(
        "etcdserverpb.Maintenance",
        Alarm=_content(may_use_alarm),
        Status=_IDENTITY,
        Defragment=_ROOT,
        Hash=_ROOT,
        HashKV=_ROOT,
        Snapshot=_ROOT,
        MoveLeader=_ROOT,
        Downgrade=_ROOT,
    ),
    **_service(
        "etcdserverpb.Auth",
        AuthEnable=_ROOT,
        AuthDisable=_ROOT,
        AuthStatus=_ROOT,  # as in the versions that we announce; open to all since 3.7 (AUT-21)
        Authenticate=_OPEN,
        UserAdd=_ROOT,
        UserGet=_content(may_get_user),
        UserList=_ROOT,
        UserDelete=_ROOT,
        UserChangePassword=_ROOT,
        UserGrantRole=_ROOT,
        UserRevokeRole=_ROOT,
        RoleAdd=_ROOT,
        RoleGet=_content(may_get_role),
        RoleList=_ROOT,
        RoleDelete=_ROOT,
        RoleGrantPermission=_ROOT,
        RoleRevokePermission=_ROOT,
    ),
    **_service("v3lockpb.Lock", Lock=_content(may_queue), Unlock=_content(may_unlock)),
    **_service(
        "v3electionpb.Election",
        Campaign=_content(may_queue),
        Proclaim=_content(may_use_leader_key),
        Leader=_content(may_see_leader),
        Observe=_content(may_see_leader),
        Resign=_content(may_use_leader_key),
    ),
}
"""The rule of each RPC, by path. The health service is not listed, because it knows no users. Nor
is the monitor, which outlasts its token (`Callers.check_root`)."""
