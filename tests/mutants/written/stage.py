"""The tools of an adversary (`tests.mutants.written.adversaries`): network, crashes, time.

An adversary is plain code that runs the simulation up to a condition and then interferes. It does
only what the fault model allows: it loses, duplicates and delays messages, crashes and pauses
members, and slows disks. It may look at everything, but asks members only what clients can ask. The
usual checks apply. The trade-off against random faults: an adversary produces one pattern of events
in every seed, and no other.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from typing import Final

from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation
from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, RAFT_PROPOSAL_DROPPED, EtcdError, Status
from kvstore.pb import rpc_pb2
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.peer.codec import FrameReader, decode_message, encode_message
from kvstore.testing.simulation.machines.network import HELD_GAP_S
from kvstore.testing.simulation.machines.node import Node
from raft import Message, Raft, Role

HAZARD: Final = "hazard"
"""The key in `Checks.counts` for how many times an adversary completed its sequence."""
MISSED: Final = "hazard missed"
PATIENCE_S: Final = 12.0
"""Virtual seconds to wait for a condition: enough for several elections."""


class Fate(Enum):
    """What happens to a message."""

    PASSES = 0
    LOST = 1
    LATE = 2
    """Hold the message until the adversary delivers it."""
    TWICE = 3
    """Deliver the message, and keep a duplicate for later."""


class Missed(Exception):
    """The cluster took a different course from the one that this attempt needs."""


Rule = Callable[[Message], Fate]
Adversary = Callable[["Stage"], None]


def _all_pass(message: Message) -> Fate:
    return Fate.PASSES


class Stage:
    """A cluster without clients or random faults, on which an adversary repeats its attempts."""

    def __init__(self, simulation: Simulation, plan: Plan) -> None:
        self.simulation = simulation
        self.loop = simulation.loop
        self.checks = simulation.checks
        self.network = simulation.network
        self.nodes = simulation.nodes
        self.random = plan.stream("adversary")
        self.rule: Rule = _all_pass
        self.kept: list[Message] = []
        self._values = 0
        self._send = self.network.send
        self.network.send = self._filter  # type: ignore[method-assign]

    def _filter(self, messages: Sequence[Message]) -> None:
        for message in messages:
            fate = self.rule(message)
            if fate in (Fate.LATE, Fate.TWICE):
                self.kept.append(message)
            if fate in (Fate.PASSES, Fate.TWICE):
                self._send([message])

    def play(self, adversary: Adversary, until_s: float) -> None:
        """Run attempts until `until_s`, or until the cluster no longer settles. The end of the run
        checks whether that broke a promise."""
        for node in self.nodes:
            node.start()
        while self.loop.now < until_s and self._stabilize():
            self.run(0.01, 0.2)
            try:
                adversary(self)
            except Missed:
                self.checks.count(MISSED)
        self._undo()

    def _undo(self) -> None:
        self.rule = _all_pass
        self.kept = []
        self.network.heal()
        for node in self.nodes:
            node.disk.stuck_until = 0.0
            node.resume()
            self.start(node)

    def _stabilize(self) -> bool:
        """Undo all interference and wait for a leader that all members follow."""
        self._undo()

        def settled() -> bool:
            return (
                all(node.up and node.published and node.cluster.version for node in self.nodes)
                and any(has_committed_in_term(node) for node in self.nodes)
                and not self.checks.divergence()
            )

        return self.loop.run_until(self.loop.now + PATIENCE_S, settled)

    def reached(self) -> None:
        """Record that the adversary's sequence of events occurred, with no violation."""
        self.checks.count(HAZARD)

    def until(self, done: Callable[[], bool], seconds: float = PATIENCE_S) -> None:
        """Run until a condition holds. Raises Missed."""
        if not self.loop.run_until(self.loop.now + seconds, done):
            raise Missed

    def run(self, least_s: float, most_s: float) -> None:
        self.loop.run_until(self.loop.now + self.random.uniform(least_s, most_s))

    def roles(self) -> tuple[Node, Node, Node]:
        """Return the leader of three and the others in random order. Raises Missed."""
        leader = next((node for node in self.nodes if has_committed_in_term(node)), None)
        if leader is None:
            raise Missed
        a, b = self.random.sample([node for node in self.nodes if node is not leader], 2)
        return leader, a, b

    def leader(self, a: Node, b: Node, after_term: int) -> tuple[Node, Node]:
        """Wait for one of two members to lead a later term; return it and the other one."""

        def leads(node: Node) -> bool:
            return node.up and node.member.is_leader and raft(node).term > after_term

        self.until(lambda: leads(a) or leads(b))
        return (a, b) if leads(a) else (b, a)

    def isolate(self, node: Node) -> None:
        for other in self.nodes:
            if other is not node:
                self.network.cut(node.id, other.id)
                self.network.cut(other.id, node.id)

    def connect(self, a: Node, b: Node) -> None:
        self.network.mend(a.id, b.id)
        self.network.mend(b.id, a.id)

    def crash(self, node: Node) -> None:
        if node.up:
            node.crash()

    def start(self, node: Node) -> None:
        if not node.up and not node.gone:
            node.start()

    def join(self, member_id: int) -> None:
        """Start a member that has been added."""
        self.simulation._join(f"{member_id:x}", member_id).start()

    def deliver(self, message: Message) -> None:
        """Deliver a held message, even if its link has been cut since it was sent."""
        receiver = self.network.endpoints[message.to]
        frame = encode_message(message)

        def arrive() -> None:
            for _, body in FrameReader().feed(frame):
                receiver.receive(decode_message(body))

        delay = self.random.expovariate(1 / HELD_GAP_S)
        self.loop.after(delay, f"{message.kind.name} {message.term} arrives late", arrive)

    def propose(self, node: Node, kind: Kind, body: bytes) -> list[Result]:
        """Propose a write. The returned list receives the result."""
        results: list[Result] = []
        try:
            node.member.propose(kind, body, results.append)
        except EtcdError as error:
            results.append(error.status)
        return results

    def change(self, node: Node, kind: Kind, body: bytes) -> list[Result]:
        """Propose a change of the members. The returned list receives the result."""
        results: list[Result] = []
        node.member.propose_change(kind, body, results.append)
        return results

    def put(self, node: Node, key: bytes = b"key", lease: int = 0) -> list[Result]:
        """Put a unique value, and check the result. The returned list receives that result."""
        self._values += 1
        value = b"staged %d" % self._values
        floor = self.checks.floor
        results: list[Result] = []

        def done(result: Result) -> None:
            if isinstance(result, bytes):
                revision = rpc_pb2.PutResponse.FromString(result).header.revision
                self.checks.check_revision(revision, floor, wrote=True)
                self.checks.check_write(revision, key, value)
            elif result in (RAFT_PROPOSAL_DROPPED, CONTEXT_DEADLINE_EXCEEDED):
                self.checks.note_refused(key, value, result.message)
            results.append(result)

        request = rpc_pb2.PutRequest(key=key, value=value, lease=lease)
        try:
            node.member.propose(Kind.PUT, request.SerializeToString(), done)
        except EtcdError as error:
            results.append(error.status)
        return results

    def acknowledged(self, results: list[Result]) -> None:
        """Wait for a successful result. Raises Missed."""
        self.until(lambda: bool(results))
        if not isinstance(results[0], bytes):
            raise Missed

    def read(self, node: Node) -> None:
        """Request a linearizable read, and check its revision when it completes."""
        floor = self.checks.floor

        def done(error: Status | None) -> None:
            if error is None:
                self.checks.check_revision(node.store.revision, floor, wrote=False)

        node.member.read_index(done)


def raft(node: Node) -> Raft:
    return node.member.raft


def has_committed_in_term(node: Node) -> bool:
    """Return whether a member leads and has committed an entry of its term."""
    r = raft(node)
    return node.up and r.role is Role.LEADER and r.commit_index >= r.term_start
