"""The faults that a seed draws for `Simulation.chaos`.

They overlap. Each step has its own chance, so it stays the same when shrinking leaves others out.
A step takes only kinds that the program can feel, and half of the lengths outlast its leases.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from difflib import get_close_matches
from functools import partial
from random import Random
from typing import Final, cast

import grpc

from kvstore.testing.calls import aims
from kvstore.testing.calls.activity import Write
from kvstore.testing.cluster import Cluster
from kvstore.testing.faults import calls, links, store
from kvstore.testing.faults.injection import FaultMissed, Injection
from kvstore.testing.processes import NotInTime
from kvstore.testing.simulation.event_loop import running
from kvstore.testing.simulation.faults import SimulatedCluster
from kvstore.testing.simulation.process import Process
from kvstore.testing.simulation.world import World
from kvstore.testing.world.aio import succeed

GAP_S: Final = 2.0
"""Mean time between the beginnings of two faults."""
LENGTH_S: Final = (0.2, 4.0)
RATE: Final = 0.5
POLL_S: Final = 0.1
PLACES: Final = 3
"""An aimed fault stops one of so many next writes. Shrinking varies which, with the delays."""


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of fault. `needs` is a question for `Activity.can_feel`."""

    weight: float
    needs: str
    meaning: str


KINDS: Final = {
    "pause-holder": Kind(4, "a leased key", aims.PAUSE_HOLDER),
    "kill-copy": Kind(3, "", aims.KILL_COPY),
    "pause-copy": Kind(1, "", "Freeze a process, as a long garbage collection would."),
    "cut-copy": Kind(1, "", "Cut a process off from all members."),
    "lose-answer": Kind(3, "a write", "Apply writes, but answer them with an error."),
    "fail": Kind(1, "", "Answer calls with one of etcd's temporary errors."),
    "delay": Kind(1, "", "Delay answers."),
    "silence-watch": Kind(1, "a watch", "Hold back the events of all open watches."),
    "compact-watch": Kind(2, "a watch", "Let watches fall behind, then compact what they missed."),
    "expire-lease": Kind(1, "a lease", "Expire all leases."),
    "expire-tokens": Kind(1, "a login", "Expire all tokens."),
    "nospace": Kind(0.5, "a write", "Raise the NOSPACE alarm."),
    "kill": Kind(1, "", "Kill a member, and start it again."),
    "restart": Kind(0.5, "", "Restart a member."),
    "pause": Kind(1, "", "Freeze a member."),
    "partition": Kind(1, "", "Cut a member off from the others."),
    "cut": Kind(0.5, "", "Cut one direction between two members."),
    "slow": Kind(0.5, "", "Delay the links of a member."),
}


class Chaos:
    """The steps of one run, which are numbered from 1 across all calls of `run`.

    Attributes:
        struck: the numbers of the steps that have begun.
        named: the kinds that the test has asked for by name.
        seconds: the time that the calls of `run` have asked for.
    """

    def __init__(
        self, world: World, cluster: SimulatedCluster, seed: int, only: frozenset[int] | None
    ) -> None:
        self.struck: list[int] = []
        self.named: set[str] = set()
        self.seconds = 0.0
        self._world, self._cluster, self._seed, self._only = world, cluster, seed, only
        self._gaps, self._steps = Random(f"{seed}/gaps"), 0

    async def run(self, seconds: float, faults: Iterable[str], without: Iterable[str]) -> None:
        """See `Simulation.chaos`."""
        named, left_out = _known(faults), _known(without)
        names = [name for name in named or KINDS if name not in left_out]
        self.named.update(names if named else ())
        if not names:
            raise ValueError("chaos: every kind of fault is left out")
        self.seconds += seconds
        test, ends = running(), []
        at = self._gaps.uniform(0.0, min(GAP_S, seconds))
        while at < seconds:
            self._steps += 1
            if self._only is None or self._steps in self._only:
                ends.append(test.create_future())
                done = partial(test.deliver, partial(succeed, ends[-1], None))
                # A loop of its own, so that a step that waits does not hold up the others.
                loop = self._world.new_loop("chaos", may_block=True, pid=self._steps)
                loop.call_later(at, self._strike, self._steps, names, done)
            at += self._gaps.expovariate(1 / GAP_S)
        await asyncio.sleep(seconds)
        await asyncio.gather(*ends)
        self._cluster.wait_ready()

    def unfelt(self) -> frozenset[str]:
        """Return the named kinds for which the program has shown nothing to hit."""
        activity = self._world.activity
        return frozenset(name for name in self.named if not activity.can_feel(KINDS[name].needs))

    def _strike(self, number: int, names: list[str], done: Callable[[], None]) -> None:
        random, activity = Random(f"{self._seed}/step {number}"), self._world.activity
        drawn = sorted(names, key=lambda name: random.expovariate(KINDS[name].weight))
        step = _Step(self._world, self._cluster, random)

        async def strike() -> None:
            for name in drawn:
                if activity.can_feel(KINDS[name].needs):
                    with contextlib.suppress(FaultMissed):
                        return await step.inject(name)
            return None

        def end(task: asyncio.Task[None]) -> None:
            if not isinstance(task.exception(), NotInTime | grpc.RpcError):
                task.result()
            done()

        self.struck.append(number)
        running().create_task(strike()).add_done_callback(end)


def _known(names: Iterable[str]) -> list[str]:
    listed = names.replace(",", " ").split() if isinstance(names, str) else list(names)
    listed = [name.replace("_", "-") for name in listed]
    for name in listed:
        if name not in KINDS:
            hint = " or ".join(get_close_matches(name, KINDS)) or ", ".join(KINDS)
            raise ValueError(f"chaos: there is no fault {name!r}; try {hint}")
    return listed


