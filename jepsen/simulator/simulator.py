"""Runs and checks a cluster, its clients and its faults, all drawn from one seed.

Faults are injected for `chaos_s`, then everything is healed, and the cluster must have a leader and
answer within `RECOVERY_S`, converge, expire its leases and serve its watches to the end. `run`
returns what happened, or raises `Violation` with the seed and the last events.
"""

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from jepsen.checkers import requests
from jepsen.simulator.auth_oracle import AuthOracle
from jepsen.simulator.bursts import Burster
from jepsen.simulator.channel import World
from jepsen.simulator.checks import Checks
from jepsen.simulator.clients import CONTENDED, Client, Watcher, Worker, WorkloadRunner
from jepsen.simulator.draws import draw_config, draw_contenders, draw_flags
from jepsen.simulator.fault_free import FaultFreeCheck
from jepsen.simulator.faults import Faults
from jepsen.simulator.holder import Holder
from jepsen.simulator.membership import Operator
from jepsen.simulator.minority import Minority
from jepsen.simulator.oom_killer import OomKiller
from jepsen.simulator.plan import Plan
from jepsen.simulator.requests import RandomClient
from jepsen.simulator.users import Administrator
from kvstore.pb import rpc_pb2
from kvstore.server.membership.cluster import Cluster
from kvstore.server.membership.ids import compute_member_id
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.sockets import PEER_TIMEOUT_S
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.wal.replay import LogState
from kvstore.system.files import memory_directory
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.network import Network
from kvstore.testing.simulation.machines.node import Node, bootstrapped, joining
from kvstore.testing.simulation.machines.outside import assemble
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.streams import Streams

RECOVERY_S = 10.0
"""After healing: the time until every member has had a write acknowledged. Enough for some
elections (1 to 2 s each) and a request's timeout (2 s)."""
DETECTION_S = PEER_TIMEOUT_S
"""Time until every member has noticed that a peer has failed."""
CHANGE_S = 3.0
"""How long to wait for pending membership changes to take effect."""
FAILOVER_S = DETECTION_S + RECOVERY_S
STARTED_SHARE = 0.8
"""Share of the added members that are started before availability during outages is checked."""
MAX_CLIENTS = 8
MAX_WATCHERS = 4
MANY_KEYS_THINK_S = 0.05
CONTENDER_THINK_S = 0.05
FINAL_READ_S = 70.0
"""Time for a workload's final reads, which wait until its watchers have caught up."""
SETTLE_S = 25.0
"""Time after the last request until leases (12 s at most, and up to an election and retries of 3 s
more) have expired and everything is applied everywhere."""
SLOW_S = 45.0
"""Extra time for slow compactions (70 revisions a second) and removed members' exits (30 s)."""

EVENTS_PER_CHECK = 32
"""Number of events between two checks of whether the cluster has settled."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The statistics of a run."""

    seed: int
    members: int
    events: int
    virtual_s: float
    revision: int
    terms: int
    counts: dict[str, int]
    trace_hash: str
    faults: int
    """The number of faults drawn."""


