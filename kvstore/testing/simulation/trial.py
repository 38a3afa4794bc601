"""One run of a simulated test."""

import asyncio
import contextlib
import gc
import os
import re
import sys
import traceback
import warnings
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final
from unittest import mock

from kvstore.api.operations import Span
from kvstore.cluster.credentials.security import ROOT, User
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import START_S
from kvstore.cluster.recording.call_kinds import CallKinds
from kvstore.cluster.recording.records import NS_PER_S, Fault, Validity
from kvstore.cluster.recording.run import Exit, Recording
from kvstore.cluster.recording.run import Process as RecordedProcess
from kvstore.nemesis import steps
from kvstore.nemesis.aimer import Aimer, Shot
from kvstore.nemesis.catalogue import SIMULATED, known
from kvstore.nemesis.steps import Step
from kvstore.testing.checks import after_healing
from kvstore.testing.checks.verdict import FAULT_FREE_S, Verdict, judge
from kvstore.testing.simulation import output
from kvstore.testing.simulation.api import Simulation
from kvstore.testing.simulation.chaos import Chaos
from kvstore.testing.simulation.control import WithoutFaults
from kvstore.testing.simulation.event_loop import SimulationError
from kvstore.testing.simulation.faults import SimulatedCluster
from kvstore.testing.simulation.members import ENDPOINTS
from kvstore.testing.simulation.sandbox import Sandbox
from kvstore.testing.simulation.watchdog import Watchdog, stacks
from kvstore.testing.simulation.world import Process, World
from kvstore.transfer.key_file import KeyFile

COLLECT_S: Final = 60.0
"""Virtual time between explicit garbage collections. Automatic ones would be nondeterministic."""
DIGEST_CHARACTERS: Final = 8
_PLAN: Final = re.compile(r"(\d+)(?:\.(\d+))?(?::([\w@,+-]+))?(?::([0-9a-f]+))?")


class CheckFailed(AssertionError):
    """A check has found an error."""


