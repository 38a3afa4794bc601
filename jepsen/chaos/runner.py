"""One chaos run: cluster, workloads, faults, healing, last reads, verdict.

    start -> clients work -> faults come and go, one at a time -> heal -> every member serves
    -> last reads -> check the history, compare the members' hashes, scan their logs

A run that proved nothing is unknown, never valid: too few operations succeeded, or a fault never
had an effect or did not work. No fault follows one that did not work: a member may be missing, and
the next fault could then destroy the quorum of a correct server.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Literal

from jepsen import history
from jepsen.chaos.client import Connection, Failed
from jepsen.chaos.faults import ALL_FAULTS, FAULTS, Fault
from jepsen.chaos.faults.base import runs_kvstore
from jepsen.chaos.judging import judge
from jepsen.chaos.last_look import compare_hashes, faults_found, scan_logs
from jepsen.chaos.nemesis import Nemesis, NotStarted, start_cluster
from jepsen.chaos.progress import LinesOnly, Progress
from jepsen.chaos.recorder import Recorder
from jepsen.chaos.sampling import sample_forever
from jepsen.verdict import Finding, Verdict, worst
from jepsen.workloads import WORKLOADS, Workload
from kvstore.testing import Cluster
from kvstore.testing.processes import PROGRAM
from kvstore.testing.recording.records import Validity

CLIENTS_S = 60.0
"""Longest time that a client's operation may take after healing. Longer than any lease lives."""
HISTORY = "history.jsonl"


@dataclass(frozen=True, slots=True)
class Plan:
    """Settings of a run.

    Attributes:
        seconds: how long faults come and go.
        fault_s, pause_s: mean length of a fault, and of the pause between two.
        clients: number of clients per workload.
        rate: maximum operations per second of each client.
        program, flags: command and flags of the members.
        network: how links are made, as for `Cluster`.
        in_order: inject each fault once, in the order of `faults`, however long that takes.
    """

    seed: int
    workloads: tuple[str, ...] = tuple(WORKLOADS)
    faults: tuple[str, ...] = tuple(FAULTS)
    size: int = 3
    seconds: float = 60.0
    fault_s: float = 4.0
    pause_s: float = 3.0
    clients: int = 4
    rate: float = 50.0
    program: tuple[str, ...] = PROGRAM
    flags: tuple[str, ...] = ()
    network: Literal["proxies", "namespaces"] = "proxies"
    directory: Path = field(default_factory=Path)
    in_order: bool = False


@dataclass(slots=True)
class Result:
    """Result of a run. ``left_out``: fault -> why it could not be injected here."""

    plan: Plan
    verdicts: list[Verdict]
    records: list[history.Record]
    left_out: dict[str, str]

    @property
    def validity(self) -> Validity:
        return worst(self.verdicts)


def run(
    plan: Plan, say: Callable[[str], None] = print, *, progress: Progress | None = None
) -> Result:
    """Run a plan. Raises NotStarted.

    Writes ``<directory>/history.jsonl``, even if the run is interrupted. Each fault is
    announced through `progress`, or without one through `say`.
    """
    plan.directory.mkdir(parents=True, exist_ok=True)
    kinds = [ALL_FAULTS[name] for name in plan.faults]
    progress = progress or LinesOnly(say)
    progress.phase("starting the cluster")
    options = {"program": plan.program, "flags": plan.flags, "network": plan.network}
    with start_cluster(plan.size, plan.directory / "members", kinds, **options) as cluster:
        return asyncio.run(_Run(plan, cluster, progress).run())


