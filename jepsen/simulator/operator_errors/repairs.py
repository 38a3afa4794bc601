"""Mistakes in the middle of a repair, while the members disagree on who votes."""

import asyncio
from functools import partial

from jepsen.simulator.operator_errors import upkeep
from jepsen.simulator.operator_errors.host import Host
from jepsen.simulator.operator_errors.site import Site, initial_cluster, set_flags
from jepsen.simulator.operator_errors.wrong_starts import MISTAKE_S, grow_to
from kvstore.pb import rpc_pb2
from raft import CONF_CHANGE, Message


async def second_newcomer(site: Site) -> None:
    """A voter is added and another removed, but some members miss the removal's commit. The new
    voter starts among the informed members, and again on an empty disk among the uninformed."""
    await grow_to(site, 3)
    host = await upkeep.newcomer(site)
    twin = site.new_host()
    await upkeep.announce(site, host, "voter")
    await site.settle()
    twin.command = host.command
    leader, *followers = sorted(site.shuffled(site.members), key=_is_follower)
    leaving = site.random.choice(followers)
    leaving_id = leaving.parts.member.raft.id
    behind = [each for each in followers if site.chance(0.85)]
    ahead = [each for each in site.members if each not in behind]

    def deafen(member: Host, message: Message) -> None:
        if any(kind == CONF_CHANGE for _, kind, _ in message.entries):
            site.hosts.links.cut(leader.id, member.id)

    for each in behind:
        each.on_message = partial(deafen, each)
    await site.ask(leader, "Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=leaving_id))
    for each in behind:
        each.on_message = lambda message: None

    site.isolate(ahead)
    host.start()
    await site.until(lambda: host.is_admitted or not host.runs, MISTAKE_S)
    site.hosts.links.heal()
    site.isolate([*ahead, host])
    await asyncio.sleep(site.random.uniform(0.0, MISTAKE_S))
    if site.chance():
        host.kill()
    twin.start()
    await asyncio.sleep(2 * MISTAKE_S)
    await site.disturb(MISTAKE_S / 2, host, twin)

    site.members.remove(leaving)
    for each in (leaving, host, twin, *site.members):
        each.start()
    await upkeep.remove_id(site, leaving_id)
    leaving.kill()
    twin.kill()
    set_flags(host, initial_cluster=initial_cluster([*site.members, host]))
    await upkeep.admit(site, host, twin)


def _is_follower(host: Host) -> bool:
    return not host.parts.member.is_leader
