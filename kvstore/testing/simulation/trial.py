"""One run of a simulated test."""

from __future__ import annotations

import contextlib
import gc
import os
import re
import sys
import traceback
import warnings
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final
from unittest import mock

from kvstore.testing.report import causes, program_run
from kvstore.testing.report.program_run import Call, ProgramRun
from kvstore.testing.report.records import Fault, Validity
from kvstore.testing.security import ROOT, User
from kvstore.testing.simulation import output
from kvstore.testing.simulation.api import Simulation
from kvstore.testing.simulation.chaos import KINDS, Chaos
from kvstore.testing.simulation.event_loop import SimulationError
from kvstore.testing.simulation.faults import SimulatedCluster
from kvstore.testing.simulation.members import ENDPOINTS
from kvstore.testing.simulation.process import Process
from kvstore.testing.simulation.sandbox import Sandbox
from kvstore.testing.simulation.watchdog import Watchdog, stacks
from kvstore.testing.simulation.world import World
from kvstore.testing.variables import OF_A_CLUSTER

COLLECT_S: Final = 60.0
"""Virtual time between two garbage collections. At any other moment, one would change the run."""
DIGEST_CHARACTERS: Final = 8
_ROLLBACK: Final = "Restart all members from an older snapshot."
_PLAN: Final = re.compile(r"(\d+)(?:\.(\d+))?(?::(all|none|\d+(?:,\d+)*))?(?::([0-9a-f]+))?")


@dataclass(frozen=True, slots=True)
class Plan:
    """What decides a run.

    Attributes:
        steps: the numbers of the only steps of chaos to run; None for all.
        variant: draws other delays and chance for the same faults.
    """

    seed: int
    steps: frozenset[int] | None = None
    variant: int = 0

    def __str__(self) -> str:
        steps = "all" if self.steps is None else ",".join(map(str, sorted(self.steps))) or "none"
        return f"{self.seed}{f'.{self.variant}' if self.variant else ''}:{steps}"

    @staticmethod
    def parse(text: str) -> tuple[Plan, str]:
        """Return the plan in "SEED[:STEPS[:DIGEST]]", and the digest. Raises ValueError."""
        if not (found := _PLAN.fullmatch(text.strip())):
            raise ValueError(f"expected a seed, or what a failed test has printed, not {text!r}")
        seed, variant, steps, digest = found.groups("")
        chosen = None if steps in ("", "all") else frozenset(map(int, re.findall(r"\d+", steps)))
        return Plan(int(seed), chosen, int(variant or 0)), digest


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a run came to.

    Attributes:
        steps: the numbers of the steps of chaos that began.
        touching: the faults that any process felt.
        unfelt: see `Chaos.unfelt`.
        run: for the report, without its verdict.
    """

    plan: Plan
    error: BaseException | None
    digest: str
    steps: list[int]
    touching: list[Fault]
    unfelt: frozenset[str]
    run: ProgramRun

    @property
    def failure(self) -> tuple[object, ...]:
        """What two failures have in common if they are the same: the type, and where it arose."""
        if self.error is None:
            return ()
        frames = list(traceback.walk_tb(self.error.__traceback__))[-1:]
        return type(self.error), *((frame.f_code.co_filename, line) for frame, line in frames)


@dataclass(frozen=True, slots=True)
class Test:
    """A test with its options, and what all its runs share."""

    body: Callable[[Simulation], Awaitable[object]]
    timeout_s: float
    users: Mapping[str, User]
    sandbox: Sandbox
    watchdog: Watchdog
    caplog: Any = None

    def run(self, plan: Plan, *, detailed: bool = False, echo: bool = False) -> Outcome:
        """Run it once. Args: detailed: record what the calls held, and the store's events."""
        seed = plan.seed + (plan.variant << 64)
        with self._variables(), self.sandbox.seeded(seed), output.recorded(self.caplog, echo=echo):
            world = self.watchdog.world = World(seed, summarize=detailed)
            try:
                return self._run(world, plan)
            finally:
                with _unheard():
                    world.close()
                    self.watchdog.world = None
                    del world
                    gc.collect()

    @contextlib.contextmanager
    def _variables(self) -> Iterator[None]:
        with mock.patch.dict(os.environ):
            for name in OF_A_CLUSTER:
                os.environ.pop(name, None)
            os.environ["ETCDCTL_ENDPOINTS"] = ",".join(ENDPOINTS)
            if self.users:
                os.environ["ETCDCTL_USER"] = f"{ROOT}:{self.users[ROOT].password}"
            yield

    def _run(self, world: World, plan: Plan) -> Outcome:
        world.members.start()
        began, loop = world.now_ns, world.loop
        cluster = SimulatedCluster(world, self.users)
        chaos = Chaos(world, cluster, plan.seed, plan.steps)

        async def main() -> None:
            __tracebackhide__ = True
            cluster.add_users()
            await self.body(Simulation(world, cluster, chaos, self.users))
            for process in world.processes.values():
                if process.running and (error := process.loop.unheard()) is not None:
                    process.fail(error)

        test = world.processes["test"] = Process(world, "test", main, is_test=True)
        test.start()

        def end() -> float:
            return began / 1e9 + self.timeout_s + chaos.seconds

        try:
            while not loop.run_until(min(loop.now + COLLECT_S, end()), lambda: test.finished):
                gc.collect()
                if loop.now >= end():
                    what = f"the test still runs after {loop.now - began / 1e9:.0f} virtual seconds"
                    advice = "if it needs more, raise timeout_s"
                    world.fail(SimulationError(f"{what}; {advice}\n{stacks(world)}"), test)
                    break
        except BaseException as error:
            if error is not loop.failure:
                raise
        if loop.failure is not None:
            (world.culprit or test).blame(loop.failure)
        run = _report(world, cluster.records(), began)
        callers = [process for process in run.processes if process.calls]
        touching = causes.touching(run.faults, callers, world.now_ns)
        digest = loop.trace_hash()[:DIGEST_CHARACTERS]
        return Outcome(plan, loop.failure, digest, chaos.struck, touching, chaos.unfelt(), run)


@contextlib.contextmanager
def _unheard() -> Iterator[None]:
    """A killed process would not live to complain about what it has left unfinished."""
    with warnings.catch_warnings(), mock.patch.object(sys, "unraisablehook", id):
        warnings.simplefilter("ignore")
        yield


def _report(world: World, faults: list[Fault], began: int) -> ProgramRun:
    calls: dict[str, list[Call]] = {name: [] for name in world.processes}
    for record in world.calls:
        record.end = record.end or world.now_ns
        calls[record.caller].append(record.since(began))
    processes = [
        program_run.Process(
            name,
            calls[name],
            [replace(line, time=line.time - began) for line in process.output],
            [replace(end, time=end.time - began) for end in process.exits],
        )
        for name, process in world.processes.items()
    ]
    return ProgramRun(
        validity=Validity.UNKNOWN,
        sentence="",
        program="",
        repeat="",
        processes=processes,
        faults=[replace(f, start=f.start - began, end=f.end - began) for f in faults],
        samples=[replace(sample, time=sample.time - began) for sample in world.members.samples],
        changes=[replace(change, time=change.time - began) for change in world.changes],
        explain=lambda name: KINDS[name].meaning if name in KINDS else _ROLLBACK,
    )
