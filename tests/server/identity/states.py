"""Builds the states of a member that the identity protocol reads. Member 1 is under test."""

from dataclasses import replace
from random import Random

from kvstore.server.formats import LEVEL
from kvstore.server.identity.founding import Founding
from kvstore.server.identity.introductions import Introductions
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.values import NO_DATA, ClusterIncarnation, Identity, Introduction
from kvstore.server.identity.view import View
from kvstore.server.identity.waiting import Waiting
from kvstore.server.membership.changes import encode_dir_incarnation
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.request import Kind, encode
from kvstore.server.peer.stats import Stats
from kvstore.server.storage.backend.memory import MemoryBackend
from raft import NORMAL, Config, ConfState, HardState, Raft, Role, SnapshotMeta

BOTH = (False, True)
NOW = 100.0
CLUSTER_INCARNATION = ClusterIncarnation(0xAB)
DIRECTORY = "/data/m1"
NEW_URLS = ("http://new:1", "http://new:2")
STRANGER = 9
SNAPSHOT_INDEX, TERM = 10, 3


def urls(member):
    return (f"http://m{member}:1",)


def dir_incarnation(member, number=1):
    return DirectoryIncarnation(number, 100 * number + member)


def directory(member, **fields):
    """Return the directory that the member list knows, unless `fields` say otherwise."""
    return replace(
        Identity(7, dir_incarnation(member), CLUSTER_INCARNATION, NO_DATA, urls=urls(member)),
        **fields,
    )


def moved(member):
    return directory(member, dir_incarnation=dir_incarnation(member, 2), urls=NEW_URLS, moved=True)


def introduction(member, identity=None, **fields):
    """Return that of a peer without a quorum, whose process is 10 times its id."""
    fields = {"process": 10 * member, "has_quorum": False} | fields
    return Introduction(identity or directory(member), **fields)


def incarnation_entry(member, claimed, new=False):
    return (
        TERM,
        NORMAL,
        encode(Kind.DIR_INCARNATION, encode_dir_incarnation(member, claimed, new=new)),
    )


class Member:
    """A real Raft and member list, which a test may change, and the state machines beside them."""

    def __init__(self, voters=3, *, own_id=1, learners=(), entries=(), started=True, **own):
        ids = range(1, voters + 1)
        infos = [MemberInfo(i, "", urls(i), is_learner=i in learners) for i in ids]
        if started:
            infos = [
                replace(info, name=f"m{info.id}", dir_incarnation=dir_incarnation(info.id))
                for info in infos
            ]
        self.cluster = Cluster.write(MemoryBackend(), 5, infos)
        self.cluster.raise_level(LEVEL)
        conf = ConfState(tuple(i for i in ids if i not in learners), learners=tuple(learners))
        self.raft = Raft(
            Config(id=own_id, detect_rollbacks=True),
            hard_state=HardState(TERM, 0, SNAPSHOT_INDEX),
            snapshot=SnapshotMeta(SNAPSHOT_INDEX, TERM, conf),
            entries=list(entries),
            applied=SNAPSHOT_INDEX,
            random=Random(0),
        )
        self.own = directory(own_id, **own)
        self.now, self.applied_index, self.has_data = NOW, SNAPSHOT_INDEX, started
        self.stats = Stats()
        self.processes = Processes(self.stats, lambda: self.now)
        self.founding = Founding(own_id, ids, lambda: 1000 + own_id)
        self.waiting = Waiting(DIRECTORY, 1.0, NOW)
        self.protocol = Introductions(10 * own_id, self.processes, self.founding, self.waiting)
        self.admissions, self.moves = self.protocol.admissions, self.protocol.moves

    @property
    def view(self):
        return View(self.now, self.own, self.raft, self.cluster, self.applied_index, self.has_data)

    def lead(self):
        self.raft.role, self.raft.leader = Role.LEADER, self.raft.id

    def connect(self, peer, process=None):
        self.processes.accept(peer, process or 10 * peer)
        self.stats.connect(peer, self.now)

    def introduce(self, peer, removed=False):
        return self.protocol.introduce(self.view, peer, removed=removed)

    def meet(self, peer, theirs, listed=True):
        if peer in self.cluster.members:
            self.processes.note_introduction(peer, theirs.process, listed)
        outcome = self.protocol.meet(self.view, peer, theirs)
        self.own = outcome.own
        return outcome
