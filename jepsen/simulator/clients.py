"""The clients of the simulated cluster, which share one event loop."""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from typing import Final

from jepsen.history import Outcome
from jepsen.rounds.client import Connection, Failed
from jepsen.rounds.recorder import Recorder
from jepsen.simulator.channel import Channel, World
from jepsen.workloads import WORKLOADS
from kvstore.cluster.recording.records import Validity
from kvstore.pb import rpc_pb2
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.testing.simulation.machines.node import Node

KEYS: Final = tuple(b"key/%d" % number for number in range(6))
FIRST_KEY = b"key/"
LAST_KEY = b"key0"
PAUSED_MEMBER_CHANCE: Final = 0.2
"""Chance that a client may pick a paused member. Its request may then run long after it gave up."""
SHARED: Final = ("register", "register", "append", "set", "bank", "watch", "lease", "lock", "kube")
"""The real-process workloads that a seed draws from. The module `bursts` replaces ``burst``."""
OPT_IN_WORKLOADS: Final = ("watchers", "requests", "keepalive", "metadata", "ranges")
"""Workloads that only ``--workload`` selects. Drawing them would change the runs of saved seeds."""
LONG_RUN_WORKLOADS: Final = ("register", "append", "set", "bank")
"""The workloads that suit runs of days, since they have no timeouts of a few seconds."""
CONTENDED: Final = ("lock-service", "election")
"""Workloads that run beside the drawn one, with extra clients so that a queue can form."""
NS: Final = 1_000_000_000


class Client(ABC):
    """A client that runs one step at a time, each through a random serving member."""

    keeps_running = False
    """Whether this client continues after `World.stopped` is set."""

    def __init__(self, world: World, name: str, think_s: float) -> None:
        """`think_s` is the mean pause between a response and the next request."""
        self.name = name
        self.world = world
        self.checks = world.checks
        self.random = world.plan.stream(name)
        self.think_s = think_s
        self._values = 0
        self._connections: dict[Node, Connection] = {}

    async def run(self) -> None:
        while True:
            await self.world.pause(self.random.expovariate(1 / self.think_s))
            if self.world.stopped and not self.keeps_running:
                return
            if (node := self.choose()) is not None:
                with contextlib.suppress(Failed):
                    await self.step(node, self.connect(node))

    @abstractmethod
    async def step(self, node: Node, connection: Connection) -> None:
        """Run one operation through a member. May raise Failed."""

    def choose(self) -> Node | None:
        candidates = [
            node
            for node in self.world.nodes
            if self.may_ask(node)
            and (not node.paused or self.random.random() < PAUSED_MEMBER_CHANCE)
        ]
        return self.random.choice(candidates) if candidates else None

    def may_ask(self, node: Node) -> bool:
        return node.serves_all

    def connect(self, node: Node) -> Connection:
        if node not in self._connections:
            self._connections[node] = Connection(
                node.name, Channel(self.world, self.name, node, self.random)
            )
        return self._connections[node]

    def new_value(self) -> bytes:
        """Return a unique value, so that a read identifies the put that wrote it."""
        self._values += 1
        return b"%s/%d" % (self.name.encode(), self._values)

    def earlier(self, revision: int, back: int) -> int:
        """Draw one of the last `back` revisions up to `revision`."""
        return max(revision - self.random.randrange(back), 1)


