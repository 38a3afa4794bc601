"""Runs the workloads' clients, and picks the member for each operation.

If a member stops answering, the client leaves its call open, so that a late response is still
checked. It continues on another member under another client number, because the checkers allow each
number only one open operation.
"""

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from random import Random
from typing import Final

from jepsen.checkers.calls import untested_rpcs
from jepsen.checkers.explanations import LIMITS
from jepsen.rounds.absent_rpcs import absent_rpcs
from jepsen.rounds.call_log import CallLog, sent_by
from jepsen.rounds.client import Connection, Failed
from jepsen.rounds.recorder import Recorder
from jepsen.rounds.repeats import REPEATABLE, repeat
from jepsen.rounds.throttle import Throttle
from jepsen.verdict import Verdict
from jepsen.workloads import Workload
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.server_version import ask, is_kvstore
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis import tuning

FINISH_S: Final = 1.0
"""How long to wait for pending operations at the end. Slower ones get an unknown outcome."""
UNTESTED_S: Final = 60.0
"""How long the end of a run keeps trying an RPC that has never succeeded."""
RETRY_S: Final = 0.5
SILENT_S: Final = 0.3
"""Timeout of the probing read. A member that misses it is marked as silent."""
POLL_S: Final = 0.1
NUMBERS: Final = 3
"""How many client numbers each client owns, and so how many operations it may have open."""
ASKS_ANY_MEMBER: Final = 0.15
"""Share of the steps that may go to a silent member, which is where stale answers come from."""
CYCLE_S = 2.0
CHANGES_S = 0.7
"""With logins, users and roles change only in the first part of each cycle. A change outdates every
JWT, so constant changes would let few requests through."""


