"""Real members, configured as the server does, whose messages, disks and timers a test drives."""

from collections import deque
from dataclasses import replace
from functools import partial
from operator import call
from random import Random
from types import SimpleNamespace

from kvstore.pb.rpc_pb2 import PutRequest, PutResponse
from kvstore.server.formats import LEVEL
from kvstore.server.lease.lessor import Lessor
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.mvcc.store import Store
from kvstore.server.node.applied import load_applied, store_applied
from kvstore.server.node.bootstrap import FIRST_HARD_STATE, first_position
from kvstore.server.node.driver import Driver
from kvstore.server.node.member import Limits
from kvstore.server.node.request import Kind, first_change_id
from kvstore.server.peer.codec import FRAME_HEAD, decode_message, encode_message
from kvstore.server.scheduling.scheduler import Scheduler
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.codec import decode_entries
from raft import Config, ConfState, MessageKind, Raft, SnapshotMeta
from tests.server.standalone import new_applier, new_member

CLUSTER_ID = 0xC1
FIRST_ID = 0xA
TICK_S = 0.125
"""Its sums are exact, so that a test can hit a deadline."""
MAX_EVENTS = 2000
PUT = PutRequest(key=b"k").SerializeToString()


class Node:
    """A member with its disk.

    Attributes:
        batches, released, sent: all that the member has passed to its log and to the network.
        slow_disk: while set, batches become durable only by `sync`.
        writes_at_once: while set, `submit` itself writes, as it does without syncs.
        busy: while set, the scheduler has no time, and its jobs wait in `jobs`.
        timers: (delay, function) of each timer that has not fired.
    """

    def __init__(self, group, member_id, infos):
        self.group, self.id = group, member_id
        self.batches, self.released, self.sent = [], [], []
        self.slow_disk = self.busy = self.writes_at_once = False
        self.processor_s = 0.0
        voters = tuple(info.id for info in infos if not info.is_learner)
        conf = ConfState(voters, learners=tuple(info.id for info in infos if info.is_learner))
        self.log_start = first_position(voters)._replace(conf_state=conf)
        self.hard_state, self.entries = FIRST_HARD_STATE, []
        self.backend = MemoryBackend()
        Cluster.write(self.backend, CLUSTER_ID, infos).raise_level(LEVEL)
        store_applied(self.backend, self.log_start)
        self.backend.commit()
        self.restart()

    def restart(self):
        """Lose all that is not durable, and start from the rest."""
        group, random = self.group, self.group.random
        self.due, self.jobs, self.unsynced, self.timers = deque(), deque(), deque(), []
        self.backend = backend = self.backend.crash()
        self.store = Store(backend)
        applied = load_applied(backend)
        self.raft = Raft(
            Config(self.id, detect_rollbacks=True),
            hard_state=self.hard_state,
            snapshot=self.log_start._replace(conf_state=applied.conf_state),
            entries=list(self.entries),
            applied=applied.index,
            random=random,
        )
        self.raft.start_tagging()
        self.driver = Driver(
            lambda: group.now, self.due.append, lambda *t: self.timers.append(t), _reraise, call
        )
        self.member = self.driver.member = new_member(
            self.raft,
            new_applier(self.store, Lessor(backend, min_ttl=1), Cluster.load(backend)),
            backend,
            applied=applied,
            log_writer=SimpleNamespace(submit=self._submit, release=self._release),
            network=SimpleNamespace(send=self._send, reaches=partial(group.connects, self.id)),
            snapshots=SimpleNamespace(send=self._send_snapshot, install=self._install),
            schedule=self.driver.soon,
            first_change_id=first_change_id(self.id, random),
            nonce=random.getrandbits(64),
            limits=group.limits,
            now=group.now,
            later=self.driver.later,
            scheduler=Scheduler(self._processor_time, self.jobs.append),
        )

    # Requests. Each returns the list that will get its result.

    def propose(self, kind, body):
        results = []
        self.member.propose(kind, body, results.append)
        return results

    def put(self, key=b"k", value=b""):
        return self.propose(Kind.PUT, PutRequest(key=key, value=value).SerializeToString())

    def change(self, kind, body):
        results = []
        self.member.propose_change(kind, body, results.append)
        return results

    def read(self, method="read_index"):
        """The result is the revision that the read sees, or the error."""
        results = []
        getattr(self.member, method)(lambda error: results.append(error or self.store.revision))
        return results

    # Events.

    def step(self):
        """Run one thing that needs no message and no timer. Return whether there was one."""
        if self.due:
            self.due.popleft()()
        elif self.jobs and not self.busy:
            self.driver.run(self.jobs.popleft())
        elif self.unsynced and not self.slow_disk:
            self.sync()
        else:
            return False
        return True

    def sync(self, count=1):
        """Make the oldest batches durable, and report only the last one, as the log does."""
        for _ in range(count):
            token, batch = self.unsynced.popleft()
            self._write(batch)
        self.driver.persisted(token)

    def _write(self, batch):
        self.hard_state = batch.hard_state or self.hard_state
        if batch.snapshot:
            self.log_start, self.entries = batch.snapshot, []
        if batch.entries:
            self.entries[batch.first_index - self.log_start.index - 1 :] = batch.entries

    def fire_timers(self):
        timers, self.timers = self.timers, []
        for _, work in timers:
            work()

    def commit(self):
        if write := self.member.begin_commit():
            write()
            self.member.end_commit()

    # The member's ports, which check their contracts.

    def _processor_time(self):
        self.processor_s += self.busy
        return self.processor_s

    def _submit(self, token, batch):
        assert bool(batch.entries) == bool(batch.block)
        if batch.entries:
            assert decode_entries(batch.block)[:2] == (batch.first_index, batch.entries)
        self.batches.append(batch)
        if self.writes_at_once and not (self.unsynced or batch.snapshot):
            self._write(batch)
            return True
        self.unsynced.append((token, batch))
        return None

    def _release(self, index):
        assert self.log_start.index < index <= load_applied(self.backend.last_commit()).index
        self.released.append(index)
        count = index - self.log_start.index
        self.log_start = SnapshotMeta(index, self.entries[count - 1][0])
        del self.entries[:count]

    def _send(self, messages):
        for message in messages:
            assert message.kind != MessageKind.SNAPSHOT, "a snapshot has its own stream"
            if message.kind == MessageKind.VOTE_RESPONSE and not message.reject:
                term, vote, _ = self.hard_state
                assert term > message.term or (term, vote) == (message.term, message.to)
            received = decode_message(memoryview(encode_message(message))[FRAME_HEAD.size :])
            assert list(received.entries) == list(message.entries)
            self.sent.append(message)
            self.group.in_flight.append(received)

    def _send_snapshot(self, message):
        def copy():
            self.commit()
            self.group.snapshots[self.member.durable] = self.backend.last_commit()
            self.group.in_flight.append(replace(message, snapshot=self.member.durable))

        assert message.kind == MessageKind.SNAPSHOT
        self.sent.append(message)
        self.due.append(copy)

    def _install(self, meta):
        assert meta.index <= self.log_start.index, "its record in the log must be durable first"
        self.backend.files["received"] = self.group.snapshots[meta].last_commit()
        self.backend.replace("received")
        self.store.restore()
        self.member.applier.cluster.restore(self.backend)


