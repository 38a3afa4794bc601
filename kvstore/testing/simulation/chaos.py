"""The faults that a seed draws for `Simulation.chaos`.

Faults may overlap. Each step has its own random generator, so shrinking can omit a step without
changing the others. A step draws only kinds that can affect the program. Odd steps start at random
times. If one restarts a process, the following even step targets that process's first writes.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Final, NamedTuple

import grpc

from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.cluster.processes.launch import NotInTime, never
from kvstore.nemesis.aimer import Aimer
from kvstore.nemesis.catalogue import SIMULATED, defaults, known
from kvstore.nemesis.kind import Kind, Mix
from kvstore.nemesis.scene import Exact, Scene, Wait
from kvstore.nemesis.steps import AIMED, Step, timed
from kvstore.system.clock import monotonic
from kvstore.testing.simulation import freezes
from kvstore.testing.simulation.event_loop import running
from kvstore.testing.simulation.faults import SimulatedCluster
from kvstore.testing.simulation.machines.aio import succeed
from kvstore.testing.simulation.world import Process, World

GAP_S: Final = 2.0
"""Mean time between the beginnings of two faults."""
USUAL_S: Final = (0.2, 4.0)
MIN_FAULT_S: Final = 0.5
"""Minimum time for a fault near the end of chaos. Only faults that outlast a lease get more."""
POLL_S: Final = 0.2
IMMEDIATE_START_SHARE: Final = 0.25
"""The fraction of runs whose first fault starts immediately, to hit a program's start-up code."""
ALL_KINDS_SHARE: Final = 0.25
"""Share of the seeds that use all default kinds. Other seeds use a random half (swarm testing)."""
RECOVERY_WEIGHTS: Final = {"lose-answer": 5, "kill-copy": 1, "fail": 1, "": 2}
"""The weights of the faults that can follow a restart. "" means no fault."""


class _Period(NamedTuple):
    """One call of `Chaos.run`. A `disabled` kind is drawn only if no other kind can have effect."""

    names: Sequence[str]
    disabled: Collection[str]
    end: float


