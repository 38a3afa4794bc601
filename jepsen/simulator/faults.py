"""Injects random, temporary faults into the simulated cluster, and undoes them."""

import sys
from collections.abc import Callable, Sequence
from functools import partial

from jepsen.simulator.calls import unary
from jepsen.simulator.checks import Checks
from jepsen.simulator.plan import Plan
from kvstore.api.errors import Status
from kvstore.pb import rpc_pb2
from kvstore.server.storage.free_space import SPARE_BYTES
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.network import Network
from kvstore.testing.simulation.machines.node import Node, no_delay
from kvstore.testing.simulation.machines.rpc import OK
from kvstore.testing.simulation.machines.streams import Streams

KINDS = (
    "crash", "crash_all", "partition", "one_way", "isolate_leader", "transfer", "pause",
    "slow_disk", "bad_network", "ambush", "partial", "disk_fails", "defragment", "hold", "unseat",
    "stuck_disk", "relic", "restart", "sever", "full_disk", "interrupt",
)  # fmt: skip
"""All kinds of faults except `heal`, which ends the network faults."""


RELIC_S = 6.0
"""Longest time for which the fault `relic` delays a leader's messages."""


class Faults:
    """Injects random faults at random intervals. Most faults end by themselves."""

    def __init__(
        self,
        plan: Plan,
        loop: Loop,
        network: Network,
        streams: Streams | None,
        nodes: Sequence[Node],
        checks: Checks,
    ) -> None:
        self.struck = 0
        """How many faults have been drawn."""
        self._plan = plan
        # The schedule has its own random stream, since a fault's own draws depend on the cluster's
        # state. So skipping one fault changes neither the times nor the kinds of the others.
        self._schedule = self._random = random = plan.stream("faults")
        self._loop = loop
        self._network = network
        self._streams = streams
        self._nodes = nodes
        self._checks = checks
        self._mean_pause_s = random.choice((0.5, 1.0, 3.0))
        self._stopped = False
        self._stop_count = 0
        # Each run omits some kinds, because some bugs need many faults of the same few kinds.
        self._weights = [random.choice((0, 1, 3)) for _ in KINDS]

    def start(self) -> None:
        """Start injecting faults, or resume some time after `stop`."""
        self._stopped = False
        self._schedule_next()

    def stop(self) -> None:
        """Undo every fault, and inject no more."""
        self._stopped = True
        self._stop_count += 1
        self._checks.on_leader = _ignore_leader
        self._network.heal()
        for node in self._nodes:
            if not node.gone:
                repair(node)

    def _undo_after(self, seconds: float, label: str, undo: Callable[[], None]) -> None:
        """Schedule a fault's end. `stop` cancels it, or it could undo a later phase's fault."""
        stop_count = self._stop_count
        self._loop.after(seconds, label, lambda: undo() if self._stop_count == stop_count else None)

    def _schedule_next(self) -> None:
        pause = self._schedule.expovariate(1 / self._mean_pause_s)
        self._loop.after(pause, "fault", self._inject_next)

    def _inject_next(self) -> None:
        if self._stopped:
            return
        self._schedule_next()
        [kind] = self._schedule.choices((*KINDS, "heal"), (*self._weights, 3))
        self.struck += 1
        if kind in self._plan.without or self.struck in self._plan.skip:
            return
        self._checks.count(kind)
        self._loop.trace(f"fault {self.struck} {kind}")
        self._random = self._plan.stream(f"fault {self.struck}")
        inject: Callable[[], None] = getattr(self, f"_{kind}")
        inject()

    def _pick(self) -> Node:
        """Draw a member, with a bias towards the leader."""
        leaders = [node for node in self._nodes if node.up and node.member.is_leader]
        if leaders and self._random.random() < 0.3:
            return leaders[0]
        return self._random.choice(self._nodes)

    def _crash(self) -> None:
        self.crash_node(self._pick(), self._random.expovariate(1 / 1.5))

    def crash_node(self, node: Node, down_s: float) -> None:
        """Crash a running member, and restart it after `down_s` seconds."""
        if not node.up or self._stopped:
            return
        node.crash()
        self._undo_after(down_s, f"{node.name} starts", lambda: _start(node))

    def _restart(self) -> None:
        """Restart a member gracefully: it transfers leadership and drains its calls first."""
        self._restart_node(self._pick(), self._random.uniform(0.0, 0.5))

    def _restart_node(self, node: Node, down_s: float) -> None:
        def ended() -> None:
            self._checks.count("restarted as planned")
            self._undo_after(down_s, f"{node.name} starts", lambda: _start(node))

        if node.up and not node.stopping:
            node.terminate(ended)

    def _crash_all(self) -> None:
        """Crash all members at once, like a power cut."""
        for node in self._nodes:
            self.crash_node(node, self._random.uniform(0.1, 1.0))

    def _ambush(self) -> None:
        """Crash members after a log compaction, or while they install a snapshot: before its log
        record is durable, before the backend is replaced, or just after."""
        random = self._random
        loop = self._loop
        at_snapshot = random.random() < 0.7
        for node in self._nodes:

            def inject(node: Node = node) -> None:
                incarnation = node.process.incarnation
                delay = random.choice(
                    (0.0, random.expovariate(1 / node.disk.write_s), random.uniform(0.0, 0.3))
                )

                def crash() -> None:
                    if node.process.incarnation == incarnation:
                        what = "at a snapshot" if at_snapshot else "after the log was shortened"
                        self._checks.count(f"crash {what}")
                        self.crash_node(node, random.expovariate(1 / 0.5))

                loop.after(delay, f"{node.name} ambushed", crash)

            if at_snapshot:
                node.on_snapshot_logged = inject
            else:
                node.on_log_released = inject

    def _interrupt(self) -> None:
        """Crash, stop or isolate the next member that has half applied an entry. The entry stalls
        until then, and the isolation may last until the member needs a snapshot."""
        interrupt = self._random.choice((self.crash_node, self._restart_node, self._isolate))
        seconds = self._random.uniform(1.0, 2.5)

        def inject(node: Node) -> float:
            for other in self._nodes:
                other.on_half_applied = no_delay
            self._loop.after(0.0, f"{node.name} interrupted", lambda: act(node), node.process)
            return seconds + 1.0

        def act(node: Node) -> None:
            if not self._stopped:
                interrupt(node, seconds)

        for node in self._nodes:
            node.on_half_applied = partial(inject, node)

    def _partition(self) -> None:
        """Split the members into two groups that cannot reach each other."""
        group = {node.id for node in self._nodes if self._random.random() < 0.5}
        for a in self._nodes:
            for b in self._nodes:
                if (a.id in group) != (b.id in group):
                    self._network.cut(a.id, b.id)

    def _one_way(self) -> None:
        """Drop one member's messages to some others, but not their messages to it."""
        node = self._pick()
        for other in self._nodes:
            if other is not node and self._random.random() < 0.7:
                self._network.cut(node.id, other.id)

    def _partial(self) -> None:
        """Cut the links between random pairs of members, which others may still reach."""
        for number, a in enumerate(self._nodes):
            for b in self._nodes[number + 1 :]:
                if self._random.random() < 0.4:
                    self._network.cut(a.id, b.id)
                    self._network.cut(b.id, a.id)

    def _disk_fails(self) -> None:
        """Fail a member's next log write. The member exits, and restarts after a repair."""
        node = self._pick()
        if not node.up or node.disk.failing:
            return
        node.disk.failing = self._random.choice(("fsync failed", "no space left on device"))
        down_s = self._random.expovariate(1 / 1.5)

        def mend() -> None:
            node.disk.failing = ""
            _start(node)

        node.on_death = lambda: self._undo_after(down_s, f"{node.name} is mended", mend)

    def _defragment(self) -> None:
        node = self._pick()
        if node.serves:
            request = rpc_pb2.DefragmentRequest()
            count = self._checks.count

            def done(status: Status, response: bytes) -> None:
                count("defragmented" if status == OK else f"defragmentation: {status.message}")

            path = "/etcdserverpb.Maintenance/Defragment"
            unary(self._loop, node, path, "operator", request.SerializeToString(), done)

    def _isolate_leader(self) -> None:
        for node in self._nodes:
            if node.up and node.member.is_leader:
                for other in self._nodes:
                    if other is not node:
                        self._network.cut(node.id, other.id)
                        self._network.cut(other.id, node.id)

    def _heal(self) -> None:
        self._network.heal()

    def _transfer(self) -> None:
        """Send MoveLeader, mostly to the leader. Any other member refuses it."""
        recipient = self._pick()
        target = self._pick()
        leaders = [node for node in self._nodes if node.serves and node.member.is_leader]
        if leaders and self._random.random() < 0.7:
            recipient = leaders[-1]
        if recipient.serves:
            request = rpc_pb2.MoveLeaderRequest(targetID=target.id)
            count = self._checks.count

            def done(status: Status, response: bytes) -> None:
                count("leadership moved" if status == OK else f"transfer: {status.message}")

            path = "/etcdserverpb.Maintenance/MoveLeader"
            unary(self._loop, recipient, path, "operator", request.SerializeToString(), done)

    def _pause(self) -> None:
        node = self._pick()
        if node.up and not node.paused:
            seconds = self._random.expovariate(1 / self._random.choice((1.0, 1.0, 3.0)))
            node.pause(seconds)
            incarnation = node.process.incarnation

            def resume() -> None:
                if node.process.incarnation == incarnation:
                    node.resume()

            self._undo_after(seconds, f"{node.name} resumes", resume)

    def _slow_disk(self) -> None:
        node = self._pick()
        node.disk.write_s = self._random.choice((0.002, 0.05, 0.5))
        node.commit_s = self._random.choice((0.002, 0.05, 0.5))

    def _stuck_disk(self) -> None:
        """Block a member's log writes for a while, which may cost it the leadership."""
        self._pick().disk.stuck_until = self._loop.now + self._random.uniform(0.5, 4.0)

    def _full_disk(self) -> None:
        """Fill a disk for a while: completely, so that no defragmentation or snapshot fits, or
        nearly, so that backend commits must wait for reclaimable space."""
        node = self._pick()
        random = self._random
        node.backend.free_bytes = random.choice((0, SPARE_BYTES // 2))

        def clear() -> None:
            node.backend.free_bytes = sys.maxsize

        self._undo_after(random.uniform(1.0, 10.0), f"{node.name} has room again", clear)

    def _hold(self) -> None:
        """Delay the messages from or to one member, often until a later term."""
        random = self._random
        node = self._pick()
        seconds = random.choice((0.3, 1.0, 3.0))
        outwards, inwards = random.choice(((1.0, 0.0), (0.0, 1.0), (0.7, 0.7)))
        for other in self._nodes:
            if other is not node:
                if random.random() < outwards:
                    self._network.hold(node.id, other.id, seconds * random.uniform(0.5, 1.5))
                if random.random() < inwards:
                    self._network.hold(other.id, node.id, seconds * random.uniform(0.5, 1.5))

    def _unseat(self) -> None:
        """Isolate or crash the next few leaders while their first entries are in flight."""
        random = self._random
        leaders_left = self._random.randint(1, 4)
        within_s = random.choice((0.005, 0.05))

        def elected(node: Node) -> None:
            nonlocal leaders_left
            leaders_left -= 1
            if leaders_left == 0:
                self._checks.on_leader = _ignore_leader
            incarnation = node.process.incarnation
            crashes = random.random() < 0.5
            seconds = random.uniform(0.1, 1.0) if crashes else random.uniform(1.0, 4.0)

            def inject() -> None:
                if node.process.incarnation != incarnation or self._stopped:
                    return
                self._checks.count("leader unseated")
                if crashes:
                    self.crash_node(node, seconds)
                else:
                    self._isolate(node, seconds)

            delay = random.expovariate(1 / within_s)
            self._loop.after(delay, f"{node.name} unseated", inject)

        self._checks.on_leader = elected

    def _relic(self) -> None:
        """Delay a leader's messages until just after its successor has failed too."""
        random = self._random
        loop = self._loop
        network = self._network
        leaders = [node for node in self._nodes if node.up and node.member.is_leader]
        if not leaders:
            return
        old_leader = leaders[-1]
        links = [(old_leader.id, other.id) for other in self._nodes if other is not old_leader]
        for link in links:
            network.hold(*link, RELIC_S)

        def elected(node: Node) -> None:
            if node is old_leader:
                return
            self._checks.on_leader = _ignore_leader
            incarnation = node.process.incarnation
            away_s = random.uniform(1.0, 4.0)

            def inject() -> None:
                if not self._stopped and node.process.incarnation == incarnation:
                    self._checks.count("successor fell")
                    if random.random() < 0.5:
                        self.crash_node(node, away_s)
                    else:
                        self._isolate(node, away_s)
                for link in links:
                    label = "what the predecessor had sent flows"
                    loop.after(random.uniform(0.0, 1.0), label, partial(network.release, link))

            loop.after(random.expovariate(1 / 0.02), f"{node.name} is to fall", inject)

        self._checks.on_leader = elected

    def _isolate(self, node: Node, seconds: float) -> None:
        pairs = [(node.id, other.id) for other in self._nodes if other is not node]
        pairs += [(to, from_) for from_, to in pairs]
        for pair in pairs:
            self._network.cut(*pair)

        def mend() -> None:
            for pair in pairs:
                self._network.mend(*pair)

        self._undo_after(seconds, f"{node.name} is heard again", mend)

    def _sever(self) -> None:
        """Break the connections between running members, if the run simulates connections."""
        if self._streams is not None:
            self._streams.sever()

    def _bad_network(self) -> None:
        random = self._random
        network = self._network
        network.drop = random.choice((0.0, 0.02, 0.2))
        network.double = random.choice((0.0, 0.1))
        network.late = random.choice((0.0, 0.05, 0.3))
        network.delay_s = random.choice((0.0005, 0.005, 0.05))


def repair(node: Node) -> None:
    """End all faults of a member's machine, and start the member if it is down."""
    node.disk.write_s = node.commit_s = 0.002
    node.disk.failing = ""
    node.disk.stuck_until = 0.0
    node.backend.free_bytes = sys.maxsize
    node.on_half_applied = no_delay
    node.resume()
    if node.stopping:
        node.crash()
    _start(node)


def _ignore_leader(node: Node) -> None:
    pass


def _start(node: Node) -> None:
    if not node.up and not node.gone:
        node.start()