class _Run:
    def __init__(self, plan: Plan, cluster: Cluster, progress: Progress) -> None:
        self.plan = plan
        self.cluster = cluster
        self.progress = progress
        self.random = Random(plan.seed)
        self.recorder = Recorder()
        self.workloads = [
            WORKLOADS[name](self.recorder, Random(f"{plan.seed}/{name}")) for name in plan.workloads
        ]
        for workload in self.workloads:
            workload.is_kvstore = runs_kvstore(cluster)
        self.nemesis = Nemesis(cluster, self.recorder, progress, self._follow_members)
        self.connections: list[Connection] = []
        """Connections to the current voters."""
        self.all_connections: list[Connection] = []

    async def run(self) -> Result:
        """Run everything. The history is written however the run ends."""
        tasks: list[asyncio.Task[None]] = []
        try:
            return await self._run(tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for workload in self.workloads:
                await workload.stop()
            for connection in self.all_connections:
                await connection.close()
            history.write(self.plan.directory / HISTORY, self.recorder.records)

    async def _run(self, tasks: list[asyncio.Task[None]]) -> Result:
        connections = self.connections
        self._follow_members()
        for workload in self.workloads:
            await workload.begin(connections)
        stop = asyncio.Event()
        clients = [
            asyncio.create_task(self._client(number, workload, connections, stop))
            for number, workload in self._clients()
        ]
        tasks += [*clients, asyncio.create_task(sample_forever(self.cluster, self.recorder))]
        await self._break_things()
        self.progress.phase("healing")
        verdicts = await self.nemesis.recover()
        stop.set()
        verdicts += await _clients_end(clients)
        self.progress.phase("final reads")
        for workload in self.workloads:
            with contextlib.suppress(Failed):
                await workload.end(connections)
        verdicts.append(await compare_hashes(connections))
        self.progress.phase("judging")
        verdicts += self._judge()
        return Result(self.plan, verdicts, self.recorder.records, self.nemesis.left_out)

    def _follow_members(self) -> None:
        """Update the clients' connections to the current voters. Old connections are closed only at
        the end, as a client may still be using them."""
        voters = [m for m in self.cluster.members if not (m.removed or m.learner)]
        for member in voters:
            if all(member.name != connection.name for connection in self.all_connections):
                self.all_connections.append(Connection(member.name, member.endpoint))
        names = {member.name for member in voters}
        self.connections[:] = [c for c in self.all_connections if c.name in names]

    # Clients.

    def _clients(self) -> list[tuple[int, Workload]]:
        pairs = [w for w in self.workloads for _ in range(self.plan.clients)]
        return list(enumerate(pairs))

    async def _client(
        self,
        number: int,
        workload: Workload,
        connections: Sequence[Connection],
        stop: asyncio.Event,
    ) -> None:
        random = Random(f"{self.plan.seed}/client/{number}")
        loop = asyncio.get_running_loop()
        due = loop.time()
        while not stop.is_set():
            await workload.step(number, random.choice(connections))
            due = max(due + random.expovariate(self.plan.rate), loop.time() - 1.0)
            wait = due - loop.time()
            if wait > 0:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(wait):
                        await stop.wait()

    # Faults.

    async def _break_things(self) -> None:
        kinds = self.nemesis.available(ALL_FAULTS[name] for name in self.plan.faults)
        self.progress.phase("injecting faults", None if self.plan.in_order else self.plan.seconds)
        loop = asyncio.get_running_loop()
        end = loop.time() + self.plan.seconds
        queue: list[type[Fault]] = []
        await self._pause()
        if self.plan.in_order:
            for kind in kinds:
                if self.nemesis.unfinished:
                    break
                await self._one_fault(kind)
                await self._pause()
            return
        while kinds and loop.time() < end and not self.nemesis.unfinished:
            if not queue:  # every kind once before any is repeated
                queue = shuffled(kinds, self.random)
            await self._one_fault(queue.pop())
            await self._pause()
        if not kinds:
            await asyncio.sleep(max(0.0, end - loop.time()))

    async def _pause(self) -> None:
        await asyncio.sleep(self.random.uniform(0.5, 1.5) * self.plan.pause_s)

    async def _one_fault(self, kind: type[Fault]) -> None:
        seconds = self.random.uniform(0.5, 1.5) * self.plan.fault_s * kind.length
        await self.nemesis.inject(kind(self.cluster, self.random), seconds)

    def _judge(self) -> list[Verdict]:
        done = self.nemesis.done
        looks = [scan_logs(self.cluster, done, self.nemesis.ended)]
        looks += faults_found(done, self.nemesis.unfinished)
        if self.plan.faults and not done:
            looks.append(Verdict("faults", Validity.UNKNOWN, note="no requested fault came"))
        return [*looks, *judge(self.recorder.records, self.workloads)]


def shuffled(kinds: Sequence[type[Fault]], random: Random) -> list[type[Fault]]:
    """Return a random order with the long faults evenly apart, so that no minute has few faults."""
    order = random.sample(kinds, len(kinds))
    long = [kind for kind in order if kind.takes_long]
    order = [kind for kind in order if not kind.takes_long]
    offset = random.random()
    for number, kind in enumerate(long):
        order.insert(int((number + offset) * len(kinds) / len(long)), kind)
    return order


async def _clients_end(clients: Sequence[asyncio.Task[None]]) -> list[Verdict]:
    """Wait for the clients' last operations. A client that waits forever is a finding."""
    _, late = await asyncio.wait(clients, timeout=CLIENTS_S)
    for task in late:
        task.cancel()
    await asyncio.gather(*clients, return_exceptions=bool(late))
    if not late:
        return []
    text = f"{len(late)} of {len(clients)} clients still wait, {CLIENTS_S:g} s after the healing"
    finding = Finding("clients wait in vain", text)
    return [Verdict("clients", Validity.INVALID, len(clients), [finding])]


__all__ = ["NotStarted", "Plan", "Result", "run"]