class Simulation:
    """One simulated cluster. Call `run` only once."""

    def __init__(self, plan: Plan, around: RandomConfig | None = None) -> None:
        """`around` is the run's configuration. By default, it is drawn from the plan's seed."""
        self.plan = plan
        self.loop = Loop(plan.seed)
        random = plan.stream("cluster")
        self.around = around or draw_config(plan)
        self.network = Network(self.loop, self.around.distance_s)
        self.longest_ttl_s = requests.TTL_S if plan.workload == requests.REQUESTS else 0
        """Added to `SETTLE_S` if leases live longer than usual."""
        self._folder = TemporaryDirectory(prefix="sim-", dir=memory_directory())
        self.streams = (
            Streams(self.network, self.loop, self.around) if self.around.streams else None
        )
        size = random.choice((3, 3, 3, 4, 5, 5, 7, 1))
        initial = {f"n{i}": (f"http://n{i}",) for i in range(1, (plan.members or size) + 1)}
        self.checks = Checks(
            self.loop, Cluster.bootstrap(MemoryBackend(), initial, "sim"), self.around.tick_s
        )
        self.loop.after_event = self.checks.observe
        self.checks.on_stall = self._peek
        if self.around.users:
            self.checks.rights = AuthOracle(self.checks.count, self.checks.range_at)
        self.nodes = self.checks.nodes
        drawn_pre_vote = plan.stream("pre-vote").random() < 0.7
        self._pre_vote = drawn_pre_vote if plan.pre_vote is None else plan.pre_vote
        self._snapshot_count = random.choice((8, 20, 60))
        for name, urls in initial.items():
            self._make(name, compute_member_id(urls, "sim"), bootstrapped(initial))
        think_s = random.choice((0.03, 0.1, 0.3))
        clients = random.randint(2, MAX_CLIENTS)
        self.world = World(plan, self.loop, self.nodes, self.checks)
        self.shared: list[WorkloadRunner] = []
        """The workloads that have clients in this run."""
        self.clients = self._draw_clients(clients if plan.clients < 0 else plan.clients, think_s)
        transactors = random.choice((0, 1, 1, 2))
        self.clients += [
            RandomClient(self.world, f"t{i}", MANY_KEYS_THINK_S, many_keys=True)
            for i in range(transactors if plan.transactors < 0 else plan.transactors)
        ]
        for workload in CONTENDED:
            self.clients += self._workers(draw_contenders(plan), CONTENDER_THINK_S, workload)
        if self.around.leases:
            self.clients.append(Holder(self.world, "holder", self.around.leases))
        if self.checks.rights is not None:
            self.clients.append(Administrator(self.world, self.checks.rights))
        self.watchers = [
            Watcher(self.world, f"w{i}", one_key=i % 2 == 0)
            for i in range(MAX_WATCHERS if plan.watchers < 0 else plan.watchers)
        ]
        self.burster = Burster(plan, self.loop, self.nodes, self.world.oracle, self.around)
        self.faults = Faults(plan, self.loop, self.network, self.streams, self.nodes, self.checks)
        self.killer = OomKiller(
            self.loop,
            self.nodes,
            self.checks,
            self.around.memory_bytes,
            self.faults.crash_node,
        )
        changes = random.random() < 0.5
        self.operator = Operator(plan, self.loop, self.checks, self._join, self.around.slower)
        self._changes = changes if plan.changes is None else plan.changes

    def _draw_clients(self, count: int, think_s: float) -> list[Client]:
        """Return clients, about a third of which carry out the shared workload."""
        workers = (count + 1) // 3
        mixed = (RandomClient(self.world, f"c{i}", think_s) for i in range(workers, count))
        return [*self._workers(workers, think_s), *mixed]

    def _workers(self, count: int, think_s: float, workload: str = "") -> list[Client]:
        """Add a workload to the run, and return its clients."""
        if not count:
            return []
        runner = WorkloadRunner(self.world, workload)
        self.shared.append(runner)
        return [Worker(self.world, i, think_s, runner) for i in range(count)]

    def _make(self, name: str, member_id: int, state: tuple[MemoryBackend, LogState]) -> Node:
        folder = Path(self._folder.name) / name
        node = Node(
            name,
            member_id,
            self.loop,
            self.network,
            self.checks,
            self._snapshot_count,
            state,
            folder if self.plan.on_files else None,
            assemble=assemble,
            pre_vote=self._pre_vote,
            around=self.around,
            streams=self.streams,
        )
        node.stalls_until = self.plan.chaos_s
        if self.around.own_flags:
            draw_flags(node, self.plan.stream(f"flags of {name}"))
        self.nodes.append(node)
        self.network.endpoints[member_id] = node
        return node

    def _join(self, name: str, member_id: int) -> Node:
        """Create the node of an added member, which already knows the member list."""
        return self._make(name, member_id, joining(self.checks.cluster))

    def run(self) -> Outcome:
        """Run all phases. Raises Violation for a broken invariant or a member's exception."""
        try:
            self._chaos()
            if self.around.minority:
                self._fail_minority(self.around.minority)
            self._recover()
            self.world.stopped = True
            if not self.plan.plain:
                # Plain runs skip this: its leader restart would hide bugs such as a lost revoke.
                FaultFreeCheck(self.loop, self.checks, self.burster, self.around.slower).examine()
            self._settle()
            for runner in self.shared:
                self._make_final_reads(runner)
            self._check_tasks()
            self.checks.check_final_state()
            for runner in self.shared:
                runner.judge()
        except Exception as error:
            raise failure(self.plan, self.loop, error) from error
        finally:
            self.close()
        return self.outcome()

    def close(self) -> None:
        """End all tasks and close all files now, instead of at a later garbage collection."""
        self.world.aio.close_tasks()
        for node in self.nodes:
            node.aio.close_tasks()
            node.disk.close()
            node.backend.close()
        self._folder.cleanup()

    def outcome(self) -> Outcome:
        return Outcome(
            self.plan.seed,
            len(self.nodes),
            self.loop.events,
            self.loop.now,
            1 + len(self.checks.revisions),
            max(self.checks.leaders, default=0),
            dict(sorted(self.checks.counts.items())),
            self.loop.trace_hash(),
            self.faults.struck,
        )

    def _run_for(self, seconds: float, done: Callable[[], bool] | None = None) -> bool:
        return self.loop.run_until(self.loop.now + seconds, done)

    def _chaos(self) -> None:
        self._begin()
        self._run_for(self.plan.chaos_s)

    def _begin(self) -> None:
        for node in list(self.nodes):
            node.start()
        for runner in self.shared:
            self._spawn(runner.begin())
        for client in (*self.clients, *self.watchers):
            self._spawn(client.run())
        self._resume_chaos()

    def _resume_chaos(self) -> None:
        """Start or resume the faults, membership changes and bursts."""
        self.operator.stopped = not self._changes
        self.burster.stopped = not self.around.burst
        self.killer.stopped = not self.around.memory_bytes
        self.faults.start()
        self.operator.start()
        self.burster.start()
        self.killer.start()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self.world.aio.enter(lambda: self.world.aio.create_task(work))

    def _peek(self, node: Node) -> None:
        """Send a read to a member that has stalled while applying an entry."""
        client = next((c for c in reversed(self.clients) if isinstance(c, RandomClient)), None)
        if client is not None and not self.world.stopped:
            self.loop.after(0.0, f"{client.name} peeks", lambda: self._spawn(client.peek(node)))

    def _fail_minority(self, fault: str) -> None:
        """Heal the cluster, then inject `fault` into a minority. The majority must still serve."""
        self._end_chaos()
        if fault == "deaf" and not self._pre_vote:
            fault = "dead"  # a deaf candidate may keep the others from electing a leader
        minority = Minority(self.plan, self.loop, self.network, self.checks, fault)
        if self._run_for(RECOVERY_S, minority.is_possible):
            # A half-reached member may stay leader, although part of the quorum cannot reach it.
            enough = 1 if fault == "half reached" else 0
            quorum = minority.strike()
            voters_since = self.checks.voters_since
            self._run_for(DETECTION_S)
            if self.checks.voters_since == voters_since:
                self._expect_writes(quorum, f"while others are {fault}", enough)
            minority.stop()

    def _recover(self) -> None:
        """End all faults, and require each member to acknowledge a write within `RECOVERY_S`."""
        self._end_chaos()
        self._expect_writes([n for n in self.checks.members() if n.published], "of healing")

    def _end_chaos(self) -> None:
        self.operator.stopped = self.burster.stopped = self.killer.stopped = True
        self.faults.stop()
        self.operator.outages.are_lasting = True
        self.operator.start_added(STARTED_SHARE)
        if self._changes:
            self._expect_a_quorum_to_serve()
        self.operator.outages.end()
        self.operator.start_added()

    def _expect_a_quorum_to_serve(self) -> None:
        """Raise Violation if the running members form a quorum, but one of them cannot write."""
        self._run_for(CHANGE_S * self.around.slower)
        running = [node for node in self.checks.members() if node.up]
        if len(running) == len(self.checks.cluster.members):
            return  # no member is missing, so `_recover` checks this case
        waiting = self._write_through(running, FAILOVER_S * self.around.slower)
        if not waiting:
            self.checks.count("served without some members")
        elif leader := self.operator.outages.find_electable():
            raise Violation(
                f"no write through {waiting}, although a quorum runs that could elect"
                f" {leader.name}: {self._states()}"
            )

    def _expect_writes(self, through: Sequence[Node], when: str, enough: int = 0) -> None:
        """Raise Violation unless these members, or `enough` of them, acknowledge a write soon."""
        within_s = RECOVERY_S * self.around.slower
        if waiting := self._write_through(through, within_s, enough):
            raise Violation(
                f"no write through {waiting} within {within_s:g} s {when}: {self._states()}"
            )

    def _write_through(
        self, through: Sequence[Node], within_s: float, enough: int = 0
    ) -> list[str]:
        """Write through each member. Return the names that fail, or [] if `enough` succeed."""
        waiting = {node.name for node in through}
        for node in through:
            self._probe(node, waiting)

        def done() -> bool:  # a pending membership change may remove a waiting member
            if enough and len(waiting) <= len(through) - enough:
                return True
            return waiting.isdisjoint(node.name for node in self.checks.members())

        return [] if self._run_for(within_s, done) else sorted(waiting)

    def _states(self) -> dict[str, tuple[str, int]]:
        running = (node for node in self.nodes if node.up)
        return {node.name: (node.member.raft.role.value, node.member.raft.term) for node in running}

    def _probe(self, node: Node, waiting: set[str]) -> None:
        def done(result: Result) -> None:
            if isinstance(result, bytes):
                waiting.discard(node.name)
            elif node.up:
                self.loop.after(
                    0.05, f"{node.name} probe again", lambda: self._probe(node, waiting)
                )

        self.checks.count("probe")
        value = f"probe/{self.checks.counts['probe']}".encode()
        request = rpc_pb2.PutRequest(key=b"probe", value=value)
        node.propose(Kind.PUT, request.SerializeToString(), done)

    def _settle(self) -> None:
        """Wait until leases expire, removed members exit, and members and watchers catch up."""

        def settled() -> bool:  # too costly to check after every event
            return self.loop.events % EVENTS_PER_CHECK == 0 and not self._why_unsettled()

        settle_s = SETTLE_S * self.around.slower + self.longest_ttl_s
        if self._run_for(settle_s, settled) or not (reason := self._why_unsettled()):
            return
        slow = reason.endswith("still runs") or "has not compacted" in reason
        if not slow or (not self._run_for(SLOW_S, settled) and self._why_unsettled()):
            raise Violation(f"not settled after the last request: {self._why_unsettled()}")

    def _make_final_reads(self, runner: WorkloadRunner) -> None:
        if runner.ready:
            self._spawn(runner.end())
            if not self._run_for(FINAL_READ_S, lambda: runner.ended):
                raise Violation(f"not settled: {runner.name} waits for its last look")
            self._settle()

    def _check_tasks(self) -> None:
        """Raise Violation if a task has failed with an exception that nothing retrieved."""
        loops = {node.name: node.aio for node in self.nodes if node.up}
        for name, aio in (*loops.items(), ("the clients", self.world.aio)):
            if error := aio.unretrieved_error():
                raise Violation(f"a task of {name} has failed: {error!r}") from error

    def _why_unsettled(self) -> str:
        for node in self.checks.members():
            if not node.up or not node.published:
                return f"{node.name} is not there yet"
            if len(node.lessor):
                return f"{node.name} has leases {node.lessor.ids()}"
            if node.store.finished_compact_revision < node.store.compact_revision:
                return f"{node.name} has not compacted up to {node.store.compact_revision}"
        if reason := self.checks.divergence():
            return reason
        present = {member.id for member in self.checks.members()}
        for node in self.nodes:
            removed = node.up and node.id in self.checks.cluster.removed
            # A member cannot learn of its removal if all peers that it knows are gone too.
            if removed and present & node.cluster.members.keys():
                return f"{node.name} was removed and still runs"
        for watcher in self.watchers:
            if watcher.is_behind():
                return f"{watcher.name} has seen up to {watcher.next_revision}"
        return ""


def failure(plan: Plan, loop: Loop, error: Exception) -> Violation:
    """Return a Violation with the error, the command that repeats it, and the last events."""
    lines = "\n".join(loop.recent())
    return Violation(
        f"seed {plan.seed} at {loop.now:.6f} s: {type(error).__name__}: {error}\n"
        f"Repeat (--trace prints all events):\n  {plan.command()}\n"
        f"Last events:\n{lines}"
    )


def run(plan: Plan) -> Outcome:
    return Simulation(plan).run()
