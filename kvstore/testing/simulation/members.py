"""Three simulated members with the real server's limits, and the links between them."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import permutations
from typing import Final

from kvstore.cluster.proxies.links.proxy import Link
from kvstore.cluster.recording.records import Sample
from kvstore.cluster.recording.run import Change
from kvstore.pb.kv_pb2 import Event as EventMessage
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.server.auth.passwords import MIN_COST
from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.reader import Database
from kvstore.server.config.config import Config
from kvstore.server.main.assembly import limits_of
from kvstore.server.membership.ids import compute_member_id
from kvstore.server.mvcc.keyvalue import TOMBSTONE_KEY_SIZE
from kvstore.server.mvcc.store import Event
from kvstore.server.snapshot import schema
from kvstore.server.snapshot.errors import SnapshotError
from kvstore.server.snapshot.load import load
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.testing.simulation.invariants import Contents
from kvstore.testing.simulation.machines.disk import Disk
from kvstore.testing.simulation.machines.identity import found
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.network import Network
from kvstore.testing.simulation.machines.node import (
    REAL_COMMIT_INTERVAL_S,
    Node,
    Observer,
    bootstrapped,
)
from kvstore.testing.simulation.machines.outside import assemble
from kvstore.testing.simulation.machines.random_config import RandomConfig
from raft import Message

ENDPOINTS: Final = ("127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379")
SAMPLE_S: Final = 0.5
HEARTBEAT_MS: Final = 200
"""Twice the default, since idle ticks are much of a seed's cost. Elections keep their timeout."""
_PEERS: Final = {f"m{number}": (f"http://m{number}",) for number in range(len(ENDPOINTS))}
_CONFIG: Final = RandomConfig(unhurried=True, real_sizes=True, users=True)
_MESSAGE_BYTES: Final = 64
"""The nominal size of a message, for counting the bytes that a link fault has hit."""


class Links(Network):
    """The network, with the interface through which `Cluster`'s faults change links."""

    def __init__(self, loop: Loop) -> None:
        super().__init__(loop)
        self.ids: list[int] = []
        self._links = {pair: Link() for pair in permutations(range(len(ENDPOINTS)), 2)}
        self._faulty: dict[tuple[int, int], tuple[int, int]] = {}
        """Maps each faulty link from its pair of member ids to its pair of member numbers."""
        self._affected: Counter[tuple[int, int]] = Counter()
        self._longest_s = 0.0

    def change(self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], None]) -> None:
        for pair in pairs:
            change(link := self._links[pair])
            if link.loss or link.bytes_per_s:
                raise NotImplementedError("simulated links have no loss and no bandwidth limit")
            ids = self.ids[pair[0]], self.ids[pair[1]]
            (self.cut if link.cut else self.mend)(*ids)
            self._faulty.pop(ids, None)
            if link.cut or link.delay_s or link.jitter_s:
                self._faulty[ids] = pair

    def held(self) -> Mapping[tuple[int, int], int]:
        return self._affected

    def cuts(self) -> set[tuple[int, int]]:
        return {pair for pair, link in self._links.items() if link.cut}

    def longest_s(self) -> float:
        """Return an upper bound on the latency of any message sent so far."""
        return 1.0 + self._longest_s

    def send(self, messages: Sequence[Message]) -> None:
        """Deliver messages without encoding them. The program under test cannot tell."""
        for message in messages:
            from_ = message.from_
            to = message.to
            if self._faulty and (pair := self._faulty.get((from_, to))):
                self._affected[pair] += _MESSAGE_BYTES
                if not self._delivery_count(message):
                    continue
            self._loop.after(self._latency(from_, to), "message", partial(self._deliver, message))

    def _deliver(self, message: Message) -> None:
        if not self.is_cut(message.from_, message.to):
            self.endpoints[message.to].receive(message)

    def _latency(self, from_: int, to: int) -> float:
        latency = self._loop.random.expovariate(1 / self.delay_s)
        if self._faulty and (pair := self._faulty.get((from_, to))):
            link = self._links[pair]
            latency += link.delay_s + self._loop.random.uniform(0.0, link.jitter_s)
            self._longest_s = max(self._longest_s, latency)
        return latency


class Member:
    """A simulated member, with the attributes that `Cluster`'s faults read."""

    learner = False

    def __init__(self, node: Node, endpoint: str) -> None:
        self.node = node
        self.name = node.name
        self.endpoint = endpoint

    @property
    def running(self) -> bool:
        return self.node.up

    @property
    def active(self) -> bool:
        return self.node.up and not self.node.paused