class InDoubt(SimulationError):
    """No seed has failed, but the checks cannot judge a lost watch or key."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The inputs that determine a run.

    Attributes:
        steps: the only steps of chaos to run; None for all.
        variant: selects different timing and randomness for the same faults.
    """

    seed: int
    steps: frozenset[Step] | None = None
    variant: int = 0

    def __str__(self) -> str:
        steps_text = "all" if self.steps is None else steps.spell(self.steps)
        return f"{self.seed}{f'.{self.variant}' if self.variant else ''}:{steps_text}"

    @staticmethod
    def parse(text: str) -> tuple[Plan, str]:
        """Return the plan in "SEED[:STEPS[:DIGEST]]", and the digest. Raises ValueError."""
        if not (match := _PLAN.fullmatch(text.strip())):
            raise ValueError(f"expected a seed, or what a failed test has printed, not {text!r}")
        seed, variant, steps_text, digest = match.groups("")
        chosen = None if steps_text in ("", "all") else frozenset(steps.parse(steps_text))
        if chosen:
            chosen = frozenset(step._replace(name="".join(known(step.name))) for step in chosen)
        return Plan(int(seed), chosen, int(variant or 0)), digest


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run.

    Attributes:
        steps: the steps of chaos that began.
        unfelt, aimable: see `Chaos`.
        aimer: what the run has shown of the kinds of calls, if it was asked to.
        reached, broken: see `Invariants`.
        faults_asked: see `SimulatedCluster`.
    """

    plan: Plan
    error: BaseException | None
    digest: str
    steps: list[Step]
    unfelt: frozenset[str]
    recording: Recording
    verdict: Verdict
    reached: dict[str, bool]
    broken: tuple[str, int, list[Span]] | None
    faults_asked: bool
    aimable: Collection[str] = ()
    aimer: Aimer | None = None

    @property
    def drawn(self) -> Plan:
        """The plan that lists the steps which began, for a replay."""
        return Plan(self.plan.seed, frozenset(self.steps), self.plan.variant)

    @property
    def failure(self) -> tuple[object, ...]:
        """The signature by which failures are compared: the exception's type and location."""
        if self.error is None:
            return ()
        if isinstance(self.error, CheckFailed):
            return CheckFailed, self.verdict.failed_check
        frames = list(traceback.walk_tb(self.error.__traceback__))[-1:]
        locations = ((frame.f_code.co_filename, line) for frame, line in frames)
        return type(self.error), *locations, self.broken and self.broken[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Test:
    """A test with its options, and what all its runs share."""

    body: Callable[[Simulation], Awaitable[object]]
    timeout_s: float
    users: Mapping[str, User]
    keys: KeyFile
    strict: bool
    allowed: Collection[str]
    denied: Collection[str] = ()
    patience_s: float
    sandbox: Sandbox
    watchdog: Watchdog
    caplog: Any = None

    def run(self, plan: Plan, *, echo: bool = False, kinds: CallKinds | None = None) -> Outcome:
        """Run the test once, and again without faults if the checks need a control run.

        With `kinds`, the outcome has the kinds of the calls.
        """
        outcome = self._in_new_world(plan, _Trial.run, echo=echo, kinds=kinds)
        if not (verdict := outcome.verdict).needs_control:
            return outcome
        run_control = partial(_Trial.run_control, duration_ns=verdict.control_ns)
        control = self._in_new_world(replace(plan, steps=frozenset()), run_control)
        verdict = self.judge(outcome.recording, control, needs_fault=outcome.faults_asked)
        if outcome.error is None or isinstance(outcome.error, CheckFailed):
            outcome = replace(
                outcome, error=CheckFailed(verdict.reason) if verdict.errors else None
            )
        return replace(outcome, verdict=verdict)

    def judge(
        self, recording: Recording, control: Recording | None = None, *, needs_fault: bool
    ) -> Verdict:
        return judge(
            recording,
            strict=self.strict,
            allowed=self.allowed,
            denied=self.denied,
            patience_s=self.patience_s,
            control=control,
            needs_fault=needs_fault,
        )

    def _in_new_world[T](
        self,
        plan: Plan,
        run: Callable[[_Trial], T],
        *,
        echo: bool = False,
        kinds: CallKinds | None = None,
    ) -> T:
        seed = plan.seed + (plan.variant << 64)
        with self._variables(), self.sandbox.seeded(seed), output.recorded(self.caplog, echo=echo):
            world = self.watchdog.world = World(seed)
            try:
                return run(_Trial(self, world, plan, kinds))
            finally:
                with _warnings_suppressed():
                    world.close()
                    self.watchdog.world = None
                    del world
                    gc.collect()

    @contextlib.contextmanager
    def _variables(self) -> Iterator[None]:
        env = {"ETCDCTL_ENDPOINTS": ",".join(ENDPOINTS)}
        if self.users:
            env["ETCDCTL_USER"] = f"{ROOT}:{self.users[ROOT].password}"
        with mock.patch.dict(os.environ, child_environment(env, under_test=True), clear=True):
            yield


class _Trial:
    def __init__(self, test: Test, world: World, plan: Plan, kinds: CallKinds | None) -> None:
        world.start()
        self._test = test
        self._world = world
        self._plan = plan
        self._cluster = SimulatedCluster(world, test.users, test.keys)
        self._shots: list[Fault] = []
        self._aimer = None
        if kinds or any(step.call for step in plan.steps or ()):
            self._aimer = Aimer(
                kinds or CallKinds(),
                world.recorder.now,
                self._on_shot,
                steps=plan.steps or (),
                examiner="test",
            )
            world.proxy.consult(self._aimer)
        self._chaos = Chaos(world, self._cluster, plan.seed, plan.steps, self._aimer)
        self._passed = False
        self._max_fault_free_s = after_healing.longest_wait_s(test.patience_s)
        self._returned: list[Exit] = []
        """The test's exit as the checks see it. Its process stays for the fault-free period."""
        self._healed_at: int | None = None
        self._judged: tuple[Recording, Verdict] | None = None

    def _on_shot(self, shot: Shot) -> None:
        self._chaos.begun.append(shot.step)
        self._shots.append(shot.fault)

    def run(self) -> Outcome:
        world = self._world
        loop = self._world.loop
        test = world.processes["test"] = Process(world, "test", self._main, is_test=True)
        test.start()
        began = loop.now

        def end() -> float:
            fault_free_s = self._max_fault_free_s + START_S if self._passed else 0
            return began + self._test.timeout_s + self._chaos.seconds + fault_free_s

        try:
            while not loop.run_until(min(loop.now + COLLECT_S, end()), lambda: test.finished):
                gc.collect()
                if loop.now >= end():
                    what = f"the test still runs after {loop.now - began:.0f} virtual seconds"
                    advice = "if it needs more, raise timeout_s"
                    world.fail(SimulationError(f"{what}; {advice}\n{stacks(world)}"), test)
                    break
        except BaseException as raised:
            if raised is not loop.failure:
                raise
        # After a non-strict test has passed, ignore errors: processes run only for the checks.
        error = None if self._passed and not self._test.strict else loop.failure
        if error is not None:
            (world.culprit or test).blame(error)
        if loop.failure is not None or self._judged is None:
            self._judge()
        assert self._judged is not None
        recording, verdict = self._judged
        if error is None and verdict.errors:
            error = CheckFailed(verdict.reason)
        elif error is None and loop.failure is not None and verdict.awaits_recovery:
            why = f"after the test, {loop.failure!r} ended the run before the checks could finish"
            verdict = replace(verdict, validity=Validity.UNKNOWN, reason=why, doubt=None)
        digest = loop.trace_hash()[:DIGEST_CHARACTERS]
        chaos = self._chaos
        invariants = world.invariants
        ended = (self._plan, error, digest, chaos.begun, chaos.unfelt())
        judged = (recording, verdict, invariants.reached, invariants.broken)
        return Outcome(*ended, *judged, self._cluster.faults_asked, chaos.aimable, self._aimer)

    def run_control(self, duration_ns: int) -> Recording | None:
        """Run the test without faults for a fixed time. Return None if a process fails."""
        world = self._world
        loop = self._world.loop
        test = world.processes["test"] = Process(world, "test", self._control_main, is_test=True)
        test.start()
        try:
            loop.run_until(loop.now + duration_ns / NS_PER_S, lambda: test.finished)
        except BaseException as raised:
            if raised is not loop.failure:
                raise
        return None if loop.failure else self._recording()

    async def _control_main(self) -> None:
        world = self._world
        test = self._test
        self._cluster.prepare()
        try:
            await test.body(WithoutFaults(world, self._cluster, self._chaos, test.users))
        except asyncio.CancelledError, GeneratorExit, KeyboardInterrupt:
            raise
        except BaseException:  # the test may fail without faults; pytest.fail is no Exception
            pass
        world.invariants.stop()
        self._returned.append(Exit(world.now_ns, "returned"))
        await asyncio.Event().wait()

    async def _main(self) -> None:
        __tracebackhide__ = True
        world = self._world
        cluster = self._cluster
        test = self._test
        cluster.prepare()
        await test.body(Simulation(world, cluster, self._chaos, test.users))
        for process in world.processes.values():
            if process.running and (error := process.loop.unretrieved_error()) is not None:
                return process.fail(error)
        world.invariants.evaluate()
        world.invariants.stop()
        self._passed = world.loop.failure is None
        self._returned.append(Exit(world.now_ns, "returned"))
        return await self._run_fault_free()

    async def _run_fault_free(self) -> None:
        """Let the processes run on without faults, so that the last incidents can be judged."""
        world = self._world
        cluster = self._cluster
        strict = self._test.strict
        if cluster.faults and not strict:
            return
        if cluster.faults:
            cluster.heal()
        healed_at = self._healed_at = max([self._chaos.healed, *(f.end for f in cluster.records())])
        bounds = (FAULT_FREE_S if strict else 0, self._max_fault_free_s)
        for wait_s in after_healing.waits(
            lambda: (world.now_ns - healed_at) / NS_PER_S, self._judge, *bounds
        ):
            await asyncio.sleep(wait_s)

    def _recorded(self, process: Process) -> RecordedProcess:
        exits = list(process.exits)
        if process.is_test:
            exits = [*self._returned, *(end for end in exits if end.failed)]
        return RecordedProcess(process.name, output=list(process.output), exits=exits)

    def _recording(self) -> Recording:
        world = self._world
        recording = world.recorder.recording(
            world.recorder.calls(),
            map(self._recorded, world.processes.values()),
            sorted([*self._cluster.records(), *self._shots], key=lambda fault: fault.start),
            lambda name: SIMULATED[name].reach,
            world.members.samples,
            self._healed_at,
        )
        return replace(recording, has_refusals=True, scripted=not self._chaos.seconds)

    def _judge(self) -> Verdict:
        recording = self._recording()
        verdict = self._test.judge(recording, needs_fault=self._cluster.faults_asked)
        self._judged = recording, verdict
        # A control run may clear these errors, so they must not end the wait for other incidents.
        return replace(verdict, errors=()) if verdict.needs_control else verdict


@contextlib.contextmanager
def _warnings_suppressed() -> Iterator[None]:
    """Hide warnings about unfinished work, which a killed process would never print."""
    with warnings.catch_warnings(), mock.patch.object(sys, "unraisablehook", _ignore):
        warnings.simplefilter("ignore")
        yield


def _ignore(_: object) -> None:
    pass