class Chaos:
    """The steps of one run, which are numbered from 1 across all calls of `run`.

    Attributes:
        begun: the steps that have begun.
        named: the kinds that the test has asked for by name.
        aimable: the faults in use that can be aimed at calls.
        seconds: the total duration passed to `run`.
        healed: when the last call of `run` ended.
    """

    def __init__(
        self,
        world: World,
        cluster: SimulatedCluster,
        seed: int,
        only: Iterable[Step] | None,
        aimer: Aimer | None,
    ) -> None:
        self.begun: list[Step] = []
        self.named: set[str] = set()
        self.aimable: set[str] = set()
        self.seconds = 0.0
        self._aimer = aimer
        self._periods = 0
        self.healed = 0
        self._world = world
        self._cluster = cluster
        self._seed = seed
        self._only_steps = None if only is None else timed(only)
        self._gaps = Random(f"{seed}/gaps")
        self._steps = 0
        has_all_kinds = Random(f"{seed}/kinds").random() < ALL_KINDS_SHARE
        self._disabled = {
            name
            for name in SIMULATED
            if Random(f"{seed}/{name}").random() < 0.5 and not has_all_kinds
        }

    async def run(self, seconds: float, faults: Iterable[str], without: Iterable[str]) -> None:
        try:
            named = known(faults)
            left_out = known(without)
        except ValueError as error:
            raise ValueError(f"chaos: {error}") from None
        names = [name for name in named or defaults(Mix.SIMULATION) if name not in left_out]
        self.named.update(names if named else ())
        if not names:
            raise ValueError("chaos: every kind of fault is left out")
        self.aimable.update(name for name in names if name in AIMED)
        self.seconds += seconds
        test = running()
        ends = []
        end = monotonic() + seconds
        start_s = self._gaps.uniform(0.0, min(GAP_S, seconds))
        if self._gaps.random() < IMMEDIATE_START_SHARE:
            start_s = 0.0
        period = _Period(names, frozenset() if named else self._disabled, end)
        while start_s < seconds:
            number, self._steps = self._steps + 1, self._steps + 2
            ends.append(test.create_future())
            done = partial(test.deliver, partial(succeed, ends[-1], None))
            # A loop of its own, so that a step that waits does not hold up the others.
            loop = self._world.new_loop("chaos", may_block=True, pid=number)
            loop.call_later(start_s, self._begin, number, period, done)
            start_s += self._gaps.expovariate(1 / GAP_S)
        with self._aiming():
            await asyncio.sleep(seconds)
        await asyncio.gather(*ends)
        self._cluster.wait_ready()
        self.healed = self._world.now_ns

    @contextlib.contextmanager
    def _aiming(self) -> Iterator[None]:
        """Allow aimed faults while any call of `run` lasts."""
        self._count_period(1)
        try:
            yield
        finally:
            self._count_period(-1)

    def _count_period(self, change: int) -> None:
        self._periods += change
        if self._aimer:
            self._aimer.is_armed = self._periods > 0

    def unfelt(self) -> frozenset[str]:
        """Return the requested fault kinds for which the program has had no suitable activity."""
        return frozenset(
            name for name in self.named if SIMULATED[name].lacking(self._world.activity)
        )

    def _begin(self, number: int, period: _Period, done: Callable[[], None]) -> None:
        def finish(task: asyncio.Task[None]) -> None:
            task.result()
            done()

        running().create_task(self._run_step_pair(number, period)).add_done_callback(finish)

    async def _run_step_pair(self, number: int, period: _Period) -> None:
        random = Random(f"{self._seed}/kind {number}")
        activity = self._world.activity
        kinds = (SIMULATED[name] for name in period.names)
        drawn = sorted(
            kinds, key=lambda k: (k.name in period.disabled, random.expovariate(k.weight))
        )
        name = next((kind.name for kind in drawn if not kind.lacking(activity)), "")
        injection = await self._run_step(number, name, period, ())
        if injection is not None and injection.name == "kill-copy":
            [name] = random.choices(list(RECOVERY_WEIGHTS), list(RECOVERY_WEIGHTS.values()))
            await self._run_step(
                number + 1, name if name in period.names else "", period, injection.targets
            )

    async def _run_step(
        self, number: int, drawn: str, period: _Period, restarted: Sequence[str]
    ) -> Injection | None:
        if self._only_steps is not None:
            drawn = self._only_steps.get(number, "")
        if not drawn:
            return None

        def copies() -> list[Process]:
            spawned = (each for each in self._world.processes.values() if not each.is_test)
            alive = (each for each in spawned if each.running and not each.on_stack)
            return [each for each in alive if each.name in restarted or not restarted]

        self.begun.append(Step(number, drawn))
        scene = Scene(
            self._cluster,
            Random(f"{self._seed}/step {number}"),
            running().random_source,
            self._world.activity,
            copies,
            name=drawn,
            may_revoke="expire-lease" in period.names,
            exact=Exact(_set_freeze_trap, recovering=bool(restarted)),
        )
        return await _inject(SIMULATED[drawn], scene, period.end)


def _set_freeze_trap(
    wanted: Callable[[str], bool], on_hit: Callable[[str, str], object], skip: int
) -> Callable[[], None]:
    return freezes.set_trap(freezes.Trap(wanted, on_hit, skip))


async def _inject(kind: Kind, scene: Scene, end: float) -> Injection | None:
    usual_s = scene.random.uniform(*USUAL_S)
    injection = None
    with (
        contextlib.suppress(FaultMissed, NotInTime, grpc.RpcError),
        contextlib.closing(kind.script(scene)) as script,
    ):
        for yielded in script:
            left_s = max(MIN_FAULT_S, end - monotonic())
            if isinstance(yielded, Injection):
                injection = yielded
                await asyncio.sleep(kind.seconds(min(usual_s, left_s), left_s, scene.activity))
            else:
                await _wait(
                    yielded if injection else yielded._replace(seconds=min(yielded.seconds, left_s))
                )
    while injection is not None:  # retry, since disarming an alarm needs a majority
        with contextlib.suppress(NotInTime):
            injection.heal()
            break
    return injection


async def _wait(wait: Wait) -> None:
    end = monotonic() + wait.seconds
    while not wait.until() and (left_s := end - monotonic()) > 0:
        await asyncio.sleep(left_s if wait.until is never else POLL_S)