class Members(Observer):
    """The three simulated members. `now` provides the timestamps of their records.

    Attributes:
        on_revision: called when `contents` has reached a new revision.
    """

    def __init__(
        self, loop: Loop, now: Callable[[], int], on_change: Callable[[Change], None]
    ) -> None:
        self._now = now
        self.contents = Contents()
        self.on_revision: Callable[[], None] = lambda: None
        self.links = Links(loop)
        self.all: list[Member] = []
        self.samples: list[Sample] = []
        self._loop = loop
        self._on_change = on_change
        self._revision = 0
        self._targets = {endpoint: number for number, endpoint in enumerate(ENDPOINTS)}
        for (name, urls), endpoint in zip(_PEERS.items(), ENDPOINTS, strict=True):
            member_id = compute_member_id(urls, "sim")
            state = bootstrapped(_PEERS)
            node = Node(
                name,
                member_id,
                loop,
                self.links,
                self,
                0,
                state,
                assemble=assemble,
                pre_vote=True,
                around=_CONFIG,
            )
            node.config = Config(
                name=name,
                advertise_client_urls=(f"http://{endpoint}",),
                heartbeat_ms=HEARTBEAT_MS,
                enable_grpc_gateway=False,
                bcrypt_cost=MIN_COST,
                backend_batch_interval_s=REAL_COMMIT_INTERVAL_S,
            )
            node.limits = limits_of(node.config)
            self.links.endpoints[member_id] = node
            self.links.ids.append(member_id)
            self.all.append(Member(node, endpoint))
        self._found()

    def _found(self) -> None:
        found([member.node.identity_file for member in self.all], self._loop.random)

    def start(self) -> None:
        """Start all members, and wait until they serve."""
        for member in self.all:
            member.node.start()
        ready = self._loop.run_until(
            60.0, lambda: all(m.node.serves and m.node.cluster.version for m in self.all)
        )
        assert ready, "the simulated cluster did not start"
        self._loop.after(0.0, "sample", self._sample)

    def restore(self, snapshot: bytes) -> None:
        """Kill all members, and give them the data of a snapshot. Raises ValueError."""
        backends = [MemoryBackend() for _ in self.all]
        try:
            for backend in backends:
                self._revision = load(Database(snapshot), backend).revision
        except (BoltDamaged, SnapshotError) as error:
            raise ValueError(f"snapshot: cannot restore it, so nothing changed: {error}") from None
        for member, backend in zip(self.all, backends, strict=True):
            if member.running:
                member.node.crash()
            member.node.backend, log = bootstrapped(_PEERS, backend)
            member.node.disk = Disk(log)
        self._found()
        self.contents.restore(self._revision, _events(Database(snapshot)))
        self.on_revision()

    def at(self, target: str) -> Node:
        """Return the member at an address. Unknown addresses are assigned round-robin."""
        target = target.replace("localhost", "127.0.0.1")
        return self.all[self._targets.setdefault(target, len(self._targets) % len(self.all))].node

    def leader(self) -> int | None:
        """Return the leader that a majority follows and reaches, if there is one."""
        cuts = self.links.cuts()
        for number, member in enumerate(self.all):
            if member.active and member.node.serves and member.node.member.is_leader:
                followers = [
                    other
                    for other, each in enumerate(self.all)
                    if each.active
                    and each.node.member.raft.leader == member.node.id
                    and cuts.isdisjoint([(number, other), (other, number)])
                ]
                if 2 * len(followers) > len(self.all):
                    return number
        return None

    def _sample(self) -> None:
        self._loop.after(SAMPLE_S, "sample", self._sample)
        if (number := self.leader()) is not None:
            node = self.all[number].node
            fields = {"term": node.member.raft.term, "leader": node.id, "id": node.id}
            self.samples.append(Sample(self._now(), {node.name: fields}))

    def published(self, node: Node, revision: int, events: list[Event]) -> None:
        if revision > self._revision:  # record a revision only the first time it is applied
            now = self._now()
            self._revision = revision
            pairs = [(KeyValue.FromString(e[2]), e[0] != EventMessage.PUT) for e in events]
            for pair, deleted in pairs:
                self._on_change(Change.of(now, pair, deleted=deleted))
            self.contents.apply(revision, pairs)
            self.on_revision()

    def close(self) -> None:
        for member in self.all:
            member.node.aio.close_tasks()


def _events(snapshot: Database) -> Iterator[tuple[KeyValue, bool]]:
    for key, value in dict(snapshot.buckets())[schema.KEY].items():
        if value and isinstance(value, bytes):
            yield (
                KeyValue.FromString(value),
                len(schema.own_revision_key(key)) == TOMBSTONE_KEY_SIZE,
            )
