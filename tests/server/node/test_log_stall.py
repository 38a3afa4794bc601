"""A leader with a slow disk leaves only if that pays, and hanging disks cost bounded memory.

The members have the limits that ship, and their disks take an exact time for each sync.
"""

import gc
import math

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvstore.server.node import member as member_module
from kvstore.server.node.log_stall import BEHIND_SHARE, ELECTION_SYNCS
from kvstore.server.node.member import Limits
from raft import Message, MessageKind
from tests.server.node.group import Group

TICK_S = 0.1
TIMEOUT_S = Limits().request_timeout_s
HANGS = math.inf
SLACK_S = 1.0
"""Covers the ticks to which a member rounds its times."""


class Disks:
    """A cluster in which each sync takes `sync_s[node]`, and covers what waited when it began."""

    def __init__(self, leader_s, *followers_s):
        self.group = Group(1 + len(followers_s))
        self.leader, *self.followers = self.nodes = self.group.nodes
        self.sync_s = dict(zip(self.nodes, (leader_s, *followers_s), strict=True))
        self.term, self.began_at = self.leader.raft.term, self.group.now
        self._running = {}
        for node in self.nodes:
            node.slow_disk = True

    @property
    def elapsed_s(self):
        return self.group.now - self.began_at

    def has_election_begun(self):
        return any(node.raft.term > self.term for node in self.nodes)

    def run(self, seconds, each_tick=lambda: None, until=lambda: False):
        for _ in range(round(seconds / TICK_S)):
            each_tick()
            self._deliver()
            for node in self.nodes:
                self._advance_sync(node)
            self.group.tick(TICK_S)
            if until():
                return True
        return False

    def _deliver(self):
        self.group.run()
        for node in self.nodes:
            node.fire_timers()
        self.group.run()

    def _advance_sync(self, node):
        now = self.group.now
        if node.unsynced and node not in self._running:
            self._running[node] = now, len(node.unsynced)
        began_at, batches = self._running.get(node, (now, 0))
        if batches and now >= began_at + self.sync_s[node]:
            del self._running[node]
            node.sync(batches)
            self._deliver()
            if node.unsynced:
                self._running[node] = now, len(node.unsynced)

    def load(self):
        self.followers[0].put()

    def confirms_leadership(self, node):
        """Renewals and reads need this."""
        results = node.read("confirm_leadership")
        self._deliver()
        return [type(result) for result in results] == [int]


tenths = st.integers(0, 60).map(lambda count: count / 10)


@settings(max_examples=12)
@given(followers_s=tenths, extra_s=tenths, is_loaded=st.booleans())
@example(followers_s=4.0, extra_s=1.5, is_loaded=True)
@example(followers_s=2.0, extra_s=2.5, is_loaded=True)
@example(followers_s=4.0, extra_s=6.0, is_loaded=False)
def test_a_leader_stays_if_an_election_would_take_longer_than_its_own_write(
    followers_s, extra_s, is_loaded
):
    leader_s = min(followers_s + extra_s, max(0, ELECTION_SYNCS * followers_s - SLACK_S))
    disks = Disks(leader_s, followers_s, followers_s)
    disks.load()

    disks.run(4 * leader_s, disks.load if is_loaded else lambda: None)

    assert not disks.has_election_begun()
    assert disks.confirms_leadership(disks.leader)


@settings(max_examples=12)
@given(followers_s=tenths, is_loaded=st.booleans(), size=st.sampled_from((3, 5)))
def test_a_leader_whose_disk_alone_hangs_leaves_once_that_has_cost_as_much_as_an_election(
    followers_s, is_loaded, size
):
    disks = Disks(HANGS, *[followers_s] * (size - 1))
    disks.load()
    due_s = max(ELECTION_SYNCS * followers_s, followers_s + BEHIND_SHARE * TIMEOUT_S)
    # The followers first store the entry that they are timed on, and then the last one.
    latest_s = due_s + 2 * followers_s + 2 * SLACK_S

    assert disks.run(latest_s, disks.load if is_loaded else lambda: None, disks.has_election_begun)
    assert disks.elapsed_s > due_s - SLACK_S
    assert disks.run(
        ELECTION_SYNCS * followers_s + 2 * SLACK_S,
        until=lambda: any(disks.confirms_leadership(node) for node in disks.followers),
    )


def test_a_leader_whose_syncs_alone_take_seconds_leaves():
    disks = Disks(5.0, 0.1, 0.1)

    assert disks.run(5.0, disks.load, disks.has_election_begun)


