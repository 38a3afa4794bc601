"""The rules of the Lease service."""

from typing import Any, Final

from jepsen.model.rule import Rule, empty, expect, refuse_with
from jepsen.model.state import Lease, State
from kvstore.api import errors
from kvstore.pb import rpc_pb2

MAX_TTL_S: Final = 9_000_000_000
LONG_TTL_S: Final = 3600
"""A TTL that outlasts an episode, and that no server raises to its minimum (LSE-03)."""
_ELECTION_S: Final = 50
"""The longest election timeout, which a new leader adds to every lease (LSE-21, RFT-12)."""


def _grant(state: State, request: Any, response: Any) -> Any:
    refusals = {
        errors.LEASE_TTL_TOO_LARGE: request.TTL > MAX_TTL_S,
        errors.LEASE_EXIST: request.ID in state.leases,
        errors.NO_SPACE: state.has_alarm(rpc_pb2.NOSPACE),
        errors.CORRUPT: state.has_alarm(rpc_pb2.CORRUPT),
    }
    refuse_with(status for status, applies in refusals.items() if applies)
    lease = request.ID or response.ID
    is_new = response.ID > 0 and response.ID not in state.leases
    expect(request.ID or is_new, f"chose the ID {response.ID}, which is not new and positive")
    ttl_s = request.TTL if request.TTL >= LONG_TTL_S else max(request.TTL, response.TTL, 1)
    state.leases[lease] = Lease(ttl_s, state.sent_at)
    return rpc_pb2.LeaseGrantResponse(ID=lease, TTL=ttl_s)


def _revoke(state: State, request: Any, response: Any) -> Any:
    refusals = {
        errors.LEASE_NOT_FOUND: request.ID not in state.leases,
        errors.CORRUPT: state.has_alarm(rpc_pb2.CORRUPT),
    }
    refuse_with(status for status, applies in refusals.items() if applies)
    end_lease(state, request.ID)
    return empty(response)


def end_lease(state: State, lease: int) -> None:
    """Remove a lease, and delete its keys in one revision (LSE-12)."""
    del state.leases[lease]
    state.store.write(dict.fromkeys(state.store.keys_of(lease)))


def _keep_alive(state: State, request: Any, response: Any) -> Any:
    if lease := state.leases.get(request.ID):
        lease.renewed_at = state.sent_at
    return rpc_pb2.LeaseKeepAliveResponse(ID=request.ID, TTL=lease.ttl_s if lease else 0)


def _time_to_live(state: State, request: Any, response: Any) -> Any:
    lease = state.leases.get(request.ID)
    if lease is None:
        return rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
    # The answer is rounded down to whole seconds, and so may be one less.
    least_s = lease.ttl_s - int(state.answered_at - lease.renewed_at) - 2
    left_s = min(max(response.TTL, least_s), lease.ttl_s + _ELECTION_S)
    keys = state.store.keys_of(request.ID) if request.keys else []
    response.keys.sort()  # their order is open (LSE-16)
    return rpc_pb2.LeaseTimeToLiveResponse(
        ID=request.ID, TTL=left_s, grantedTTL=lease.ttl_s, keys=keys
    )


def _leases(state: State, request: Any, response: Any) -> Any:
    response.leases.sort(key=lambda status: status.ID)  # their order depends on the member
    listed = [rpc_pb2.LeaseStatus(ID=lease) for lease in sorted(state.leases)]
    return rpc_pb2.LeaseLeasesResponse(leases=listed)


RULES: Final[dict[str, Rule]] = {
    "Lease/LeaseGrant": _grant,
    "Lease/LeaseRevoke": _revoke,
    "Lease/LeaseKeepAlive": _keep_alive,
    "Lease/LeaseTimeToLive": _time_to_live,
    "Lease/LeaseLeases": _leases,
}
