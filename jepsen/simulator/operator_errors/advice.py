"""An operator who repairs a cluster only by following the advice in the members' messages."""

import asyncio
import re
from typing import Final

from jepsen.simulator.operator_errors import upkeep
from jepsen.simulator.operator_errors.host import Host
from jepsen.simulator.operator_errors.site import PATIENCE_S, Site, initial_cluster, set_flags
from kvstore.testing.simulation.machines.loop import Violation

ADVICE_WAIT_S: Final = 12.0
"""Time after a repair step in which the members must serve, or log why they do not."""
STEPS_FOR_A_MEMBER: Final = 2

_NEEDS_QUORUM: Final = re.compile(r"--join-replace|kvstore member ")
_DESTRUCTIVE_ADVICE: Final = re.compile(r"\b(empty|remove|delete|wipe) (its|the|this|or)\b")
_FORMER_URLS: Final = re.compile(r"restart it with --initial-advertise-peer-urls=(\S+)")
_ABANDONED: Final = re.compile(r"abandoned, run `kvstore member remove (\w+)`")
_LOG_END: Final = re.compile(r"log ends at term (\d+), index (\d+)")


async def follow(site: Site) -> None:
    """Follow the advice of one member after another, until all serve.

    All members run and are connected when the advice is read, as it requires. The operator picks
    any member that does not serve, so every member's advice must be right.
    """
    for _ in range(STEPS_FOR_A_MEMBER * len(site.members)):
        if await _all_serve(site):
            break
        down = [host for host in site.members if not _is_healthy(host)]
        if not await _follow_first_advice(site, site.shuffled(down)):
            messages = " ".join(f"{host.name} says: {host.advice or 'nothing'}." for host in down)
            raise Violation(f"wrong advice: none names a step. {messages}")
    await site.settle()


def _is_healthy(host: Host) -> bool:
    return host.serves and bool(host.parts.member.raft.leader)


async def _all_serve(site: Site) -> bool:
    """Start the stopped members, twice if needed, and return whether all then serve."""
    for _ in range(2):
        for host in site.members:
            host.start()
        await asyncio.sleep(ADVICE_WAIT_S / 4)  # until a leader without a quorum has stepped down
        await site.until(lambda: all(map(_is_healthy, site.members)), ADVICE_WAIT_S * 3 / 4)
        if all(host.runs for host in site.members):
            break
    return all(map(_is_healthy, site.members))


async def _follow_first_advice(site: Site, down: list[Host]) -> bool:
    has_quorum = any([await site.write(host) for host in site.members if _is_healthy(host)])
    for host in down:
        _check(host, has_quorum=has_quorum)
    for host in down:
        if "--join-replace" in host.advice:
            site.truth.count("advice: replace")
            await replace(site, host)
        elif "--join while the cluster serves" in host.advice and has_quorum:
            site.truth.count("advice: join")
            host.mount(site.truth.new_directory())
            set_flags(host, join=site.join_flag(host))
        elif "kvstore member update" in host.advice:
            site.truth.count("advice: member update")
            await upkeep.update_list(site, [each for each in site.members if each.up])
        elif "new URLs in --initial-cluster" in host.advice and _has_old_urls(site, host):
            site.truth.count("advice: new URLs")
            for each in site.members:
                each.kill()
                set_flags(each, initial_cluster=initial_cluster(site.members))
        elif former := _FORMER_URLS.search(host.advice):
            site.truth.count("advice: former URLs")
            host.kill()
            set_flags(host, initial_advertise_peer_urls=tuple(former[1].split(",")))
        elif "--force-new-cluster" in host.advice:
            site.truth.count("advice: force")
            await force_new_cluster(site, _choose_data(site, host))
        else:
            continue
        return True
    return False


def _has_old_urls(site: Site, host: Host) -> bool:
    return not set(initial_cluster(site.members)) <= set(host.command.initial_cluster)


def _check(host: Host, *, has_quorum: bool) -> None:
    text = host.advice
    if _DESTRUCTIVE_ADVICE.search(text):
        raise Violation(f"wrong advice: {host.name} would destroy data: {text}")
    if _NEEDS_QUORUM.search(text) and not has_quorum:
        raise Violation(f"wrong advice: {host.name} needs a quorum, and there is none: {text}")
    if "--force-new-cluster" in text and has_quorum:
        raise Violation(f"wrong advice: {host.name} would give up a cluster that serves: {text}")


async def replace(site: Site, host: Host) -> None:
    host.mount(site.truth.new_directory())
    set_flags(host, join=site.join_flag(host, replaces=True))
    await _join(site, host)
    set_flags(host, join=site.join_flag(host))


def _choose_data(site: Site, adviser: Host) -> Host:
    log_ends = {host: found for host in site.members if (found := _LOG_END.search(host.advice))}
    if not log_ends:
        raise Violation(f"wrong advice: nobody says who has the newest data: {adviser.advice}")
    chosen = max(log_ends, key=lambda host: tuple(map(int, log_ends[host].groups())))
    if "data you want to keep" in adviser.advice:
        chosen = site.random.choice(list(log_ends))
    return chosen


async def force_new_cluster(site: Site, chosen: Host) -> None:
    """Force a new cluster from one member, and let the others join it on empty disks."""
    others = [host for host in site.members if host is not chosen]
    before = chosen.directory.cluster
    for host in site.members:
        host.kill()
    site.members = [chosen]
    await upkeep.clear_force(site, chosen)
    set_flags(chosen, force_new_cluster=True, join=None)
    chosen.start()
    await site.until(lambda: chosen.up or not chosen.runs, PATIENCE_S)
    chosen.directory.cluster.acknowledged += before.acknowledged
    await site.settle()
    set_flags(chosen, force_new_cluster=False)
    await upkeep.correct_urls(site, chosen)
    for host in others:
        host.mount(site.truth.new_directory())
        set_flags(host, initial_advertise_peer_urls=(host.url,))
        await upkeep.announce(site, host, "join")
        site.members.append(host)
        await _join(site, host)


async def _join(site: Site, host: Host) -> None:
    def votes() -> bool:
        return host.serves and not host.parts.member.raft.is_learner

    host.start()
    await site.until(lambda: votes() or not host.runs, ADVICE_WAIT_S)
    if learner := _ABANDONED.search(host.advice):
        site.truth.count("advice: remove a learner")
        await upkeep.remove_id(site, int(learner[1], 16))
    await site.until(lambda: votes() or not host.runs, PATIENCE_S)
    if not votes():
        raise Violation(f"wrong advice: {host.name} cannot join. {host.advice}")