class Load:
    """Runs the steps of workloads, and records all calls to the cluster in their history.

    Attributes:
        connections: to the current voters. The list changes in place.
    """

    def __init__(
        self, cluster: Cluster, workloads: Sequence[Workload], login: tuple[str, str] | None = None
    ) -> None:
        """`login` is the clients' name and password, if the cluster has users."""
        self._login = login
        self.connections: list[Connection] = []
        self.throttle = Throttle()
        self._cluster = cluster
        self._workloads = workloads
        self._by_name: dict[str, Connection] = {}
        self._probes: list[asyncio.Task[None]] = []
        self._clients: list[asyncio.Task[None]] = []
        self._steps: dict[int, asyncio.Task[None]] = {}
        self._errors: dict[str, str] = {}
        self._is_comparing = False
        self._may_step = True
        self._recorder = workloads[0].recorder if workloads else Recorder()
        self._log = CallLog(self._recorder.records, self._recorder.now)
        for workload in workloads if login else ():
            workload._may_change_users = self._may_change_users

    def _may_change_users(self) -> bool:
        return not self._is_comparing and asyncio.get_running_loop().time() % CYCLE_S < CHANGES_S

    @contextlib.contextmanager
    def comparing(self) -> Iterator[None]:
        """Hold back the changes that would keep a comparison of the members from finishing."""
        self.allow_compactions(False)
        self._is_comparing = True
        yield
        self._is_comparing = False

    def follow_members(self) -> None:
        """Update `connections`. Old ones stay open, as a client may still be using them."""
        voters = [m for m in self._cluster.members if not (m.removed or m.learner)]
        for member in voters:
            if member.name not in self._by_name:
                new = Connection(member.name, member.endpoint, self._cluster.tls, self._log)
                if self._login:
                    new.log_in(*self._login, self._cluster.root_password)
                self._by_name[member.name] = new
                self._probes.append(asyncio.create_task(self._probe(new)))
        self.connections[:] = [self._by_name[member.name] for member in voters]

    async def start(self, seed: int, clients: int, rate: float) -> None:
        """Start `clients` for each workload. A failed preparation makes the run unknown."""
        await self._begin_log()
        self._probes.append(asyncio.create_task(self.throttle.measure_forever()))
        self.follow_members()
        for workload in self._workloads:
            with self._recording_errors(workload):
                await workload.begin(self.connections)
        self._workloads = [each for each in self._workloads if each.name not in self._errors]
        self._start_clients(seed, clients, rate)

    async def _begin_log(self) -> None:
        """Tell the log what this server may refuse, and record the calls of faults too."""
        cluster = self._cluster
        self._log.is_kvstore = is_kvstore(cluster.program)
        if not self._log.is_kvstore:
            version = await asyncio.to_thread(ask, cluster.program, "--version")
            self._log.absent = absent_rpcs(version)
        for flag, texts in LIMITS.items():
            if tuning.setting(flag, cluster.flags) is not None:
                self._log.limits += texts
        cluster.interceptor_for = self._log.interceptor

    async def resume(self, workload: Workload, seed: int, clients: int, rate: float) -> None:
        """After `finish`, start the clients of one workload again."""
        for finished in self._workloads:
            await finished.stop()
        self._workloads = [workload]
        self._start_clients(seed, clients, rate)

    def _start_clients(self, seed: int, clients: int, rate: float) -> None:
        self._may_step = True
        total = clients * len(self._workloads)
        for first in range(total):
            workload = self._workloads[first // clients]
            random = Random(f"{seed}/client/{first}")
            numbers = range(first, NUMBERS * total, total)
            self._clients.append(asyncio.create_task(self._client(workload, numbers, random, rate)))

    def allow_compactions(self, allowed: bool) -> None:
        for workload in self._workloads:
            workload.may_compact = allowed

    async def finish(self) -> list[Verdict]:
        """Wait for the open operations, and let the workloads take their last reads."""
        await self._stop_clients()
        await asyncio.gather(*map(self._end, self._workloads))
        await self._repeat_untested()
        note = "; ".join(self._errors.values())
        return [Verdict("clients", Validity.UNKNOWN, note=note)] if note else []

    async def _stop_clients(self) -> None:
        """Stop the clients, but first let them go on until each of their RPCs has succeeded."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + UNTESTED_S

        def must_go_on() -> bool:
            return clock() < deadline and any(rpc not in REPEATABLE for rpc in self._untested())

        while self._may_step:
            while must_go_on():
                await asyncio.sleep(RETRY_S)
            self._may_step = False
            if self._steps:
                await asyncio.wait(self._steps.values(), timeout=FINISH_S)
            self._may_step = must_go_on()  # the last steps may have sent a new RPC
        await _cancel([*self._clients, *self._steps.values()])

    async def _repeat_untested(self) -> None:
        clock = asyncio.get_running_loop().time
        deadline = clock() + UNTESTED_S
        while clock() < deadline and (rpcs := REPEATABLE.keys() & self._untested()):
            for rpc in sorted(rpcs):
                await asyncio.to_thread(repeat, self._cluster, rpc)
            await asyncio.sleep(RETRY_S)

    def _untested(self) -> list[str]:
        """Return the RPCs that have yet to succeed; none if the run is unknown anyway."""
        if self._errors or self._log.have_all_succeeded():
            return []
        return untested_rpcs(self._recorder.records)

    async def close(self) -> None:
        """Cancel all tasks and close the connections. Pending operations are still recorded."""
        await _cancel([*self._clients, *self._steps.values(), *self._probes])
        for workload in self._workloads:
            await workload.stop()
        for connection in self._by_name.values():
            await connection.close()
        self._cluster.interceptor_for = None
        self._log.close()

    async def _probe(self, connection: Connection) -> None:
        """Keep `silent` up to date, and with it the token that new streams use."""
        while True:
            if connection in self.connections:
                try:
                    await connection.call("range", SILENT_S, key=b"health")
                    connection.silent = False
                except Failed:
                    connection.silent = True
            await asyncio.sleep(POLL_S * self.throttle.factor)

    async def _client(
        self, workload: Workload, numbers: range, random: Random, rate: float
    ) -> None:
        loop = asyncio.get_running_loop()
        next_step_at = loop.time()
        while True:
            free_ids = [n for n in numbers if n not in self._steps or self._steps[n].done()]
            choices = [each for each in self.connections if not each.silent]
            # Reserve the last free client number for responsive members, to keep making progress.
            if len(free_ids) > 1 and random.random() < ASKS_ANY_MEMBER:
                choices = self.connections
            if self._may_step and free_ids and choices:
                connection = random.choice(choices)
                step = asyncio.create_task(self._step(workload, free_ids[0], connection))
                self._steps[free_ids[0]] = step
                while not (step.done() or connection.silent):
                    await asyncio.wait([step], timeout=POLL_S)
            pause_s = random.expovariate(rate) * self.throttle.factor
            next_step_at = max(next_step_at + pause_s, loop.time() - POLL_S)
            await asyncio.sleep(next_step_at - loop.time())

    async def _step(self, workload: Workload, number: int, connection: Connection) -> None:
        with self._recording_errors(workload):
            await workload.step(number, connection)

    async def _end(self, workload: Workload) -> None:
        with self._recording_errors(workload), contextlib.suppress(Failed):
            await workload.end(self.connections)

    @contextlib.contextmanager
    def _recording_errors(self, workload: Workload) -> Iterator[None]:
        """Record a client's exception instead of raising it, so that the other checks still run."""
        try:
            with sent_by(workload.name):
                yield
        except Exception as error:
            self._errors.setdefault(workload.name, f"a client of {workload.name} raised {error!r}")


async def _cancel(tasks: Sequence[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
