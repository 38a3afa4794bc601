"""A thrifty leader confirms reads with the quorum that answered first, and with all if need be."""

from __future__ import annotations

import pytest

from raft import MessageKind
from tests.raft.raft_cluster import Cluster


def asked(leader):
    """Return the heartbeats that the leader sends now, by member, and its confirmed reads."""
    ready = leader.ready()
    beats = {m.to: m for m in ready.messages if m.kind == MessageKind.HEARTBEAT}
    return beats, [context for context, _ in ready.read_states]


def answer(cluster, leader, heartbeat):
    follower = cluster.members[heartbeat.to].up
    follower.step(heartbeat)
    for message in follower.ready().messages:
        leader.step(message)


@pytest.mark.parametrize("size", [3, 5])
def test_the_quickest_are_asked_until_they_are_late(size):
    cluster = Cluster(size)
    leader = cluster.elect(1)
    cluster.run(3)
    leader.thrifty = True
    followers = list(range(2, size + 1))
    slow, quick = followers[: size // 2], followers[size // 2 :]

    leader.read_index(1)
    beats, _ = asked(leader)
    assert sorted(beats) == followers
    for member in (*quick, *slow):
        answer(cluster, leader, beats[member])
    leader.ask_all()
    assert asked(leader) == ({}, [1])

    leader.read_index(2)
    beats, confirmed = asked(leader)
    assert (sorted(beats), confirmed) == (quick, [])
    leader.ask_all()
    beats, confirmed = asked(leader)
    assert (sorted(beats), confirmed) == (slow, [])
    for member in slow:
        answer(cluster, leader, beats[member])
    assert asked(leader) == ({}, [2])

    leader.read_index(3)
    assert sorted(asked(leader)[0]) == slow
