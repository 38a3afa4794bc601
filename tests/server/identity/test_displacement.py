"""Which peers may stop a cluster that was founded on empty disks."""

from dataclasses import replace

import pytest

from kvstore.server.identity import advice
from kvstore.server.identity.decisions import Decision
from kvstore.server.identity.displacement import blamed_founders, displaced_founder
from kvstore.server.identity.values import FORCED, UNNAMED, ClusterIncarnation
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.membership.ids import compute_member_id
from kvstore.server.membership.terms import Position
from kvstore.server.node.bootstrap import FIRST_INDEX
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.identity.states import (
    DIRECTORY,
    STRANGER,
    Member,
    dir_incarnation,
    directory,
    introduction,
    urls,
)

TOKEN = "token"
OLD = ClusterIncarnation(0xA, founded_ms=1000)
NEW = ClusterIncarnation(0xB, founded_ms=2000)
FOUNDER = MemberInfo(compute_member_id(urls(3), TOKEN), "", urls(3))
COMMITTED = Position(FIRST_INDEX + 1, 1)


def cluster_with(info):
    return Cluster.write(MemoryBackend(), 5, [MemberInfo(1, "m1", urls(1)), info])


def stops(own=NEW, old=OLD, listed=FOUNDER, peer=FOUNDER.id, at=3, **said):
    identity = directory(3, cluster_incarnation=old, urls=urls(at))
    theirs = introduction(3, identity, **{"committed": COMMITTED} | said)
    own = directory(1, cluster_incarnation=own)
    return displaced_founder(own, cluster_with(listed), peer, theirs, TOKEN) == listed


STOPPING = {
    "the founder": {},
    "its replacement": {"peer": STRANGER},
    "the founder under another name for its address": {"at": 4},
    "a restored cluster": {"old": replace(OLD, seed="digest")},
    "a forced cluster": {"old": replace(OLD, seed=FORCED)},
    "an earlier release": {"old": replace(OLD, founded_ms=0)},
    "two earlier releases": {"old": replace(OLD, founded_ms=0), "own": replace(NEW, founded_ms=0)},
}
HARMLESS = {
    "the same cluster": {"old": replace(NEW, founded_ms=0)},
    "a later cluster": {"own": OLD, "old": NEW},
    "a later cluster than an earlier release's": {"own": replace(NEW, founded_ms=0)},
    "a peer without a cluster": {"old": None},
    "a peer that cannot name its cluster": {"old": UNNAMED},
    "a founder that has lost a race": {"committed": Position(FIRST_INDEX, 1)},
    "an unwritten store": {"has_data": False},
    "a stranger": {"peer": STRANGER, "at": STRANGER},
    "a founder that has started": {"listed": replace(FOUNDER, name="m3")},
    "a founder that was admitted": {"listed": replace(FOUNDER, dir_incarnation=dir_incarnation(3))},
    "an added member": {"listed": replace(FOUNDER, id=77)},
    "at a member without a cluster": {"own": None},
    "at a restored cluster": {"own": replace(NEW, seed="digest")},
    "at a forced cluster": {"own": replace(NEW, seed=FORCED)},
    "at an upgraded cluster": {"own": replace(NEW, inherited=True)},
}


@pytest.mark.parametrize("case", STOPPING)
def test_older_data_in_the_place_of_a_missing_founder_stops_the_cluster(case):
    assert stops(**STOPPING[case])


@pytest.mark.parametrize("case", HARMLESS)
def test_nothing_else_does(case):
    assert not stops(**HARMLESS[case])


def test_only_an_alarm_for_a_missing_voter_of_a_cluster_that_began_empty_refuses_reads():
    def blamed(own=NEW, listed=FOUNDER, ids=(0, 1, STRANGER, FOUNDER.id)):
        return blamed_founders(directory(1, cluster_incarnation=own), cluster_with(listed), ids)

    assert blamed() == [FOUNDER]
    assert blamed(ids=(1,)) == []
    assert blamed(own=replace(NEW, seed="digest")) == []
    assert blamed(listed=replace(FOUNDER, name="m3")) == []
    assert blamed(listed=replace(FOUNDER, is_learner=True)) == []


@pytest.mark.parametrize(
    ("new", "said", "has_quorum", "chooses"),
    [
        (NEW, {}, False, True),
        (NEW, {}, True, False),
        (NEW, {"started": True}, False, False),
        (NEW, {"removed": True}, False, False),
        (replace(NEW, seed=FORCED), {}, False, False),
        (replace(NEW, founded_ms=1), {}, False, False),
    ],
)
def test_the_member_with_the_data_says_how_to_choose_too(new, said, has_quorum, chooses):
    theirs = introduction(2, directory(2, cluster_incarnation=new), **said)
    view = Member(cluster_incarnation=OLD).view
    decision = Decision.REFUSE_OTHER_CLUSTER_INCARNATION
    assert (
        "alarm disarm" in advice.explain(decision, view, theirs, DIRECTORY, has_quorum)
    ) == chooses
