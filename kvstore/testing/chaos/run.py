"""A run in progress: it starts and stops the processes, records them, and notices a failure."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final, Never

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.kubernetes.control_plane import ControlPlane
from kvstore.cluster.kubernetes.programs import APISERVER
from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.recorder import Recorder
from kvstore.cluster.recording.records import NS_PER_S, Sample
from kvstore.cluster.recording.run import Change, Exit, Process, Recording, Role
from kvstore.nemesis import interrupts
from kvstore.nemesis.driver import Nemesis
from kvstore.nemesis.progress import Progress
from kvstore.nemesis.real_scene import Anomaly
from kvstore.nemesis.run_log import RunLog
from kvstore.nemesis.sampling import sample_forever
from kvstore.testing.chaos import habits, ports, schedule, set_up, store_events
from kvstore.testing.chaos.aiming import Aiming
from kvstore.testing.chaos.copies import MAX_NOT_FOUND, Copy
from kvstore.testing.chaos.incidents import Incidents
from kvstore.testing.chaos.injector import Injector
from kvstore.testing.chaos.kubernetes import Deployment
from kvstore.testing.chaos.outcome import Outcome, Untested
from kvstore.testing.chaos.plan import LOAD, Plan
from kvstore.testing.chaos.processes import Processes
from kvstore.testing.chaos.readiness import Readiness
from kvstore.testing.chaos.restarts import Restarts
from kvstore.testing.chaos.target import Target
from kvstore.testing.checks import giving_up
from kvstore.text.words import printable

RESTART_S: Final = 0.3
"""Time until a copy starts again after a fault."""
STOPPED: Final = "was stopped"
_POLL_S: Final = 0.02


class Run:
    """The state that the phases of one trial share.

    Attributes:
        running: the number of copies that have not exited for good.
        on_change: gets the store's events.
    """

    def __init__(
        self,
        plan: Plan,
        cluster: Cluster,
        progress: Progress,
        plane: ControlPlane | None,
    ) -> None:
        assert cluster.calls is not None
        self.plan = plan
        self.cluster = cluster
        self.progress = progress
        self.plane = plane
        self._proxy = cluster.calls
        self._history = RunLog[Never]()
        self.outcome = Outcome(plan.catalogue)
        self.now = self._history.now
        self._recorder = Recorder(self.now)
        self.activity = Activity()
        self.nemesis = Nemesis(cluster, self._history, progress)
        self.over = self.nemesis.stop
        """Set at the first failure, and when all copies have exited."""
        self.incidents = Incidents(plan, self.recording, self.over)
        self.looping = plan.loop
        self.deployment: Deployment | None = None
        if plane:
            self.deployment = Deployment(plan, plane, self.nemesis, self._recorder, self.activity)
        self.processes = Processes(plan, cluster, plane, self.outcome, self.now)
        self.copies = self.processes.copies
        self.load = self.processes.shell(LOAD, plan.load) if plan.load else None
        probes = {
            copy: self.processes.shell(plan.numbered("ready", n), plan.ready, number=n)
            for n, copy in enumerate(self.copies if plan.ready else (), 1)
        }
        self.readiness = Readiness(
            self.calls_of, probes, plan.timeout_s, self.over, is_service=plan.is_service
        )
        self.restarts = Restarts(
            plan,
            self.deployment,
            self.nemesis,
            self.activity,
            self.outcome,
            progress,
            self.fail,
        )
        self.aiming = Aiming(plan, self.outcome, self.now, progress)
        self.on_change: Callable[[Change], None] = lambda _: None
        self.running = len(self.copies)
        self._ready_at = 0
        self.passed_at = math.inf
        """When the program passed. It then runs on only for the checks, so exits are ignored."""

    def calls_of(self, name: str, since: int) -> Sequence[Call]:
        return self._proxy.recorded(lambda recorder: recorder.calls_of(name, since))

    async def _set_up(self) -> None:
        """Run --setup, and start recording. Raises Untested."""
        try:
            if self.plan.setup:
                self.progress.phase("setting up", self.plan.timeout_s)
                if failure := await set_up.run(self.plan, self.processes):
                    self.fail(*failure)
                    raise Untested
        finally:
            self._follow()

    def _follow(self) -> None:
        """Record all calls from now on, and aim no fault at the load or the probes."""
        plan = self.plan
        proxy = self._proxy
        roles = self.processes.roles
        # On Kubernetes, discard etcd activity: it is kube-apiserver's and not the program's.
        proxy.follow(self._recorder, Activity() if self.plane else self.activity)
        if self.outcome.aimer:
            proxy.consult(self.outcome.aimer)
        for name in (name for name, role in roles.items() if role is Role.LOAD):
            proxy.spare(name)
        # With a fixed address or a config file, callers may share a port, so identify them by pid.
        if (plan.ports or plan.setup) and (len(roles) > 1 or plan.check):
            proxy.identify = self.processes.owner

    async def through(self, phases: Callable[[], Awaitable[None]]) -> Outcome:
        """Run the program while `phases` lasts. Processes start at its first await."""
        outcome = self.outcome
        tasks = list[asyncio.Task[None]]()

        async def work() -> None:
            await self._set_up()
            jobs = [self._run_copy(copy) for copy in self.copies]
            jobs += [self._run_load(self.load)] if self.load else []
            jobs.append(sample_forever(self.cluster, self._history))
            jobs.append(store_events.follow(self.cluster, self.now, self._on_change))
            tasks.extend(map(asyncio.create_task, jobs))
            await phases()

        try:
            await interrupts.cancelling(work())
        except interrupts.Interrupted:
            outcome.interrupted = True
            self.progress.fault("")
            self.over.set()  # it ends the waits of a fault's thread
        except Untested as why:
            outcome.untested = outcome.untested or str(why)
        finally:
            self.progress.phase("stopping the program")
            running = [copy for copy in outcome.processes if copy.running]
            for task in tasks:
                task.cancel()
            results = await asyncio.gather(*tasks, return_exceptions=True)
            for copy in running:
                if copy is not outcome.culprit or outcome.untested:
                    copy.exits.append(Exit(self.now(), STOPPED))
            recording = self.incidents.failed or self.recording()
            await asyncio.gather(*(copy.stop() for copy in outcome.processes))
        for result in results:
            # The signal may have reached the processes' supervisors too.
            if isinstance(result, Exception) and not outcome.interrupted:
                raise result
        last_words = {copy.name: list(copy.output) for copy in outcome.processes}
        processes = [replace(p, output=last_words.get(p.name, ())) for p in recording.processes]
        outcome.recording = replace(recording, processes=processes)
        outcome.left_out = self.nemesis.left_out
        outcome.errors = self.nemesis.errors
        outcome.lasting = schedule.lasting(self.plan.faults, self.activity)
        if outages := self.nemesis.outages:  # the program may have failed before `heal` said so
            outcome.untested = outcome.untested or _not_recovered(outages[0])
        findings = [
            *self.nemesis.ended,
            *(each for scene in self.nemesis.scenes for each in scene.anomalies),
        ]
        outcome.notes += [f"In the cluster, {f.kind}: {f.text}" for f in findings]
        return outcome

    def _on_change(self, change: Change) -> None:
        self._proxy.changed(change)
        self.on_change(change)

    def has_failed(self) -> bool:
        outcome = self.outcome
        return outcome.culprit is not None or outcome.gave_up or self.incidents.failed is not None

    def has_written(self) -> bool:
        return self.activity.idle_s() < math.inf

    def recording(self) -> Recording:
        """Return the run so far, without the processes' output."""
        outcome = self.outcome
        processes = list(self.processes.recorded(self.passed_at))
        processes += [Process(APISERVER, role=Role.SERVER)] if self.plane else []
        # Read the calls and their count atomically, so that the verdict and the report agree.
        calls, outcome.call_count = self._proxy.recorded(lambda r: (r.calls(), self._call_count()))
        return self._recorder.recording(
            calls,
            processes,
            sorted((fault for _, fault in outcome.steps), key=lambda fault: fault.start),
            lambda name: self.plan.catalogue[name].reach,
            [record for record in self._history.records if isinstance(record, Sample)],
            self.restarts.healing,
        )

    def _call_count(self) -> int:
        counts = self._recorder.counts.copy()
        roles = self.processes.roles.items()
        others = {APISERVER, *(name for name, role in roles if role is not Role.PROGRAM)}
        return sum(number for caller, number in counts.items() if caller not in others)

    def require_load(self) -> None:
        """Fail if --load reports "command not found", as a shell loop with a typo never exits."""
        if self.load and LOAD not in self._recorder.counts and (missing := self.load.not_found()):
            self.fail(self.load, f"the load cannot find the command {printable(missing[-1], 80)}")

    async def _run_load(self, load: Copy) -> None:
        try:
            code = await load.run()
        except Exception:
            self.fail(load)
            raise
        if code:
            advice = "faults on members hit it too, so it must go on after a failed request"
            advice = f"; {advice}" if self.nemesis.injected else ""
            self.fail(load, f"the load {load.exits[-1].text}{advice}")

    async def _run_copy(self, copy: Copy) -> None:
        deployment = self.deployment
        if self.plan.ready or not deployment:
            self.readiness.expect(copy)
        try:
            if deployment:
                await deployment.before_start(copy)
            while True:
                code = await copy.run()
                if interrupts.received():  # the signal may have reached the program too
                    copy.exits[-1] = replace(copy.exits[-1], failed=False)
                    return
                (self.plane.request_faults.proxy if self.plane else self._proxy).forget(copy.name)
                is_restarted = self.restarts.follows(copy, code)
                if not is_restarted and self._gives_up(copy, code):
                    if self.outcome.gave_up:
                        return
                    is_restarted = True
                if is_restarted:
                    # Faults may hit a restarting copy, unless --ready or --supervised delays them.
                    if self.plan.ready or (self.plan.supervised and not deployment):
                        self.readiness.expect(copy)
                    if deployment:
                        await deployment.before_start(copy)
                    await asyncio.sleep(RESTART_S)
                elif code or not self.looping:
                    break
        except Exception:
            self.fail(copy)
            raise
        if code:
            self.fail(copy)
        self.running -= 1
        if not self.running:
            self.over.set()

    def _gives_up(self, copy: Copy, code: int) -> bool:
        """Excuse a copy that has ended cleanly because a fault hit its start.

        Its first start ends the run, since it may not expect what its first write has left behind.
        """
        plan = self.plan
        if code <= 0 or plan.kubernetes or self.has_failed():
            return False
        calls = self.calls_of(copy.name, copy.exits[-2].time if copy.exits[1:] else 0)
        is_starting = plan.is_service and not self._ready_at
        if not (giving_up.gives_up(calls) or (is_starting and giving_up.is_hit(calls))):
            return False
        self.restarts.excuse(copy, ", and so gave up at its start", noted=False)
        is_aimed = any(step.call for step, _ in self.outcome.hits)
        if is_aimed and not (plan.loop or copy.exits[1:]):
            self.outcome.gave_up = True
            self.over.set()
        return True

    def fail(self, copy: Copy, why_untested: str = "") -> None:
        if not self.has_failed() and self.now() < self.passed_at:
            self.outcome.culprit = copy
            self.outcome.untested = why_untested
        self.over.set()

    async def wait(self, seconds: float, *others: Awaitable[object]) -> None:
        """Wait for `seconds`, or until the run ends or one of `others` completes."""
        tasks = [asyncio.ensure_future(each) for each in (self.over.wait(), *others)]
        try:
            await asyncio.wait(tasks, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()

    async def inject(self, plan: Plan) -> Injector:
        parts = (self.cluster, self.plane, self.nemesis, self.activity, self._targets)
        injector = Injector(plan, *parts, self.outcome)
        end = time.monotonic() + plan.seconds
        await injector.run(end, self.progress, partial(self._ready, injector))
        await self.aiming.finish(end, self.over)
        return injector

    async def heal(self) -> int:
        """End all faults, and return the time at which all members served. Raises Untested."""
        self.progress.phase("healing")
        if outages := await self.nemesis.recover():
            raise Untested(_not_recovered(outages[0]))
        self.restarts.healing = self.now()
        return self.restarts.healing

    async def _ready(self, injector: Injector) -> float:
        """Wait until the next fault may come. Return the time by which the wait extends the run."""
        self.require_load()
        began = time.monotonic()
        if not await self.incidents.await_recovery(self.progress, before_fault=True):
            self.outcome.notes.append(
                f"At {self.now() / NS_PER_S:.1f} s the faults went on although an incident was"
                " open, so they may have repaired it. To wait longer, raise --patience."
            )
        if self.readiness.is_awaited:
            self.progress.fault("waiting until the program is ready again")
            await self.readiness.wait()
            self.progress.fault("")
        if (verdict := self.incidents.last) and not self.plane:
            last_met = partial(habits.last_met, loops=self.plan.loop)
            injector.learn(await asyncio.to_thread(last_met, verdict.run, self._ready_at))
        waited_s = time.monotonic() - began
        if self.deployment:
            await self.deployment.at_work()
        return waited_s

    async def is_ready(self) -> bool:
        if self.plan.ready:
            self.progress.phase("waiting until the program is ready", self.plan.timeout_s)
        if probe := await self.readiness.wait():
            why = f"--ready did not succeed within {self.plan.timeout_s:g} s"
            self.fail(probe, f"{why}; if the program needs longer, raise --timeout")
        self._ready_at = self._ready_at or self.now()
        return probe is None

    def _targets(self) -> list[Target]:
        return [Target(copy, self._proxy) for copy in self.copies if copy.running]

    async def first_call(self) -> bool:
        async def called_or_lost() -> None:
            while not self._call_count() and len(self.copies[0].not_found()) < MAX_NOT_FOUND:
                await asyncio.sleep(_POLL_S)

        timeout_s = self.plan.timeout_s
        self.progress.phase("waiting for the program's first call", timeout_s)
        await self.wait(timeout_s, called_or_lost())
        if self._call_count():
            return True
        how = f"made no call within {timeout_s:g} s" if self.running else "exited without a call"
        advice = "it must use KUBECONFIG"
        if not self.plane:
            advice = ports.advice(self.plan.ports, self.plan.size)
        if missing := self.copies[0].not_found():
            how = "made no call"
            advice = f"it cannot find the command {printable(missing[-1], 80)}"
        self.fail(self.copies[0], f"the program {how} to the cluster; {advice}")
        return False


def _not_recovered(finding: Anomaly) -> str:
    why = finding.text.partition("\n")[0]
    return f"the cluster did not recover ({why})"
