"""The others found a cluster without a founder that falls silent, and its return forks nothing.

Clients write and read through every host that serves, and the run checks all that they see.
"""

import asyncio
import errno
from dataclasses import replace

import pytest

from jepsen.simulator import cli
from jepsen.simulator.operator_errors import advice, founders, upkeep
from jepsen.simulator.operator_errors.run import Mistakes
from jepsen.simulator.operator_errors.site import set_flags
from jepsen.simulator.plan import Plan
from kvstore.server.bootstrap import identity_file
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

        await site.settle()


@pytest.mark.medium
@pytest.mark.parametrize("has_drawn", [False, True])
@pytest.mark.parametrize("seed", seeds(0, 15))
def test_a_founder_that_returns_joins_by_itself(seed, has_drawn, monkeypatch):
    with cli.batch_mode():
        counts = SilentFounder(seed, has_drawn, monkeypatch).run().counts

    assert counts["read checked"]


class StrandedPair(Mistakes):
    """Cuts off the founder that has drawn, with a second member that it admits, from three more."""

    def __init__(self, seed, pre_vote, monkeypatch):
        super().__init__(Plan(seed, mistakes=True))
        self.pre_vote, self.pair = pre_vote, []
        store = Identities._store

        def store_and_cut(identities, identity):
            drawn = identities._founding.drawn
            if drawn and not self.pair:
                listed = dict(drawn.founders)
                up = (host for host in self._site.members if host.up)
                hosts = [host for host in up if host.parts.member.raft.id in listed]
                hosts.sort(key=lambda host: host.parts.identities is not identities)
                self.pair = hosts[:2]
                self._site.isolate(self.pair)
            store(identities, identity)

        monkeypatch.setattr(Identities, "_store", store_and_cut)

    async def _operate(self):
        site = self._site
        upkeep.plan_founding(site, [site.new_host() for _ in range(5)])
        for host in site.members:
            set_flags(host, pre_vote=self.pre_vote)
            host.start()
        await site.until(lambda: self.pair, 5.0)
        others = [host for host in site.members if host not in self.pair]
        await site.until(lambda: all(host.serves for host in others), 3 * PLEDGE_S)
        await site.settle(others)
        drawn = self.pair[0].parts.identities._founding.drawn
        assert {host.parts.identities.cluster_incarnation for host in self.pair} == {drawn.id}

        # The pair gives up even while the others have no quorum, and asks for nothing to be moved.
        others[0].kill()
        await asyncio.sleep(advice.ADVICE_WAIT_S / 4)
        site.hosts.links.heal()
        await asyncio.sleep(advice.ADVICE_WAIT_S)
        for host in self.pair:
            assert host.parts.identities.cluster_incarnation != drawn.id
            assert host.serves or "Start the members that are down" in host.advice

        others[0].start()
        await site.settle()


@pytest.mark.medium
@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize("seed", seeds(0, 5))
def test_a_minority_that_shares_the_lost_founding_joins_too(seed, pre_vote, monkeypatch):
    with cli.batch_mode():
        counts = StrandedPair(seed, pre_vote, monkeypatch).run().counts

    assert counts["read checked"]
    assert "refused: another history" not in counts


class Waking(Mistakes):
    """Wakes a founder that has drawn beside the cluster that the others have founded without it."""

    def __init__(self, before_waking):
        super().__init__(Plan(0, mistakes=True))
        self.before_waking, self.founder = before_waking, None

    async def _operate(self):
        site = self._site
        upkeep.plan_founding(site, [site.new_host() for _ in range(3)])
        self.founder = await founders.stall_first(site, site.members, founders.has_drawn)
        others = [host for host in site.members if host is not self.founder]
        await site.settle(others)
        self.real = others[0].parts.identities.cluster_incarnation
        others[1].kill()
        self.founder.start()
        await site.until(lambda: self.founder.up, 5.0)
        self.drawn = self.founder.parts.identities.own
        self.before_waking()
        site.hosts.links.heal()
        await asyncio.sleep(advice.ADVICE_WAIT_S)


def test_a_founder_gives_up_and_is_bound_to_the_cluster_in_one_write(monkeypatch):
    saved = []
    run = Waking(lambda: monkeypatch.setattr(identity_file, "save", lambda _, it: saved.append(it)))
    run.run()

    assert saved == [replace(run.drawn, cluster_incarnation=None, pledge=(0, run.real))]


def test_a_founder_stops_if_it_cannot_store_that_it_has_given_up(monkeypatch):
    def fail(snap_dir, identity):
        raise OSError(errno.ENOSPC, "No space left on device")

    run = Waking(lambda: monkeypatch.setattr(identity_file, "save", fail))
    run.run()

    assert "cannot write" in run.founder.refusal
