"""Faults on the links between members, and on those to clients.

With proxies, a run that has faults on clients' links also has proxies in front of the client ports.
They cost throughput, so other runs have none.
"""

import time
from functools import partial
from itertools import permutations
from typing import Final

from kvstore.cluster.faults.injection import Injection
from kvstore.cluster.faults.links import cut_link
from kvstore.cluster.members.requests import starter
from kvstore.cluster.proxies.links.proxy import CLIENTS, Link
from kvstore.nemesis.kind import Requires, Resource, server_fault
from kvstore.nemesis.real_scene import Pair, RealScene, between
from kvstore.nemesis.scene import Script, Wait
from kvstore.pb import rpc_pb2

DELAY_S = 0.1
JITTER_S = 0.1
LOSS = 0.1
BANDWIDTH = 200_000.0
FLAP_S = (0.05, 0.5)
"""Shortest and longest time between two changes of a flapping link."""
NO_CHANGE: Final = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=1, alarm=rpc_pb2.NOSPACE)
"""A request that goes through the log, changes nothing, and is not refused under any alarm."""
UNCOMMITTED: Final = 500
UNCOMMITTED_S: Final = 0.5
"""The timeout of requests to a leader that is cut off. The others need as long to replace it."""
_on_peers = partial(server_fault, Resource.PEER_LINKS, requires=Requires.LINKS, min_members=2)
_on_clients = partial(server_fault, Resource.CLIENT_LINKS, requires=Requires.CLIENT_LINKS)


def slow(link: Link) -> None:
    link.delay_s = DELAY_S
    link.jitter_s = JITTER_S


def cut_off(scene: RealScene, victim: int) -> Injection:
    """Cut all links between a member and its peers. Its clients and their watches stay."""
    if not (scene.is_at_rest and victim == scene.leader()):
        return scene.links(scene.around(victim), cut_link)
    # As clients would, end its log with entries that the next leader must replace.
    send = starter(scene.cluster, victim, "Maintenance/Alarm", UNCOMMITTED_S)
    injection = scene.links(scene.around(victim), cut_link)
    for call in [send(NO_CHANGE) for _ in range(UNCOMMITTED)]:
        call.exception()
    return injection


def drop_buffered(scene: RealScene, victim: int) -> None:
    """Reset a member's peer connections, or the entries in their buffers would still arrive."""
    for member, dialer in scene.around(victim):
        scene.reset(member, dialer)


def _leader_first(scene: RealScene) -> list[int]:
    """Return the leader, then the others in a drawn order. Only its links carry much."""
    leader = scene.leader()
    others = [i for i in scene.cluster.numbers if i != leader]
    return [leader, *scene.random.sample(others, len(others))]


def _all_links(scene: RealScene) -> set[Pair]:
    return set(permutations(scene.target(*scene.cluster.numbers), 2))


@_on_peers()
def partition_halves(scene: RealScene) -> Script:
    """Split the members into two halves that cannot reach each other."""
    members = scene.cluster.numbers
    half = scene.target(*scene.random.sample(members, len(members) // 2))
    yield scene.links(scene.around(*half), cut_link)


@_on_peers()
def isolate_leader(scene: RealScene) -> Script:
    """Cut the leader off from all other members."""
    victim = scene.pick_leader()
    yield cut_off(scene, victim)
    if scene.is_at_rest:  # under load, messages that arrive late are part of the test
        drop_buffered(scene, victim)


@_on_peers()
def partition_one_way(scene: RealScene) -> Script:
    """Cut a member's peer links in one direction, so that it can only send or only receive."""
    victim = scene.pick()
    is_deaf = scene.random.random() < 0.5
    pairs = [(a, b) for a, b in scene.around(victim) if victim == (b if is_deaf else a)]
    yield scene.links(pairs, cut_link, "deaf" if is_deaf else "mute")


@_on_peers(min_members=3)
def partition_ring(scene: RealScene) -> Script:
    """Let each member reach only its two neighbours. Of three, cut one of the leader's links."""
    order = scene.target(*_leader_first(scene))
    ring = [{a, b} for a, b in zip(order, [*order[1:], order[0]], strict=True)]
    kept = ring[1:] if len(order) == 3 else ring
    yield scene.links([pair for pair in permutations(order, 2) if set(pair) not in kept], cut_link)


@_on_peers(min_members=3)
def partition_bridge(scene: RealScene) -> Script:
    """Split the members into two halves, except for one member that still reaches both."""
    *rest, bridge = _leader_first(scene)
    scene.target(bridge)
    half = len(rest) // 2
    yield scene.links(between(rest[:half], rest[half:]), cut_link, "is the bridge")


@_on_peers(requires=Requires.LINKS | Requires.DELAYS)
def slow_links(scene: RealScene) -> Script:
    """Delay all traffic between members by 0.1 to 0.2 s."""
    yield scene.links(_all_links(scene), slow)


@_on_peers()
def lossy_links(scene: RealScene) -> Script:
    """Drop a tenth of the traffic between members, and limit the bandwidth."""

    def lossy(link: Link) -> None:
        link.loss = LOSS
        link.bytes_per_s = BANDWIDTH

    yield scene.links(_all_links(scene), lossy)


@_on_peers(length=0)
def flapping_links(scene: RealScene) -> Script:
    """Cut and heal all links of a member several times a second."""
    pairs = scene.around(scene.pick())
    end = time.monotonic() + scene.usual_s
    cuts = [scene.links(pairs, cut_link)]
    yield (injection := scene.together(cuts))
    while True:
        yield Wait(scene.random.uniform(*FLAP_S))
        cuts[-1].heal()
        yield Wait(min(scene.random.uniform(*FLAP_S), end - time.monotonic()))
        if time.monotonic() >= end or scene.stopped():
            break
        cuts.append(scene.links(pairs, cut_link))
    injection.detail = f"{len(cuts)} times"


@_on_peers(takes_long=True)
def half_open(scene: RealScene) -> Script:
    """Drop all traffic on a member's peer connections, but leave them open. New ones work."""
    assert scene.cluster.links is not None
    victim = scene.pick()
    injection = scene.links(scene.around(victim), lambda _: None)  # it only counts the lost bytes
    injection.detail = f"{scene.cluster.links.lose(victim)} connections"
    yield injection


@_on_peers(length=0)
def resets(scene: RealScene) -> Script:
    """Reset all connections between a member and the others."""
    yield scene.counted(scene.reset(scene.pick()))


@_on_clients()
def client_cut(scene: RealScene) -> Script:
    """Cut off a healthy member from its clients; pending requests stay open."""
    yield scene.links(between([CLIENTS], [scene.pick()]), cut_link)


@_on_clients()
def client_mute(scene: RealScene) -> Script:
    """Drop a member's responses to clients, so that every operation's outcome is unknown."""
    yield scene.links([(scene.pick(), CLIENTS)], cut_link)


@_on_clients(requires=Requires.CLIENT_LINKS | Requires.DELAYS)
def client_slow(scene: RealScene) -> Script:
    """On a minority of the members, delay incoming client traffic by 0.1 to 0.2 s."""
    yield scene.links(between([CLIENTS], scene.pick_any_minority()), slow)


@_on_clients()
def client_reset(scene: RealScene) -> Script:
    """Reset all client connections of a member."""
    yield scene.counted(scene.reset(scene.pick(), CLIENTS))
