"""The rules of the Lock and Election services, for calls that need not wait.

Each call is a transaction on ordinary keys (CON-01), so `keys` decides its effect and its errors.
"""

from typing import Any, Final

from jepsen.model import keys
from jepsen.model.rule import Rule, empty, require
from jepsen.model.state import State
from kvstore.api import errors
from kvstore.client import prefix_end
from kvstore.pb import election_pb2, lock_pb2
from kvstore.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, TxnRequest

LOCK: Final = "v3lockpb.Lock/"
ELECTION: Final = "v3electionpb.Election/"


def key_of(name: bytes, lease: int) -> bytes:
    return b"%s/%x" % (name, lease)


def queue(name: bytes) -> dict[str, Any]:
    """Return the fields of a read of the oldest key under a name."""
    order = {"sort_order": RangeRequest.ASCEND, "sort_target": RangeRequest.CREATE}
    return {"key": name + b"/", "range_end": prefix_end(name + b"/"), "limit": 1, **order}


def as_transaction(rpc: str, request: Any) -> TxnRequest:
    """Return the transaction that a call begins with (CON-04, CON-07, CON-09 to CON-12)."""
    match rpc.partition("/")[2]:
        case "Lock":
            key = key_of(request.name, request.lease)
            oldest = {"request_range": queue(request.name)}
            put = {"request_put": {"key": key, "lease": request.lease}}
            return _if_created_at(key, 0, [put, oldest], [oldest])
        case "Campaign":
            key = key_of(request.name, request.lease)
            put = {"request_put": {"key": key, "lease": request.lease, "value": request.value}}
            return _if_created_at(key, 0, [put], [])
        case "Proclaim":
            leader = request.leader
            put = {
                "request_put": {"key": leader.key, "lease": leader.lease, "value": request.value}
            }
            return _if_created_at(leader.key, leader.rev, [put], [])
        case "Resign":
            delete = {"request_delete_range": {"key": request.leader.key}}
            return _if_created_at(request.leader.key, request.leader.rev, [delete], [])
        case "Unlock":
            return TxnRequest(success=[{"request_delete_range": {"key": request.key}}])
    return TxnRequest(success=[{"request_range": queue(request.name)}])


def _if_created_at(key: bytes, revision: int, success: list[Any], failure: list[Any]) -> TxnRequest:
    guard = Compare(key=key, target=Compare.CREATE, create_revision=revision)
    return TxnRequest(compare=[guard], success=success, failure=failure)


def _join(state: State, rpc: str, request: Any, response: Any) -> None:
    """Write a lease's key. If it exists, kvstore writes it again, which its header shows."""
    is_new = keys.execute(state, as_transaction(rpc, request)).succeeded
    kv = state.store.live[key_of(request.name, request.lease)]
    value = getattr(request, "value", kv.value)  # a second campaign proclaims its value (CON-10)
    if not is_new and (value != kv.value or response.header.revision > state.store.revision):
        keys.execute(state, PutRequest(key=kv.key, value=value, lease=request.lease))


def _lock(state: State, request: Any, response: Any) -> Any:
    _join(state, LOCK + "Lock", request, response)
    return lock_pb2.LockResponse(key=key_of(request.name, request.lease))


def _unlock(state: State, request: Any, response: Any) -> Any:
    keys.execute(state, as_transaction(LOCK + "Unlock", request))
    return empty(response)


def _campaign(state: State, request: Any, response: Any) -> Any:
    _join(state, ELECTION + "Campaign", request, response)
    kv = state.store.live[key_of(request.name, request.lease)]
    leader = election_pb2.LeaderKey(
        name=request.name, key=kv.key, rev=kv.create_revision, lease=request.lease
    )
    return election_pb2.CampaignResponse(leader=leader)


def _proclaim(state: State, request: Any, response: Any) -> Any:
    require(request.HasField("leader"), errors.ELECTION_MISSING_LEADER)
    outcome = keys.execute(state, as_transaction(ELECTION + "Proclaim", request))
    require(outcome.succeeded, errors.ELECTION_NOT_LEADER)
    return empty(response)


def _resign(state: State, request: Any, response: Any) -> Any:
    require(request.HasField("leader"), errors.ELECTION_MISSING_LEADER)
    keys.execute(state, as_transaction(ELECTION + "Resign", request))
    return empty(response)


def _leader(state: State, request: Any, response: Any) -> Any:
    oldest = keys.execute(state, RangeRequest(**queue(request.name))).kvs
    require(oldest, errors.ELECTION_NO_LEADER)
    return election_pb2.LeaderResponse(kv=oldest[0])


RULES: Final[dict[str, Rule]] = {
    LOCK + "Lock": _lock,
    LOCK + "Unlock": _unlock,
    ELECTION + "Campaign": _campaign,
    ELECTION + "Proclaim": _proclaim,
    ELECTION + "Resign": _resign,
    ELECTION + "Leader": _leader,
    ELECTION + "Observe": _leader,  # its first response
}
