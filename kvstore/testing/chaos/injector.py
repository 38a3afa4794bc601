"""Injects the steps of one trial, if they can affect the program and time allows."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.kubernetes.control_plane import ControlPlane
from kvstore.cluster.proxies.rpcs.activity import Activity, Need
from kvstore.cluster.recording import records
from kvstore.nemesis.driver import Nemesis
from kvstore.nemesis.kind import Kind
from kvstore.nemesis.progress import Progress
from kvstore.nemesis.real_scene import RealScene
from kvstore.nemesis.scene import Copy
from kvstore.nemesis.script_run import ScriptRun
from kvstore.nemesis.settling import Settling
from kvstore.testing.chaos import habits, schedule
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.schedule import Timed

CLOSING_SHARE: Final = 0.25
"""The largest fraction of a controller's run reserved for `schedule.closing`."""
_POLL_S: Final = 0.1


class Injector:
    """Injects faults until the nemesis stops, recording injected and skipped ones in `outcome`."""

    def __init__(
        self,
        plan: Plan,
        cluster: Cluster,
        plane: ControlPlane | None,
        nemesis: Nemesis,
        activity: Activity,
        copies: Callable[[], Sequence[Copy]],
        outcome: Outcome,
    ) -> None:
        self._plan = plan
        self._cluster = cluster
        self._plane = plane
        self._nemesis = nemesis
        self._activity = activity
        self._copies = copies
        self._outcome = outcome
        self._end = 0.0
        self._met: Mapping[Need, int] | None = None
        """Need -> when a routine call last met it. None except in a strict run on etcd."""
        self._missed: dict[Need, int] = {}
        """Need -> when a fault with that need last ended without hitting anything."""
        self._settling = Settling(plane.request_faults.proxy, activity) if plane else None
        self._closing_due: float | None = None
        """When the regular faults ended and the closing faults became due (monotonic time)."""

    def learn(self, met: Mapping[Need, int]) -> None:
        self._met = met

    async def run(
        self, end: float, progress: Progress, ready: Callable[[], Awaitable[float]]
    ) -> None:
        """Inject the plan's explicit steps, or else faults until the monotonic time `end`.

        `ready` waits until the next fault may start, and returns the seconds to add to `end`.
        """
        plan = self._plan
        over = self._nemesis.stop
        catalogue = self._plan.catalogue
        if plan.steps is None or plan.steps:
            progress.phase("injecting faults", None if plan.steps else plan.seconds or None)
        self._end = end
        latest_end = end + plan.seconds
        names = [k.name for k in self._nemesis.available(catalogue[n] for n in plan.faults)]
        endless = schedule.steps(
            plan.seed, names, plan.fault_s, plan.pause_s, catalogue, plan.first
        )
        if plan.steps is None:
            timed: Iterator[Timed] = self._until_the_end(endless, names)
        else:
            chosen = schedule.chosen(endless, plan.steps)
            unchecked = dict.fromkeys(each.name for each in chosen if each.name not in plan.faults)
            self._nemesis.available(catalogue[name] for name in unchecked)
            timed = self._repeat([s for s in chosen if s.name not in self._nemesis.left_out])
        paused = False
        for each in timed:
            if not paused:
                await self._await_need(each.name)
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(over.wait(), each.pause_s)
                extra_s = min(await ready(), latest_end - self._end)
                self._end += extra_s
                progress.extend(extra_s)
            if self._closing_due is not None:
                await self.settle(self._closing_due, progress)
            if over.is_set():
                self._outcome.unspent_s = self._unspent_s(each)
                return
            if not (paused := self._skips(each.name)):
                if self._settling:
                    self._settling.note_watches()
                record = await self._inject(each)
                if self._settling and record.effect and each.name == "pause-holder":
                    self._settling.note_thaw()
                if not record.effect:
                    self._missed[catalogue[each.name].needs] = record.end
                if record.effect or not over.is_set():  # omit a fault cut short by the run's end
                    self._outcome.steps.append((each.step, record))

    async def _await_need(self, name: str) -> None:
        """Let the only fault of a run wait until the program holds something that it can hit."""
        plan = self._plan
        end = time.monotonic() + plan.timeout_s
        kind = plan.catalogue[name]
        may_wait = len(plan.steps or ()) == 1 and kind.needs in schedule.HELD
        while may_wait and kind.lacking(self._activity):
            if self._nemesis.stop.is_set() or time.monotonic() > end:
                return
            await asyncio.sleep(_POLL_S)

    async def _inject(self, each: Timed) -> records.Fault:
        earlier = len(self._nemesis.injected)
        try:
            return await self._nemesis.inject(self._fault(each), self._seconds(each))
        except asyncio.CancelledError:  # the report of an interrupted run needs its last fault
            begun = self._nemesis.injected[earlier:]
            self._outcome.steps += [(each.step, record) for record in begun if record.effect]
            raise

    def _unspent_s(self, following: Timed) -> float:
        """Return the time that `following` and all later faults would have taken."""
        plan = self._plan
        if plan.steps is None:
            return max(0.0, self._end - time.monotonic())
        return sum(s.number >= following.number for s in plan.steps) * (plan.pause_s + plan.fault_s)

    async def settle(self, since: float, progress: Progress) -> None:
        """Wait for any pending relist or election, which would undo the next fault's damage.

        Each closing fault waits, because the one before it can break a connection.
        """
        end = time.monotonic() + self._plan.patience_s
        while self._settling and not self._nemesis.stop.is_set():
            running = [copy.name for copy in self._copies()]
            if not (awaited := self._settling.awaited(running, since)):
                break
            if time.monotonic() < end:
                progress.fault(f"waiting for {awaited}")
                await asyncio.sleep(_POLL_S)
            else:
                self._settling = None
                self._outcome.notes.append(
                    f"The closing faults waited {self._plan.patience_s:g} s in vain for {awaited}."
                    " A later list may have repaired what they broke."
                )
        progress.fault("")

    def _repeat(self, chosen: Sequence[Timed]) -> Iterator[Timed]:
        """Yield the steps of --steps, making the closing faults wait as in the original run."""
        start = schedule.closing_start([each.name for each in chosen], self._plan.catalogue)
        yield from chosen[:start]
        if chosen[start:]:
            self._closing_due = time.monotonic()
            yield from chosen[start:]

    def _until_the_end(self, endless: Iterator[Timed], names: Sequence[str]) -> Iterator[Timed]:
        plan = self._plan
        closing = [] if plan.loop else schedule.closing(names, plan.catalogue)
        named = set(plan.named_faults).intersection(names)
        while names:
            usable = [kind for kind in closing if not kind.lacking(self._activity)]
            kept_s = min(len(usable) * (plan.pause_s + plan.fault_s), CLOSING_SHARE * plan.seconds)
            if time.monotonic() >= self._end - (0 if named else kept_s):
                break
            each = next(endless)
            named.discard(each.name)
            yield each
        for name in plan.owed:
            if name in names and not self._was_injected(name):
                yield next(endless)._replace(name=name)
        self._closing_due = time.monotonic()
        # Close even if named faults remain: one can last a whole Lease duration.
        for kind in closing:
            if not kind.lacking(self._activity):
                yield next(endless)._replace(name=kind.name)

    def _was_injected(self, name: str) -> bool:
        """Return whether a fault has hit or used up its tries. A strict run retries a miss once."""
        timed = (each for each in self._outcome.steps if not each[0].call)
        tries = [fault for step, fault in timed if step.name == name]
        return any(fault.effect for fault in tries) or len(tries) > (self._met is not None)

    def _skips(self, name: str) -> bool:
        """Return whether to skip a default fault, because it cannot affect the program."""
        plan = self._plan
        kind = plan.catalogue[name]
        if name in plan.named_faults or plan.steps:
            return False
        if need := kind.lacking(self._activity) or self._unmet_need(kind):
            self._outcome.unfelt[name] = need
        return bool(need)

    def _unmet_need(self, kind: Kind) -> str:
        """Return a need of a fault that the program met only while starting or recovering."""
        for need in (kind.needs, kind.felt_with, kind.idle_without):
            if self._met is not None and need in habits.JUDGED and not self._has_habit(need):
                return f"{need} after the start"
        return ""

    def _has_habit(self, need: Need) -> bool:
        return self._met is None or self._met.get(need, 0) > self._missed.get(need, 0)

    def _seconds(self, each: Timed) -> float:
        kind = self._plan.catalogue[each.name]
        left_s = self._end - time.monotonic() if self._plan.steps is None else float("inf")
        return kind.seconds(each.usual_s, left_s, self._activity)

    def _fault(self, each: Timed) -> ScriptRun:
        random = Random(f"{self._plan.seed}/{each.number}")
        scene = RealScene(
            self._cluster,
            random,
            random,
            activity=self._activity,
            copies=self._copies,
            may_revoke="expire-lease" in self._plan.faults and not self._plane,
            plane=self._plane,
            usual_s=each.usual_s,
            is_idle=not self._has_habit(Need.CALL),
            stopped=self._nemesis.stop.is_set,
        )
        return ScriptRun(self._plan.catalogue[each.name], scene)
