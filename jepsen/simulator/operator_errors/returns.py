"""Mistakes in which a member returns with the data of another cluster that had the same flags.

One kind must stop the running cluster, and the other must not (`identity.displacement`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import product
from typing import Final

from jepsen.simulator.operator_errors import advice, upkeep
from jepsen.simulator.operator_errors.host import Host
from jepsen.simulator.operator_errors.site import (
    PATIENCE_S,
    RETRY_S,
    Site,
    initial_cluster,
    set_flags,
)
from jepsen.simulator.operator_errors.truth import Directory
from jepsen.simulator.operator_errors.wrong_starts import MISTAKE_S, plan_new_cluster
from kvstore.pb import rpc_pb2
from kvstore.testing.simulation.machines.loop import Violation


def _plan_sides(site: Site) -> tuple[list[Host], list[Host]]:
    """Plan a new cluster. Return a bare majority of its founders, and the others."""
    plan_new_cluster(site, site.random.choice((3, 3, 3, 4, 5)))
    hosts = site.shuffled(site.members)
    count = len(hosts) // 2 + 1
    return hosts[:count], hosts[count:]


async def _found_and_stop(site: Site, hosts: Sequence[Host]) -> None:
    await site.settle(hosts)
    await asyncio.sleep(1.0)  # until all databases have stored the writes
    for host in hosts:
        host.kill()


async def _found_anew(site: Site, hosts: Sequence[Host]) -> None:
    for host in hosts:
        host.mount(site.truth.new_directory())
    await site.settle(hosts)


async def returning_founder(site: Site) -> None:
    """A majority of the founders starts on empty disks, and then the others return with the data.
    The new cluster must stop, stay stopped, and lose nothing whichever side the operator keeps."""
    wiped, holders = _plan_sides(site)
    late = wiped[:1] if len(holders) > 1 and site.chance() else []
    await site.settle([host for host in site.members if host not in late])
    if not late and site.chance(0.3):
        site.truth.count("returned under another id")
        await advice.replace(site, holders[0])
    await _found_and_stop(site, [host for host in site.members if host not in late])
    own_dirs = {host: host.directory for host in wiped}
    await _found_anew(site, wiped)

    for host in holders:
        await site.start_with_kills(host)
    await site.disturb(MISTAKE_S / 2)
    await _expect_stop(site, wiped)
    if site.chance():
        for host in holders:
            host.kill()
        site.members = list(wiped)
    await _expect_lasting_stop(site, wiped)

    site.members = [*wiped, *holders]
    choice = site.random.choice(("mount", "force", "new"))
    site.truth.count(f"choice of data: {choice}")
    if choice == "new":
        await _keep_new(site, wiped, holders)
        return
    for host in wiped:
        host.mount(own_dirs[host] if choice == "mount" and host not in late else _empty(site))
    if choice == "force":
        await advice.force_new_cluster(site, holders[0])
    await site.settle()


def _empty(site: Site) -> Directory:
    return site.truth.new_directory()


async def _serves_data(site: Site, host: Host) -> bool:
    local_read = rpc_pb2.RangeRequest(key=b"k", serializable=True)
    return bool(await site.ask(host, "KV/Range", local_read)) or await site.write(host)


async def _expect_stop(site: Site, hosts: Sequence[Host]) -> None:
    def are_stopped() -> bool:
        for host in site.members:
            host.start()
        return all(host.serves and "alarm disarm" in host.advice for host in hosts)

    await site.until(are_stopped, PATIENCE_S)
    await asyncio.sleep(RETRY_S)
    for host in hosts:
        if not are_stopped() or await _serves_data(site, host):
            raise Violation(f"{host.name} serves in the place of older data. {host.advice}")


async def _expect_lasting_stop(site: Site, hosts: Sequence[Host]) -> None:
    for host in hosts:
        host.kill()
    faults = asyncio.ensure_future(site.disturb(MISTAKE_S))
    while not faults.done():
        host = site.random.choice(hosts)
        if host.serves and await _serves_data(site, host):
            raise Violation(f"{host.name} serves in the place of older data after a restart")
        await asyncio.sleep(RETRY_S / 10)
    await _expect_stop(site, hosts)


async def _keep_new(site: Site, founders: Sequence[Host], holders: Sequence[Host]) -> None:
    for host in holders:
        host.mount(_empty(site))
    await asyncio.sleep(RETRY_S)
    for member_id in founders[0].parts.core.cluster.members:
        request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member_id, alarm="CORRUPT")
        await site.ask(site.random.choice(founders), "Maintenance/Alarm", request)
    site.members = list(founders)
    await site.settle()
    for host in holders:
        set_flags(host, join=site.join_flag(host))
        await upkeep.admit(site, host)


# Each of these leaves a healthy cluster in `site.members`, and returns the hosts with other data.


async def _clone_elsewhere(site: Site) -> Sequence[Host]:
    """The old directory runs with the founder's command, but on another host."""
    wiped, holders = _plan_sides(site)
    await _found_and_stop(site, site.members)
    await _found_anew(site, wiped)
    twin = site.new_host()
    twin.command = holders[0].command
    twin.mount(holders[0].mount(_empty(site)))
    site.members = wiped
    return [twin]