class _Step:
    """One fault from its beginning to its end. Raises FaultMissed if there is nothing to hit."""

    def __init__(self, world: World, cluster: SimulatedCluster, random: Random) -> None:
        self._world, self._cluster, self._random = world, cluster, random
        short_s, extra_s = random.uniform(*LENGTH_S), random.uniform(0.5, 2.0)
        outlasts = random.random() < 0.5 and world.activity.ttl_s
        self._seconds = aims.lease_s(world.activity.ttl_s) + extra_s if outlasts else short_s
        self._short_s = short_s

    async def inject(self, name: str) -> None:
        if name == "pause-holder":
            return await self._pause_holder()
        if name in ("lose-answer", "fail"):  # a retry gets through, so no lease ends by them
            self._seconds = self._short_s
        injection = await self._kill_copy() if name == "kill-copy" else self._begin(name)
        await asyncio.sleep(self._seconds if injection.active else 0)
        if name == "compact-watch":
            with contextlib.suppress(FaultMissed, grpc.RpcError):
                calls.compact_watch(cast(Cluster, self._cluster))
        while injection.active:  # disarming an alarm needs a majority
            with contextlib.suppress(NotInTime):
                injection.heal()
        return injection.heal()

    def _begin(self, name: str) -> Injection:
        random, own, cluster = self._random, self._cluster, cast(Cluster, self._cluster)
        seed, member = random.getrandbits(16), self._member()
        match name:
            case "pause-copy":
                return own.pause(self._process().name)
            case "cut-copy":
                return own.disconnect(self._process().name)
            case "lose-answer":
                error = random.choice(["timeout", "timeout", "reset"])
                return calls.lose_answer(cluster, error=error, rate=RATE, seed=seed)
            case "fail":
                error = random.choice(
                    ["no-leader", "leader-changed", "timeout", "too-many-requests"]
                )
                return calls.fail(cluster, error, rate=RATE, seed=seed)
            case "delay":
                return calls.delay(cluster, random.randint(5, 20) / 10, rate=RATE, seed=seed)
            case "silence-watch" | "compact-watch":
                return calls.silence_watch(cluster)
            case "expire-tokens":
                return calls.expire_tokens(cluster)
            case "kill" | "restart" | "pause":
                if not own.members[member].active:
                    raise FaultMissed
                injection: Injection = getattr(own, name)(member)
                return injection
            case "partition":
                return links.partition(cluster, [member])
            case "cut":
                other = random.choice([number for number in own.numbers if number != member])
                return links.cut(cluster, *random.sample([member, other], 2))
            case "slow":
                return links.slow(cluster, member, 0.1, 0.1)
        if self._world.members.leader() is None:
            raise FaultMissed
        return store.expire_lease(cluster) if name == "expire-lease" else store.nospace(cluster)

    def _member(self) -> int:
        """Choose the leader, or the member that the program uses."""
        names = [member.name for member in self._cluster.members]
        used, leader = self._world.activity.member or names[0], self._world.members.leader()
        return names.index(used) if self._random.random() < 0.5 or leader is None else leader

    def _processes(self) -> dict[str, Process]:
        return {n: p for n, p in self._world.processes.items() if p.running and not p.is_test}

    def _process(self) -> Process:
        draw, processes = self._random.random(), list(self._processes().values())
        if not processes:
            raise FaultMissed
        return processes[int(draw * len(processes))]

    async def _until(self, done: Callable[[], object], seconds: float) -> None:
        end = time.monotonic() + seconds
        while not done() and time.monotonic() < end:
            await asyncio.sleep(POLL_S)

    async def _kill_copy(self) -> Injection:
        killed: list[Injection] = []

        def kill(write: Write) -> bool:
            if write.caller in self._processes():
                killed.append(self._cluster.kill(write.caller))
            return bool(killed)

        self._seconds = self._random.uniform(0.1, 1.0)
        if self._world.activity.chains and self._random.random() < 0.8:
            point = aims.between_writes(kill, skip=running().chance.randrange(PLACES))
            remove = self._world.proxy.stop_at(point, forward=False)
            await self._until(lambda: killed, aims.AIM_S)
            remove()
        if not killed:
            return self._cluster.kill(self._process().name)
        killed[0].detail = aims.BETWEEN_WRITES
        return killed[0]

    async def _pause_holder(self) -> None:
        activity, paused = self._world.activity, list[Injection]()

        def pause(write: Write) -> bool:
            if (process := self._processes().get(write.caller)) and write.claim:
                paused.append(
                    self._cluster.on_processes("pause-holder", [process], process.pause())
                )
                paused[0].detail = aims.holding(write.claim)
            return bool(paused)

        if len(self._processes()) < 2:
            raise FaultMissed
        point = aims.before_a_write(pause, skip=running().chance.randrange(PLACES))
        release = self._world.proxy.stop_at(point, forward=True)
        await self._until(lambda: paused, aims.AIM_S)
        if point.hit is None or (claim := point.hit.claim) is None:
            release()
            raise FaultMissed
        await self._until(lambda: claim.ended, claim.ttl_s + aims.EXPIRY_S)
        await self._until(lambda: activity.taken_over(claim), aims.TAKEOVER_S)
        await asyncio.sleep(aims.SETTLE_S)
        release()
        await asyncio.sleep(aims.SETTLE_S)
        paused[0].heal()
