"""A cluster whose conditions outlast its processes, and hit kvstore and etcd in the same way.

Links are the proxies of `kvstore.cluster.proxies.links.proxy`, on which a loss stalls the stream
for the time of a retransmission. Clients reach the members directly.
"""

import contextlib
import itertools
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from kvstore.cluster.proxies.links.proxy import Link, Links
from tests.differential.conditions.scenario import (
    CUTS,
    LINK_KINDS,
    Condition,
    Kind,
    Scenario,
    Scope,
)
from tests.differential.conditions.slow_disk import SlowDisk
from tests.differential.conditions.slow_process import SlowProcess
from tests.harness.cluster import Cluster

Count = Callable[[], int]
"""Returns the syncs, bytes or pauses that a condition has affected so far."""


class ImpairedCluster(Cluster):
    """Has proxies and slow disks only if the scenario needs them. Start members with `launch`."""

    def __init__(self, scenario: Scenario, directory: Path, program: Sequence[str]) -> None:
        self.scenario = scenario
        self._disks: defaultdict[int, SlowDisk] = defaultdict(SlowDisk)
        self._counts: dict[Condition, Count] = {}
        self._remedies = contextlib.ExitStack()
        super().__init__(
            scenario.founders,
            directory,
            program=program,
            flags=scenario.flags,
            links=scenario.has(*LINK_KINDS),
        )

    def launch(self, number: int, *more_flags: str) -> None:
        if isinstance(self.links, Links):
            self.links.set_command(number, [*self.command(number), *more_flags])
        if self.scenario.has(Kind.SLOW_SYNCS):
            self._disks[number].run(partial(super().launch, number, *more_flags))
        else:
            super().launch(number, *more_flags)
        if self.links is not None and (process := self.members[number].process):
            self.links.set_pid(number, process.pid)

    def ranked(self, leader: int) -> list[int]:
        """Return the founders in the order in which conditions select them."""
        return sorted(range(self.scenario.founders), key=lambda number: number != leader)

    def begin_conditions(self, leader: int) -> None:
        founders, everyone = self.ranked(leader), range(len(self.members))
        for condition in self.scenario.conditions:
            hit = everyone if condition.scope is Scope.ALL else condition.scope.select(founders)
            if condition.kind is Kind.SLOW_SYNCS:
                count = self._slow_disks(hit, condition.severity)
            elif condition.kind is Kind.SLOW_PROCESS:
                count = self._slow_processes(hit, condition.severity)
            elif condition.kind in CUTS:
                peers = [i for i in founders if i not in hit][: int(condition.severity)]
                ends = (hit, peers) if condition.kind is Kind.CUT_OUTGOING else (peers, hit)
                count = self._impair_links(list(itertools.product(*ends)), condition)
            else:
                pairs = [pair for pair in itertools.permutations(everyone, 2) if {*pair} & {*hit}]
                count = self._impair_links(pairs, condition)
            self._counts[condition] = count

    def effects(self) -> dict[Condition, int]:
        """Return the `Count` of each condition. Two conditions on one link share its bytes."""
        return {condition: count() for condition, count in self._counts.items()}

    def end_conditions(self) -> None:
        self._remedies.close()

    def close(self) -> None:
        self.end_conditions()
        super().close()
        while self._disks:
            self._disks.popitem()[1].close()

    def _slow_disks(self, numbers: Sequence[int], delay_s: float) -> Count:
        disks = [self._disks[number] for number in numbers]
        for disk in disks:
            disk.delay_s = delay_s
            self._remedies.callback(setattr, disk, "delay_s", 0.0)
        return lambda: sum(disk.held for disk in disks)

    def _slow_processes(self, numbers: Sequence[int], pause_s: float) -> Count:
        processes = [SlowProcess(self.members[i], pause_s, self.scenario.seed) for i in numbers]
        for process in processes:
            self._remedies.callback(process.close)
        return lambda: sum(process.pauses for process in processes)

    def _impair_links(self, pairs: Sequence[tuple[int, int]], condition: Condition) -> Count:
        def impair(link: Link) -> None:
            if condition.kind is Kind.SLOW_LINKS:
                link.delay_s = condition.severity
            elif condition.kind is Kind.LOSSY_LINKS:
                link.loss = condition.severity
            else:
                link.cut = True

        links = self.links
        assert links is not None
        links.change(pairs, impair)
        self._remedies.callback(links.heal)
        return lambda: sum(links.held().get(pair, 0) for pair in pairs)
