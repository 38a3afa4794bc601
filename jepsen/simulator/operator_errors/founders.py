"""A mistake in which founders that their cluster has yet to admit meet members on empty disks."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from jepsen.simulator.operator_errors.host import Host
from jepsen.simulator.operator_errors.site import PATIENCE_S, Site
from jepsen.simulator.operator_errors.truth import ClusterIncarnation
from jepsen.simulator.operator_errors.wrong_starts import MISTAKE_S, plan_new_cluster
from kvstore.server.identity.founding import PLEDGE_S
from kvstore.server.identity.values import Identity
from kvstore.testing.simulation.machines.loop import Violation


def has_drawn(own: Identity) -> bool:
    return own.cluster_incarnation is not None


def has_pledged(own: Identity) -> bool:
    return own.pledge is not None


_STALLS: Final = {"has drawn": has_drawn, "has pledged": has_pledged}
"""The moments at which a founder may stall."""


async def waiting_founder(site: Site) -> None:
    """Founders miss the founding, and meet the cluster once it has lost disks and its quorum. The
    members with the data then go away, and those on empty disks start with their usual commands."""
    plan_new_cluster(site, site.random.choice((3, 3, 3, 4, 5)))
    waiting = await _found_without_some(site)
    others = site.shuffled([host for host in site.members if host not in waiting])
    wiped = others[: len(site.members) // 2 + 1 - len(waiting)]
    holders = others[len(wiped) :]
    real = holders[0].directory.cluster
    own_dirs = {host: host.mount(site.truth.new_directory()) for host in wiped}

    site.hosts.links.heal()
    for host in waiting:
        host.start()
        await asyncio.sleep(MISTAKE_S)
    if site.chance():
        site.isolate(holders)
    else:
        for host in holders:
            host.kill()
    for host in site.shuffled([*waiting, *wiped]):
        if site.chance():
            host.kill()
        await site.start_with_kills(host)
    await _expect_no_second_cluster(site, real)

    is_abandoned = site.chance(0.3) and not any(host.is_admitted for host in waiting)
    if is_abandoned:  # the others then found a new cluster, which the waiting founders must join
        site.truth.count("all data given up")
        own_dirs = {host: site.truth.new_directory() for host in holders}
    for host, directory in own_dirs.items():
        host.mount(directory)
    site.hosts.links.heal()
    await site.settle()


async def _found_without_some(site: Site) -> list[Host]:
    """Found the cluster without a minority, which stalls or does not start. Return the minority."""
    absent = site.shuffled(site.members)[: site.random.randint(1, (len(site.members) - 1) // 2)]
    moment = site.random.choice((*_STALLS, "is late"))
    site.truth.count(f"founder left out: {moment}")
    if moment in _STALLS:
        late = absent[1:]
        starting = [host for host in site.members if host not in late]
        absent = [await stall_first(site, starting, _STALLS[moment]), *late]
    await site.settle([host for host in site.members if host not in absent])
    return absent


async def stall_first(site: Site, hosts: Sequence[Host], due: Callable[[Identity], bool]) -> Host:
    """Start founders, and isolate the first one for which that is due. Return that one."""
    stalled: list[Host] = []

    def stall(host: Host) -> None:
        if not stalled and due(host.parts.identities.own):
            stalled.append(host)
            site.isolate([host])

    for host in hosts:
        host.on_meeting = partial(stall, host)
        host.start()
    await site.until(lambda: stalled, PATIENCE_S)
    if not stalled:
        raise Violation("not settled: the founders do not agree")
    if site.chance():
        stalled[0].kill()
    return stalled[0]


async def _expect_no_second_cluster(site: Site, real: ClusterIncarnation) -> None:
    def strays() -> list[Host]:
        return [h for h in site.members if h.serves and h.directory.cluster is not real]

    await site.until(strays, 2 * PLEDGE_S)
    if found := strays():
        raise Violation(f"{found[0].name} serves a second cluster, after a founder met the first")
