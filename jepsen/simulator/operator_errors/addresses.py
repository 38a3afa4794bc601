"""Mistakes in which several members restart, or are cloned, with different peer URLs."""

import asyncio

from jepsen.simulator.operator_errors import advice, upkeep
from jepsen.simulator.operator_errors.host import Host
from jepsen.simulator.operator_errors.site import Site, initial_cluster, set_flags
from jepsen.simulator.operator_errors.wrong_starts import MISTAKE_S, grow_to
from kvstore.testing.simulation.machines.loop import Violation


async def new_addresses(site: Site) -> None:
    """After a power cut, some members have new or swapped addresses. One may stay down a while."""
    await grow_to(site, 2)
    await site.settle()
    await asyncio.sleep(1.0)  # until all databases have stored the member list
    for host in site.members:
        host.kill()
    before = site.random.sample(site.members, site.random.randint(1, len(site.members)))
    swap = len(before) > 1 and site.chance()
    _move(site, before, [*before[1:], before[0]] if swap else [site.new_host() for _ in before])
    all_are_new = not swap and len(before) == len(site.members)
    if all_are_new or site.chance():  # if all URLs are new, peers need this flag to find them
        for host in site.members:
            set_flags(host, initial_cluster=initial_cluster(site.members))
    everyone = site.members
    if len(everyone) > 2 and site.chance():
        site.members = site.shuffled(everyone)[1:]
    for host in site.shuffled(site.members):
        host.start()
        await asyncio.sleep(site.random.choice((0.0, 0.1, 4.0)))
    if site.members is everyone:
        await site.settle()
    else:
        await advice.follow(site)
        site.members = everyone
        await advice.follow(site)
    await upkeep.correct_urls(site, *everyone)


def _move(site: Site, before: list[Host], after: list[Host]) -> None:
    """Move the directory and name of each host in `before` to its counterpart in `after`."""
    setups = [(host.mount(site.truth.new_directory()), host.command) for host in before]
    for host, (directory, command) in zip(after, setups, strict=True):
        host.mount(directory)
        host.command = command
        set_flags(
            host,
            initial_advertise_peer_urls=(host.url,),
            advertise_client_urls=(host.client_url,),
            join=None,
        )
    site.members = [host for host in site.members if host not in before] + after


async def cloned_majority(site: Site) -> None:
    """Clones of a majority reach the other members, which are cut off from the originals."""
    await grow_to(site, 3)
    if len(site.members) % 2 == 0:  # in an even-sized cluster, the rest could admit the clones
        await upkeep.join(site)
    await site.settle()
    await asyncio.sleep(1.0)  # until all databases have stored each member's last start
    originals = site.random.sample(site.members, len(site.members) // 2 + 1)
    clones = [site.new_host(host.command.name) for host in originals]
    for clone, original in zip(clones, originals, strict=True):
        clone.mount(site.clone(original.directory))
    site.isolate(originals)
    for clone in clones:
        clone.start()
    await site.until(lambda: any(clone.serves for clone in clones), 3 * MISTAKE_S)
    for clone in clones:
        if clone.serves:
            raise Violation(f"the clone {clone.name} serves beside its original")
        clone.kill()
    site.hosts.links.heal()
    await site.settle()