class Watcher(Client):
    """A client with one watch, which it opens again elsewhere when its member dies."""

    keeps_running = True

    def __init__(self, world: World, name: str, *, one_key: bool) -> None:
        super().__init__(world, name, 0.0)
        self.next_revision = 1
        random = self.random
        self._key = FIRST_KEY
        self._end = LAST_KEY
        if one_key:
            self._key = random.choice(KEYS)
            self._end = self._key + b"\0"
        self._prev_kv = random.random() < 0.5
        self.think_s = random.choice((0.05, 0.2, 1.0))

    async def step(self, node: Node, connection: Connection) -> None:
        """Read one stream, with pauses between batches. Occasionally leave for another member."""
        create = rpc_pb2.WatchCreateRequest(
            key=self._key,
            range_end=self._end,
            start_revision=self.next_revision,
            prev_kv=self._prev_kv,
            progress_notify=True,
        )
        loop = self.world.loop
        random = self.random
        resumed_at = self.world.loop.now
        ask_s = 0.0 if self.world.plan.days else 5 * self.think_s
        stream = connection.watch(create, ask_s=ask_s)
        async with contextlib.aclosing(stream) as responses:
            async for response in responses:
                if response.canceled:
                    self.next_revision = response.compact_revision
                    return
                if not response.created:
                    events = response.events
                    last = events[-1].kv.mod_revision if events else response.header.revision
                    self.next_revision = max(self.next_revision, last + 1)
                if loop.now > resumed_at:
                    if random.random() < 0.005:
                        self.checks.count("watch left")
                        return
                    await asyncio.sleep(random.expovariate(1 / self.think_s))
                    resumed_at = loop.now

    def is_behind(self) -> bool:
        """Return whether the reference history has events that this watcher has not seen."""
        stop = 1 + len(self.checks.revisions) + 1
        return any(
            self._key <= event[1] < self._end
            for _, events in self.checks.events_between(self.next_revision, stop)
            for event in events
        )


class WorkloadRunner:
    """Runs one of the real-process workloads in the simulation, and checks its history."""

    def __init__(self, world: World, name: str = "") -> None:
        """`name` selects the workload. By default it is the plan's, or is drawn."""
        random = world.plan.stream(name or "shared workload")
        names = LONG_RUN_WORKLOADS if world.plan.days else SHARED
        self.name = name or world.plan.workload or random.choice(names)
        self.ready = self.ended = False
        self._world = world
        self._random = random
        self._recorder = Recorder(lambda: round(world.loop.now * NS))
        self._workload = WORKLOADS[self.name](self._recorder, random)
        self._connections: list[Connection] = []

    def _connect_new_members(self) -> None:
        for node in self._world.nodes[len(self._connections) :]:
            channel = Channel(self._world, self.name, node, self._random)
            self._connections.append(Connection(node.name, channel))

    async def begin(self) -> None:
        """Prepare the workload, as soon as there is a leader."""
        self._connect_new_members()
        while not self.ready:
            try:
                await self._workload.begin(self._connections)
                self.ready = True
            except Failed:
                # Try the next member, since the first may be down for days or forever.
                self._connections.append(self._connections.pop(0))
                await self._world.pause(0.1)

    async def step(self, number: int, connection: Connection) -> None:
        self._connect_new_members()
        if self.ready:
            await self._workload.step(number, connection)

    async def end(self) -> None:
        """Make the workload's final reads. They are skipped if a member does not respond."""
        members = {node.name for node in self._world.checks.members()}
        with contextlib.suppress(Failed):
            await self._workload.end([c for c in self._connections if c.name in members])
        await self._workload.stop()
        self.ended = True

    def judge(self) -> None:
        """Run the workload's checkers. Raises Violation for the first finding."""
        checks = self._world.checks
        if checks.compacted:
            self._recorder.fault("compact", [], f"at {checks.compacted}")
        ops = self._recorder.ops()
        checks.counts[f"{self.name} succeeded"] = sum(op.outcome is Outcome.OK for op in ops)
        for verdict in self._workload.judge(ops):
            if verdict.validity is Validity.INVALID:
                finding = verdict.findings[0]
                raise Violation(f"checker {verdict.checker}: {finding.kind}: {finding.text}")
            if verdict.validity is Validity.UNKNOWN:
                checks.count(f"history not judged: {verdict.checker}")


class Worker(Client):
    def __init__(self, world: World, number: int, think_s: float, runner: WorkloadRunner) -> None:
        super().__init__(world, f"{runner.name}{number}", think_s)
        self._number = number
        self._runner = runner

    async def step(self, node: Node, connection: Connection) -> None:
        await self._runner.step(self._number, connection)