@pytest.mark.parametrize("hanging", [1, 2])
def test_a_leader_stays_while_disks_hang_that_had_stored_all_it_sent(hanging):
    disks = Disks(HANGS, 0, 0)
    disks.load()
    disks.run(1.0)
    assert disks.leader.raft.commit_index == disks.leader.raft.last_index
    disks.sync_s |= dict.fromkeys(disks.followers[:hanging], HANGS)

    disks.run(2 * TIMEOUT_S)

    assert not disks.has_election_begun()
    assert disks.confirms_leadership(disks.leader)


@pytest.mark.parametrize("hang_s", [5.0, 8.0, 35.0])
def test_a_leader_leaves_soon_after_all_other_disks_have_recovered_from_a_hang(hang_s):
    disks = Disks(HANGS, HANGS, HANGS)
    disks.load()
    disks.run(hang_s)
    disks.sync_s |= dict.fromkeys(disks.followers, 0)

    assert disks.run(BEHIND_SHARE * TIMEOUT_S + SLACK_S, until=disks.has_election_begun)


def test_timing_the_followers_does_not_keep_an_idle_cluster_writing():
    disks = Disks(8.0, 3.0, 3.0)
    disks.load()

    disks.run(24.0)

    assert not disks.has_election_begun()
    assert not any(node.unsynced for node in disks.nodes)


def test_a_leader_stays_while_its_successor_would_need_its_vote():
    disks = Disks(HANGS, 0, 0)
    disks.group.isolated.add(disks.followers[1].id)

    disks.run(2 * TIMEOUT_S, disks.load)

    assert not disks.has_election_begun()
    assert disks.confirms_leadership(disks.leader)
    disks.group.isolated.clear()
    assert disks.run(2 * TIMEOUT_S, until=disks.has_election_begun)


def cut_link(disks, one, other):
    connects = disks.group.connects
    disks.group.connects = lambda *ends: set(ends) != {one.id, other.id} and connects(*ends)
    for node in disks.nodes:
        node.member._network.reaches = lambda peer, i=node.id: disks.group.connects(i, peer)


def test_a_leader_leaves_to_a_successor_that_reaches_a_voter_which_it_does_not():
    disks = Disks(HANGS, 0, 0)
    successor, other = disks.followers
    cut_link(disks, disks.leader, other)

    assert disks.run(TIMEOUT_S + SLACK_S, disks.load, lambda: successor.member.is_leader)


def test_a_leader_that_cannot_leave_limits_the_entries_that_its_disk_lacks(monkeypatch):
    limit, value = 20_000, b"v" * 1000
    monkeypatch.setattr(member_module, "MAX_UNWRITTEN_BYTES", limit)
    disks = Disks(HANGS, 0, 0)
    cut_link(disks, *disks.followers)
    log = disks.leader.raft.log

    disks.run(2 * TIMEOUT_S, lambda: disks.followers[0].put(value=value))

    assert not disks.has_election_begun()
    assert limit < log.bytes_after(log.stable_index) < limit + 2 * len(value)
    disks.sync_s[disks.leader] = 0
    results = disks.followers[0].put()
    disks.run(SLACK_S)
    assert [type(result) for result in results] == [bytes]


def test_the_messages_that_members_hold_do_not_grow_while_all_disks_hang():
    disks = Disks(HANGS, HANGS, HANGS)

    def count_messages():
        for node in disks.nodes:
            node.sent.clear()
        messages = [each for each in gc.get_objects() if type(each) is Message]
        kinds = (MessageKind.PROPOSE, MessageKind.APPEND_RESPONSE)
        return sum(each.kind in kinds for each in messages)

    disks.run(TIMEOUT_S + SLACK_S, disks.load)
    held = count_messages()
    disks.run(2 * TIMEOUT_S, disks.load)

    assert count_messages() <= held + 1  # a tick's rounding


def test_a_forwarded_write_waits_for_the_disks_as_long_as_its_caller_does():
    disks = Disks(*[TIMEOUT_S - SLACK_S] * 3)
    disks.load()
    disks.run(TICK_S)
    results = disks.followers[0].put()

    disks.run(TIMEOUT_S - 2 * SLACK_S)
    disks.sync_s = dict.fromkeys(disks.nodes, 0)
    disks.run(SLACK_S)

    assert [type(result) for result in results] == [bytes]
