"""The others found a cluster without a founder that falls silent, and its return forks nothing.

Clients write and read through every host that serves, and the run checks all that they see.
"""

import asyncio

import pytest

from jepsen.sim import cli
from jepsen.sim.mistakes import advice, upkeep
from jepsen.sim.mistakes.run import Mistakes
from jepsen.sim.plan import Plan
from kvstore.server.identity.advice import OTHER_DATA
from kvstore.server.identity.founding import PLEDGE_S
from kvstore.server.identity.values import INTRODUCTION_TTL_S
from kvstore.server.main.identities import Identities
from tests.harness.fixtures import seeds


class SilentFounder(Mistakes):
    """Silences the first founder that has a majority of pledges, before or after it has drawn."""

    def __init__(self, seed, has_drawn, monkeypatch):
        super().__init__(Plan(seed, mistakes=True))
        self.has_drawn, self.silent = has_drawn, None
        store = Identities._store

        def store_or_fall_silent(identities, identity):
            is_drawn = identity.cluster_incarnation and identities._founding.drawn
            if is_drawn and not self.silent:
                hosts = (host for host in self._site.members if host.up)
                self.silent = next(host for host in hosts if host.parts.identities is identities)
                self._site.isolate([self.silent])
                if not has_drawn or self._site.chance():
                    self.silent.later("is killed", self.silent.kill)
                if not has_drawn:
                    identities._store = lambda identity: None
                    return
            store(identities, identity)

        monkeypatch.setattr(Identities, "_store", store_or_fall_silent)

    async def _operate(self):
        site = self._site
        size = site.random.choice((3, 3, 4, 5))
        upkeep.plan_founding(site, [site.new_host() for _ in range(size)])
        for host in site.members:
            host.start()
        await site.until(lambda: self.silent, 5.0)
        others = [host for host in site.members if host is not self.silent]
        assert len(others) == size - 1

        if self.plan.seed % 2:  # it returns while the others choose again
            await asyncio.sleep(PLEDGE_S + site.random.uniform(-0.5, INTRODUCTION_TTL_S))
            await site.disturb(2.0)
        else:
            await site.until(lambda: all(host.serves for host in others), 2 * PLEDGE_S)
            assert all(host.serves for host in others)
            await site.settle(others)
        site.hosts.links.heal()
        for host in site.members:
            host.start()

        if self.has_drawn:
            await asyncio.sleep(advice.ADVICE_WAIT_S)
            for host in site.members:
                if host.advice == OTHER_DATA:  # the refusal in its log says to replace it
                    assert not host.directory.cluster.acknowledged
                    await advice.replace(site, host)
            await advice.follow(site)
        await site.settle()


@pytest.mark.medium
@pytest.mark.parametrize("has_drawn", [False, True])
@pytest.mark.parametrize("seed", seeds(0, 15))
def test_a_founder_that_returns_joins_or_is_told_how_to(seed, has_drawn, monkeypatch):
    with cli.batch_mode():
        counts = SilentFounder(seed, has_drawn, monkeypatch).run().counts

    assert counts["read checked"]
