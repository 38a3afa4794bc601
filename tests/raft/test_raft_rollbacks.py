"""Any members go back to copies of their disks, and no log or read mixes two forks."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from raft_cluster import Disk

from raft import (
    Config,
    ConfState,
    HardState,
    MessageKind,
    Raft,
    Role,
    SnapshotMeta,
    awaits_first_commit,
)


def copy_of(disk):
    return replace(disk, entries=list(disk.entries))


class Rollbacks:
    """Members whose disks write at once, and whose entries each have unique data."""

    def __init__(self, seed, *, detect=True):
        self.random, self.detect = Random(seed), detect
        voters = tuple(range(1, self.random.choice((3, 3, 5)) + 1))
        self.pre_vote = self.random.random() < 0.5
        first = Disk(HardState(1, 0, 1), SnapshotMeta(1, 1, ConfState(voters)))
        self.disks = {member: copy_of(first) for member in voters}
        self.copies = {member: [copy_of(first)] for member in voters}
        self.members, self.network, self.cut_off = {}, [], set()
        self.before = {}
        """Data of an entry -> all data before it in the log of the leader that appended it."""
        self.seen = Counter()
        for member in voters:
            self.start(member)

    def start(self, member):
        disk = self.disks[member]
        self.members[member] = raft = Raft(
            Config(member, 4, pre_vote=self.pre_vote, detect_rollbacks=self.detect),
            hard_state=disk.hard_state,
            snapshot=disk.snapshot,
            entries=list(disk.entries),
            applied=1,
            random=Random(self.random.random()),
        )
        raft.be_thrifty()
        if self.detect:
            raft.start_tagging()
        self.network = [m for m in self.network if member not in (m.to, m.from_)]

    def data(self, member, last):
        return [data for _, _, data in self.disks[member].entries[: last - 1]]

    def carry_out(self, member):
        raft = self.members[member]
        while raft.has_ready():
            ready = raft.ready()
            self.disks[member].write(ready)
            if ready.token:
                raft.persisted(ready.token)
            for index, (_, _, data) in enumerate(ready.entries, ready.first_index):
                earlier = self.data(member, index - 1)
                assert not data or self.before.setdefault(data, earlier) == earlier, "a mixed log"
            if ready.committed:
                raft.applied_to(ready.committed_first + len(ready.committed) - 1)
            self.seen["diverged"] += bool(ready.diverged)
            self.network += [*ready.messages, *ready.messages_after]

    def deliver(self):
        message = self.network.pop(0)
        if (message.to in self.cut_off) != (message.from_ in self.cut_off):
            return
        raft = self.members[message.to]
        commit = raft.commit_index
        raft.step(message)
        self.carry_out(message.to)
        reads = message.kind is MessageKind.READ_INDEX_RESPONSE
        commits = message.kind is MessageKind.HEARTBEAT and raft.commit_index > commit
        sender = self.members[message.from_]
        if (reads or commits) and sender.role is Role.LEADER and sender.term == message.term:
            last = min(raft.commit_index, sender.last_index)
            assert self.data(message.to, last) == self.data(message.from_, last), "a mixed follower"
            self.seen["reads"] += reads

    def settle(self, member):
        """Deliver all messages, those that a thrifty leader keeps back too."""
        self.carry_out(member)
        while self.network:
            self.deliver()
            self.members[member].tell_commit()
            self.carry_out(member)

    def elect(self, member):
        """Deliver messages only until the member leads, or has lost."""
        raft = self.members[member]
        raft.campaign()
        self.carry_out(member)
        while self.network and raft.role is not Role.LEADER:
            self.deliver()
        return raft

    def step(self):
        random = self.random
        member, event = random.choice(list(self.members)), random.random()
        raft = self.members[member]
        if self.network and event < 0.7:
            self.deliver()
        elif event < 0.88:
            raft.tell_commit()
            raft.tick()
        elif event < 0.93 and raft.role is Role.LEADER:
            self.seen["proposed"] += 1
            raft.propose([b"%d" % self.seen["proposed"]])
        elif event < 0.97 and raft.leader:
            raft.read_index(1)
        elif 0.97 <= event < 0.992:
            self.copies[member].append(copy_of(self.disks[member]))
        elif 0.992 <= event < 0.997:
            self.cut_off = {each for each in self.members if random.random() < 0.3}
        elif event >= 0.997:
            for each in random.sample(list(self.members), random.randint(1, len(self.members))):
                self.disks[each] = copy_of(random.choice(self.copies[each]))
                self.start(each)
        self.carry_out(member)

    def run(self):
        for _ in range(2000):
            self.step()
        return self.seen


def test_no_rollback_mixes_the_entries_of_two_forks():
    seen = sum((Rollbacks(seed).run() for seed in range(60)), Counter())
    assert seen["diverged"] > 100 and seen["reads"] > 100


def test_without_tags_the_same_rollbacks_do_mix_them():
    with pytest.raises(AssertionError, match="a mixed"):
        sum((Rollbacks(seed, detect=False).run() for seed in range(60)), Counter())


@pytest.mark.parametrize("holds_back", [True, False])
def test_a_write_outlasts_an_old_fork_only_if_it_waited_for_the_first_commit(holds_back):
    """The scenario in the docstring of `awaits_first_commit`."""
    cluster = Rollbacks(seed=0)
    a, b, c = cluster.members
    for _ in range(2):
        for member in (a, b, c):
            cluster.start(member)
        cluster.elect(c)
        cluster.settle(c)
    cluster.cut_off = {c}
    for member in (a, b):
        cluster.disks[member] = cluster.copies[member][0]
        cluster.start(member)

    leader = cluster.elect(a)
    cluster.network.clear()  # so that B gets the empty entry and an early write together
    leader.tick()
    cluster.carry_out(a)
    while holds_back and awaits_first_commit(leader):
        cluster.deliver()
    leader.propose([b"write"])
    cluster.settle(a)
    assert leader.commit_index == 3 and b"write" in cluster.data(b, 3)

    cluster.cut_off = set()
    for member in (a, b, c):
        cluster.start(member)
    cluster.elect(c)
    cluster.settle(c)
    assert [b"write" in cluster.data(member, 3) for member in (a, b)] == [holds_back] * 2
