"""A mistake that rolls data directories back, and repairs as the members' logs advise."""

import asyncio
from typing import Final

from jepsen.simulator.operator_errors import advice, upkeep
from jepsen.simulator.operator_errors.host import Host
from jepsen.simulator.operator_errors.site import Site
from jepsen.simulator.operator_errors.truth import Directory
from jepsen.simulator.operator_errors.wrong_starts import MISTAKE_S, grow_to, plan_new_cluster
from kvstore.pb import rpc_pb2

CLONE_EVERY_S: Final = 0.5
"""Mean time between two rounds of cloning directories."""

Clones = dict[Host, list[Directory]]


async def any_rollback(site: Site) -> None:
    """Roll members back, and check that writes acknowledged afterwards survive the repair."""
    await grow_to(site, 3 if site.chance(0.8) else 2)
    clones = await _run_and_clone(site)
    size = len(site.members)
    # Prefer a bare majority: it most often forks the log, and leaves the most members intact.
    count = size // 2 + 1 if site.chance() else site.random.randint(1, size)
    rolled_back = site.random.sample(site.members, count)
    cluster = site.members[0].directory.cluster
    cluster.roll_back()
    for host in site.members:
        if host in rolled_back:
            host.mount(_draw_clone(site, clones[host] or [host.directory]))
        else:
            _disturb_intact(site, host)
    order = site.shuffled(site.members)
    if site.chance(0.7):  # start the intact members too late to replicate their entries
        order.sort(key=lambda host: host not in rolled_back)
    for host in order:
        if host not in rolled_back and site.chance(0.8):
            await asyncio.sleep(site.random.uniform(0.0, MISTAKE_S))
        host.start()
        await asyncio.sleep(site.random.choice((0.0, 0.0, 0.1, 4.0)))
    await site.disturb(MISTAKE_S)
    await advice.follow(site)
    cluster.end_forks({host.parts.member.raft.id: host.directory for host in site.members})


def _draw_clone(site: Site, clones: list[Directory]) -> Directory:
    """Draw a clone, with a bias towards the oldest, which most likely predates a restart."""
    return clones[0] if site.chance(0.3) else site.random.choice(clones)


def _disturb_intact(site: Site, host: Host) -> None:
    """Kill, pause or isolate a member that is not rolled back, or leave it running."""
    fate = site.random.choice(("runs", "killed", "killed", "killed", "paused", "cut off"))
    if fate == "killed":
        host.kill()
    elif fate == "paused":
        host.process.paused_until = site.loop.now + site.random.uniform(1.0, MISTAKE_S)
    elif fate == "cut off":
        site.isolate([host])


async def _run_and_clone(site: Site) -> Clones:
    """Keep cloning directories during restarts, elections and sometimes the bootstrap."""
    bootstraps = site.chance(0.2)
    if bootstraps:
        plan_new_cluster(site, len(site.members))
    clones: Clones = {host: [] for host in site.members}

    async def keep_cloning() -> None:
        while True:
            # Clones that are made together differ by a few entries only.
            for host in site.shuffled(site.members)[: site.random.randint(1, len(clones))]:
                if host.directory.has_sent:
                    clones[host].append(site.clone(host.directory))
                await asyncio.sleep(site.random.choice((0.0, 0.0, 0.05)))
            await asyncio.sleep(site.random.expovariate(1 / CLONE_EVERY_S))

    cloning = asyncio.ensure_future(keep_cloning())
    await (upkeep.found(site) if bootstraps else asyncio.sleep(1.0))
    for _ in range(site.random.randint(1, 3)):
        events = (_change_leader, _rolling_restart, _disturb) * 2
        await site.random.choice((*events, _replace_one))(site)
        await asyncio.sleep(site.random.uniform(0.0, 2.0))
    cloning.cancel()
    return clones


async def _change_leader(site: Site) -> None:
    """Begin a term without a restart, so that no new directory incarnation records it."""
    target = site.random.choice(site.members).parts.member.raft.id
    for host in site.members:
        if host.parts.member.is_leader:
            await site.ask(
                host, "Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=target)
            )


async def _rolling_restart(site: Site) -> None:
    for host in site.shuffled(site.members)[: site.random.randint(1, len(site.members))]:
        host.kill()
        await site.settle()


async def _replace_one(site: Site) -> None:
    """Give a host another member id, so that clones disagree on the member list."""
    if len(site.members) > 2:
        await advice.replace(site, site.random.choice(site.members))
        await site.settle()


async def _disturb(site: Site) -> None:
    await site.disturb(MISTAKE_S / 2)
    await site.settle()
