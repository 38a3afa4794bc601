"""One run with mistakes: bootstrap a cluster, then run some episodes under client load."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from jepsen.sim.mistakes import addresses, alone, episodes, founders, repairs, rollbacks, upkeep
from jepsen.sim.mistakes.network import Hosts
from jepsen.sim.mistakes.site import Site
from jepsen.sim.mistakes.start import simulated_starts
from jepsen.sim.mistakes.truth import GroundTruth
from jepsen.sim.plan import Plan
from jepsen.sim.simulator import Outcome, failure
from kvstore.system.files import memory_directory
from kvstore.testing.world.aio import new_event_loop
from kvstore.testing.world.loop import Loop, Process, Violation

EPISODES: Final[dict[str, Callable[[Site], Awaitable[None]]]] = {
    episode.__name__.replace("_", "-"): episode
    for episode in (
        upkeep.join,
        upkeep.member_add,
        upkeep.member_update,
        upkeep.restore,
        episodes.empty_disks,
        episodes.lost_disk,
        episodes.early_empty_disks,
        episodes.command_twice,
        episodes.founder_twice,
        episodes.wrong_url,
        episodes.small_quota,
        episodes.wrong_endpoint,
        episodes.living_name,
        episodes.copy_elsewhere,
        episodes.original_returns,
        episodes.copy_beside,
        episodes.rollback,
        episodes.partial_restore,
        episodes.forced_cluster,
        rollbacks.any_rollback,
        addresses.new_addresses,
        addresses.cloned_majority,
        episodes.failed_join,
        alone.first_member_alone,
        alone.forced_needlessly,
        repairs.second_newcomer,
        founders.waiting_founder,
    )
}
DRAWN_APART: Final = ("waiting-founder",)
"""Episodes whose turn comes from a random stream of their own. Add each new one here: a longer list
to shuffle would change the course of every saved seed."""
EPISODES_IN_A_RUN: Final = 3
CLIENTS: Final = 2
LONGEST_S: Final = 3600.0
"""Virtual time after which a run counts as hanging."""


class Mistakes:
    """One run with an operator's mistakes. Call `run` only once."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.loop = Loop(plan.seed)
        self._folder = TemporaryDirectory(prefix="sim-", dir=memory_directory())
        self._truth = GroundTruth(Path(self._folder.name))
        self._hosts = Hosts(self.loop)
        self._site = Site(self.loop, self._hosts, self._truth, "first", plan.stream("founding"))
        self._aio = new_event_loop(self.loop, Process(), "operator")
        self._episodes = 0

    def run(self) -> Outcome:
        """Run the episodes. Raises Violation for a broken invariant or a member's exception."""
        with self._folder, simulated_starts(self.plan.stream("tokens")):
            try:
                for number in range(CLIENTS):
                    self._spawn(self._site.run_client(self.plan.stream(f"client {number}")))
                if not self.loop.run_until(LONGEST_S, self._spawn(self._operate()).done):
                    raise Violation("not settled: the operator still waits")
            except Exception as error:
                raise failure(self.plan, self.loop, error) from error
            finally:
                self._aio.close_tasks()
                for host in self._hosts.all:
                    host.kill()
        return self.outcome()

    def outcome(self) -> Outcome:
        clusters = [directory.cluster for directory in self._truth.directories]
        return Outcome(
            self.plan.seed,
            len(self._hosts.all),
            self.loop.events,
            self.loop.now,
            max((max(cluster.revisions, default=1) for cluster in clusters), default=1),
            0,
            dict(sorted(self._truth.counts.items())),
            self.loop.trace_hash(),
            self._episodes,
        )

    def _spawn(self, work: Any) -> asyncio.Task[None]:
        task: asyncio.Task[None] = self._aio.enter(lambda: self._aio.create_task(work))
        task.add_done_callback(asyncio.Task.result)  # an exception in the task ends the run
        return task

    async def _operate(self) -> None:
        plan, site = self.plan, self._site
        size = site.random.choice((1, 2, 3, 3, 3, 3, 4, 5))
        upkeep.plan_founding(site, [site.new_host() for _ in range(plan.members or size)])
        await upkeep.found(site)
        for number in range(1, EPISODES_IN_A_RUN + 1):
            self._episodes = number
            site.random = plan.stream(f"episode {number}")
            kinds = self._draw_kinds(number)
            if kinds and number not in plan.skip:
                self.loop.trace(f"episode {number}: {kinds[0]}")
                self._truth.count(f"episode: {kinds[0]}")
                await EPISODES[kinds[0]](site)

    def _draw_kinds(self, number: int) -> list[str]:
        """Return the kinds that the plan allows for an episode, in a random order."""
        kinds = self._site.shuffled([kind for kind in EPISODES if kind not in DRAWN_APART])
        for kind in DRAWN_APART:
            kinds.insert(self.plan.stream(f"{kind} {number}").randint(0, len(kinds)), kind)
        return [kind for kind in kinds if kind not in self.plan.without]