async def _admitted_before(site: Site) -> Sequence[Host]:
    """The founder has run in the new cluster too, which one member may have missed."""
    wiped, (holder, *rest) = _plan_sides(site)
    await _found_and_stop(site, site.members)
    old = holder.mount(_empty(site))
    await _found_anew(site, [*wiped, *rest])
    others = [*wiped, *rest]
    lagging = others[:1] if len(others) > 2 else []
    site.isolate(lagging)
    await site.settle([host for host in site.members if host not in lagging])
    holder.mount(old)
    holder.start()
    site.hosts.links.heal()
    for host, other in product(lagging, others):
        site.hosts.cut(host, other)
    await asyncio.sleep(MISTAKE_S / 2)
    site.members = others
    return [holder]


async def _removed(site: Site) -> Sequence[Host]:
    """The new cluster has removed the founder, and may expect a new member at its URL."""
    wiped, (holder, *rest) = _plan_sides(site)
    await _found_and_stop(site, site.members)
    member_id = holder.parts.member.raft.id
    site.members = [*wiped, *rest]
    await _found_anew(site, site.members)
    await upkeep.remove_id(site, member_id)
    await upkeep.announce(site, holder, site.random.choice(("voter", "voter", "learner")))
    return [holder]


async def _restored_without(site: Site) -> Sequence[Host]:
    """A majority is restored, and has the same ids as before."""
    restored, holders = _plan_sides(site)
    await _found_and_stop(site, site.members)
    snapshot = site.snapshot()
    for host in restored:
        host.mount(site.restored(host, snapshot))
    site.members = restored
    return holders


async def _forced_without(site: Site) -> Sequence[Host]:
    """A member is forced into a new cluster, which expects a new member at an old one's URL."""
    (forced, *others), holders = _plan_sides(site)
    await _found_and_stop(site, site.members)
    site.members = [forced, *others]
    await advice.force_new_cluster(site, forced)
    await upkeep.announce(site, holders[0], "voter")
    return holders[:1]


async def _strayed(site: Site) -> Sequence[Host]:
    """A late founder has founded a second cluster with members whose disks were not mounted."""
    first, late = _plan_sides(site)
    await _found_and_stop(site, first)
    own_dirs = {host: host.directory for host in first}
    await _found_anew(site, site.members)
    await _found_and_stop(site, site.members)
    for host, directory in own_dirs.items():
        host.mount(directory)
    site.members = first
    return late


async def _never_written(site: Site) -> Sequence[Host]:
    """The old cluster has run, but no client has used it."""
    wiped, holders = _plan_sides(site)
    site.is_idle = True
    for host in site.members:
        host.start()
    await site.until(lambda: all(host.serves for host in site.members), PATIENCE_S)
    await asyncio.sleep(1.0)  # until all databases have stored their logs
    for host in site.members:
        host.kill()
    site.is_idle = False
    await _found_anew(site, wiped)
    site.members = wiped
    return holders


HARMLESS: Final[dict[str, Callable[[Site], Awaitable[Sequence[Host]]]]] = {
    prepare.__name__.strip("_").replace("_", " "): prepare
    for prepare in (
        _clone_elsewhere,
        _admitted_before,
        _removed,
        _restored_without,
        _forced_without,
        _strayed,
        _never_written,
    )
}


async def harmless_return(site: Site) -> None:
    """A member with other data meets a cluster that has every right to serve."""
    name = site.random.choice(list(HARMLESS))
    site.truth.count(f"harmless return: {name}")
    strangers = await HARMLESS[name](site)
    for host in (*site.members, *strangers):
        host.start()
    await site.disturb(MISTAKE_S / 2, *strangers)
    for host in (*site.members, *strangers):
        host.start()
    await asyncio.sleep(MISTAKE_S)
    for host in site.members:
        if host.up and host.parts.applier.alarms.corrupt:
            raise Violation(f"{strangers[0].name} stops a healthy cluster ({name})")
    for host in strangers:
        host.mount(_empty(site))
    # Remove the members that never ran, because later mistakes expect all to be present.
    await site.settle()
    present = {host.parts.member.raft.id for host in site.members}
    for member_id in sorted(site.members[0].parts.core.cluster.members.keys() - present):
        await upkeep.remove_id(site, member_id)
    for host in site.members:
        set_flags(host, initial_cluster=initial_cluster(site.members))
