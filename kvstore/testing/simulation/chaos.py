"""The faults that a seed draws for `Simulation.chaos`.

They overlap. Each step has its own chance, so it stays the same when shrinking leaves others out.
A step takes only kinds that the program can feel.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Final

import grpc

from kvstore.testing.faults.catalogue import KINDS, defaults, known
from kvstore.testing.faults.injection import FaultMissed, Injection
from kvstore.testing.faults.kind import Kind, Mix, Scene, Wait
from kvstore.testing.faults.steps import Step
from kvstore.testing.processes import NotInTime
from kvstore.testing.simulation.event_loop import running
from kvstore.testing.simulation.faults import SimulatedCluster
from kvstore.testing.simulation.process import Process
from kvstore.testing.simulation.world import World
from kvstore.testing.world.aio import succeed

GAP_S: Final = 2.0
"""Mean time between the beginnings of two faults."""
USUAL_S: Final = (0.2, 4.0)
POLL_S: Final = 0.1


class Chaos:
    """The steps of one run, which are numbered from 1 across all calls of `run`.

    Attributes:
        struck: the steps that have begun.
        named: the kinds that the test has asked for by name.
        seconds: the time that the calls of `run` have asked for.
        healed: when the last of them ended.
    """

    def __init__(
        self, world: World, cluster: SimulatedCluster, seed: int, only: Iterable[Step] | None
    ) -> None:
        self.struck: list[Step] = []
        self.named: set[str] = set()
        self.seconds, self.healed = 0.0, 0
        self._world, self._cluster, self._seed = world, cluster, seed
        self._only = None if only is None else dict(only)
        self._gaps, self._steps = Random(f"{seed}/gaps"), 0

    async def run(self, seconds: float, faults: Iterable[str], without: Iterable[str]) -> None:
        """See `Simulation.chaos`."""
        try:
            named, left_out = known(faults), known(without)
        except ValueError as error:
            raise ValueError(f"chaos: {error}") from None
        names = [name for name in named or defaults(Mix.SIMULATION) if name not in left_out]
        self.named.update(names if named else ())
        if not names:
            raise ValueError("chaos: every kind of fault is left out")
        self.seconds += seconds
        test, ends, end = running(), [], time.monotonic() + seconds
        at = self._gaps.uniform(0.0, min(GAP_S, seconds))
        while at < seconds:
            self._steps += 1
            ends.append(test.create_future())
            done = partial(test.deliver, partial(succeed, ends[-1], None))
            # A loop of its own, so that a step that waits does not hold up the others.
            loop = self._world.new_loop("chaos", may_block=True, pid=self._steps)
            loop.call_later(at, self._strike, self._steps, names, end, done)
            at += self._gaps.expovariate(1 / GAP_S)
        await asyncio.sleep(seconds)
        await asyncio.gather(*ends)
        self._cluster.wait_ready()
        self.healed = self._world.now_ns

    def unfelt(self) -> frozenset[str]:
        """Return the named kinds for which the program has shown nothing to hit."""
        return frozenset(name for name in self.named if KINDS[name].lacking(self._world.activity))

    def _kind(self, number: int, names: Sequence[str]) -> Kind | None:
        if self._only is not None and (name := self._only.get(number)) != "":
            return KINDS[name] if name else None
        random = Random(f"{self._seed}/kind {number}")
        drawn = sorted((KINDS[name] for name in names), key=lambda k: random.expovariate(k.weight))
        return next((kind for kind in drawn if not kind.lacking(self._world.activity)), None)

    def _strike(self, number: int, names: list[str], end: float, done: Callable[[], None]) -> None:
        if (kind := self._kind(number, names)) is None:
            return done()
        scene = Scene(
            self._cluster,
            Random(f"{self._seed}/step {number}"),
            running().chance,
            self._world.activity,
            self._copies,
            may_revoke="expire-lease" in names,
        )

        def finish(task: asyncio.Task[None]) -> None:
            task.result()
            done()

        self.struck.append(Step(number, kind.name))
        return running().create_task(_inject(kind, scene, end)).add_done_callback(finish)

    def _copies(self) -> list[Process]:
        return [
            each for each in self._world.processes.values() if each.running and not each.is_test
        ]


async def _inject(kind: Kind, scene: Scene, end: float) -> None:
    usual_s, injection = scene.random.uniform(*USUAL_S), None
    with (
        contextlib.suppress(FaultMissed, NotInTime, grpc.RpcError),
        contextlib.closing(kind.script(scene)) as script,
    ):
        for asked in script:
            if isinstance(asked, Injection):
                injection = asked
                await asyncio.sleep(kind.seconds(usual_s, end - time.monotonic(), scene.activity))
            else:
                await _wait(asked)
    while injection is not None:  # disarming an alarm needs a majority
        with contextlib.suppress(NotInTime):
            return injection.heal()
    return None


async def _wait(wait: Wait) -> None:
    end = time.monotonic() + wait.seconds
    while not wait.until() and (left_s := end - time.monotonic()) > 0:
        await asyncio.sleep(left_s if wait.until is bool else POLL_S)