class Group:
    """A settled cluster whose first node leads.

    Attributes:
        isolated: ids of the members whose messages are lost, in both directions.
        delays: returns whether a message stays `in_flight` for now.
    """

    def __init__(self, voters=3, *, learners=0, seed=0, **limits):
        self.limits, self.random = Limits(**limits), Random(seed)
        self.now = 100.0
        self.in_flight, self.isolated, self.snapshots = [], set(), {}
        self.delays = lambda message: False
        infos = [
            MemberInfo(FIRST_ID + i, f"m{i}", (f"http://m{i}",), is_learner=i >= voters)
            for i in range(voters + learners)
        ]
        self.nodes = [Node(self, info.id, infos) for info in infos]
        self.elect(self.nodes[0])
        self.settle()
        for node in self.nodes:
            node.batches.clear()
            node.sent.clear()

    def connects(self, one, other):
        return {one, other} <= {node.id for node in self.nodes} - self.isolated

    def deliver(self, message, *, lost=False):
        arrives = not lost and self.connects(message.from_, message.to)
        if arrives:
            self.nodes[message.to - FIRST_ID].driver.receive(message)
        if message.snapshot:
            self.nodes[message.from_ - FIRST_ID].member.snapshot_sent(message.to, arrives)

    def run(self):
        """Go on until only a timer, a tick or the test could make something happen."""
        for _ in range(MAX_EVENTS):
            if any(node.step() for node in self.nodes):
                continue
            at = next((i for i, m in enumerate(self.in_flight) if not self.delays(m)), None)
            if at is None:
                return
            self.deliver(self.in_flight.pop(at))
        raise AssertionError("the members never come to rest")

    def settle(self):
        """Like `run`, and fire all timers too. They are so short that `now` ignores them."""
        for _ in range(20):
            self.run()
            if not any(node.timers for node in self.nodes):
                return
            for node in self.nodes:
                node.fire_timers()
        raise AssertionError("the timers never end")

    def tick(self, seconds=TICK_S):
        """Let time pass. However long it is, Raft sees one tick."""
        self.now += seconds
        for node in self.nodes:
            node.member.tick(self.now)
        self.run()

    def elect(self, winner):
        for node in self.nodes:
            if node.raft.leader:
                node.raft.report_gone(node.raft.leader)
                node.member.process_ready()
        winner.raft.campaign()
        winner.member.wake()
        self.run()
        assert winner.member.is_leader

    def write(self, node, count=1, value=b""):
        """Put one value after the other through a member. Return the last revision."""
        for _ in range(count):
            results = node.put(value=value)
            self.settle()
        return revision_of(results)

    def heal(self):
        """End all faults. Delayed messages arrive now."""
        self.isolated.clear()
        self.delays = lambda message: False
        for node in self.nodes:
            node.slow_disk = node.busy = False
        self.settle()


def revision_of(results):
    (response,) = results
    return PutResponse.FromString(response).header.revision


def _reraise(error):
    raise error
