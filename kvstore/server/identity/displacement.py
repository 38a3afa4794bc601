"""When a cluster that was founded on empty disks has taken the place of one that still has data.

Wiped founders cannot know that their cluster has existed before (`founding`). They learn it when a
member returns with the data. Their cluster then raises the CORRUPT alarm for the founder that it
has been missing, and serves no data until an operator has chosen a side (`main.displacement`).

The stop is an alarm because the log already carries alarms. It reaches every member, survives
restarts, and has a command that ends it. Members of earlier releases refuse writes under it too.

The trade-off: a wrong stop is an outage, so each doubt counts against the peer.
"""

from collections.abc import Iterable

from kvstore.server.identity.founding import committed_cluster
from kvstore.server.identity.values import NO_DATA, Identity, Introduction
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.membership.ids import compute_member_id


def began_empty(identity: Identity) -> bool:
    """Return whether a directory's cluster was founded without data. A restored or forced cluster
    is meant to replace the old one."""
    incarnation = identity.cluster_incarnation
    return incarnation is not None and incarnation.seed == NO_DATA and not incarnation.inherited


def is_older(one: Identity, other: Identity) -> bool:
    """Return whether a directory's cluster was founded before that of another.

    Only the clock tells a founder that returns with the data from one that has strayed into a later
    cluster. A founding without a date was made by an earlier release, and counts as older.
    """
    first = one.cluster_incarnation
    second = other.cluster_incarnation
    if first is None or second is None or first.id == second.id:
        return False
    return not first.founded_ms or first.founded_ms < second.founded_ms


def has_data(theirs: Introduction) -> bool:
    """Return whether a peer has anything to lose. A founder that has lost a race has no commit."""
    return theirs.has_data and committed_cluster(theirs) != 0


def is_missing(info: MemberInfo) -> bool:
    """Return whether a voter has never run in this cluster."""
    return not (info.started or info.dir_incarnation or info.is_learner)


def is_founder(info: MemberInfo, token: str) -> bool:
    """Return whether a member is from ``--initial-cluster``. An added member has a random id."""
    return info.id == compute_member_id(info.peer_urls, token)


def displaced_founder(
    own: Identity, cluster: Cluster, peer: int, theirs: Introduction, token: str
) -> MemberInfo | None:
    """Return the missing founder in whose place a peer claims to have older data, if any.

    The peer has another id if the older cluster has replaced that founder. The caller must check
    that the peer's cluster really answers at the founder's URL.
    """
    if not (began_empty(own) and is_older(theirs.identity, own) and has_data(theirs)):
        return None
    for info in filter(is_missing, cluster.members.values()):
        has_its_url = not set(info.peer_urls).isdisjoint(theirs.identity.urls)
        if info.id == peer or (has_its_url and is_founder(info, token)):
            return info
    return None


def blamed_founders(own: Identity, cluster: Cluster, blamed: Iterable[int]) -> list[MemberInfo]:
    """Return the founders whose data has stopped this cluster.

    `blamed` has the ids with a CORRUPT alarm. Nothing else blames a member that has never run.
    """
    listed = (cluster.members[i] for i in blamed if i in cluster.members)
    return list(filter(is_missing, listed)) if began_empty(own) else []


def is_displaced_by(own: Identity, theirs: Introduction) -> bool:
    """Return whether a peer's cluster was founded later, empty, and without this member."""
    other = theirs.identity
    knows_this_member = theirs.started or theirs.recorded or theirs.removed
    is_later = other.founded_ms > 0 and is_older(own, other)
    return began_empty(other) and is_later and not knows_this_member
