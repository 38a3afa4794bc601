"""Checks before a membership change is proposed: its URLs, and its effect on availability.

Pure functions of the member list and of this member's connections to the others. The caller
provides the time. When the change is applied, `Cluster` checks again that it fits the list. Safety
does not depend on this module, so different members may decide differently.
"""

from collections.abc import Collection, Iterable, Mapping

from kvstore.api.errors import (
    LEARNER_NOT_READY,
    MEMBER_BAD_URLS,
    MEMBER_NOT_ENOUGH_STARTED,
    UNHEALTHY,
    EtcdError,
)
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.membership.urls import UrlError, sort_urls

HEALTH_INTERVAL_S = 5.0
"""How long a peer must have been connected to count as healthy (CLU-08, CLU-10)."""
LEARNER_READY = 0.9
"""Fraction of the leader's log that a learner needs to be promoted (CLU-13)."""
MAX_PEER_URLS_BYTES = 16_384
"""Maximum size of one member's peer URLs, with separators. Every peer handshake carries them."""


def check_peer_urls(urls: Collection[str]) -> tuple[str, ...]:
    """Return the peer URLs, sorted (CLU-03).

    Raises MEMBER_BAD_URLS if there are none, if one is not a URL with a port and without a path, or
    if they exceed MAX_PEER_URLS_BYTES.
    """
    # Check the count first: a million empty URLs fit into one request.
    if not 0 < len(urls) <= MAX_PEER_URLS_BYTES:
        raise EtcdError(MEMBER_BAD_URLS)
    if len("\n".join(urls).encode()) > MAX_PEER_URLS_BYTES:
        raise EtcdError(MEMBER_BAD_URLS)
    try:
        return sort_urls(urls)
    except UrlError:
        raise EtcdError(MEMBER_BAD_URLS) from None


def check_add(
    cluster: Cluster, *, learner: bool, own_id: int, connected: Mapping[int, float], now: float
) -> None:
    """Run the strict reconfiguration check for adding a member (CLU-06..08).

    Args:
        connected: for each connected member, since when; in seconds on the clock of `now`.

    Raises MEMBER_NOT_ENOUGH_STARTED: with the new voter, the started voters would not be a quorum.
        UNHEALTHY: this member has not been connected to such a quorum for HEALTH_INTERVAL_S.
    """
    voters = cluster.voters()
    started = _started(voters)
    # A single voter may always add a second. Otherwise a new or restored one could never grow.
    if not learner and not (started == len(voters) == 1) and started < _quorum(len(voters) + 1):
        raise EtcdError(MEMBER_NOT_ENOUGH_STARTED)
    if len(voters) > 1 and _active(voters, own_id, connected, now) < _quorum(len(voters) + 1):
        raise EtcdError(UNHEALTHY)


def check_remove(
    cluster: Cluster, member_id: int, *, own_id: int, connected: Mapping[int, float], now: float
) -> None:
    """Run the strict reconfiguration check for a removal (CLU-09, CLU-10). See `check_add`.

    A learner may always be removed. An unreachable voter may be removed if a quorum of the
    remaining voters has started.
    """
    info = cluster.members.get(member_id)
    if info is not None and info.is_learner:
        return
    voters = cluster.voters()
    remaining_voters = [voter for voter in voters if voter.id != member_id]
    if _started(remaining_voters) < _quorum(len(remaining_voters)):
        raise EtcdError(MEMBER_NOT_ENOUGH_STARTED)
    if member_id != own_id and member_id not in connected:
        return
    if _active(voters, own_id, connected, now) - 1 < 1 + (len(voters) - 1) // 2:
        raise EtcdError(UNHEALTHY)


def check_promote(cluster: Cluster) -> None:
    """Run the strict reconfiguration check for a promotion. Raises MEMBER_NOT_ENOUGH_STARTED."""
    voters = cluster.voters()
    if _started(voters) + 1 < _quorum(len(voters) + 1):
        raise EtcdError(MEMBER_NOT_ENOUGH_STARTED)


def check_ready(learner_match: int, leader_match: int) -> None:
    """Raise LEARNER_NOT_READY if a learner lacks too much of the leader's log (CLU-13)."""
    if learner_match < LEARNER_READY * leader_match:
        raise EtcdError(LEARNER_NOT_READY)


def _quorum(voters: int) -> int:
    return voters // 2 + 1


def _started(members: Iterable[MemberInfo]) -> int:
    return sum(info.started for info in members)


def _active(
    members: Iterable[MemberInfo], own_id: int, connected: Mapping[int, float], now: float
) -> int:
    """Return how many members have been connected for `HEALTH_INTERVAL_S`, including this one."""
    return sum(
        info.id == own_id or connected.get(info.id, now) < now - HEALTH_INTERVAL_S
        for info in members
    )
