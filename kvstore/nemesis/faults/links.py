"""Faults on links between members: cut, slow, lossy, flapping, half-open.

They use what a `kvstore.cluster.proxies.links.network.Network` can do to a directed link. The
effect is the number of bytes held back or dropped, or of connections broken.
"""

import threading
from abc import abstractmethod
from collections.abc import Callable, Collection
from random import Random

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.proxies.links.network import Ability
from kvstore.cluster.proxies.links.proxy import CLIENTS, Link
from kvstore.nemesis.faults.base import Done, Fault, Resource, fewer_than_three

DELAY_S = 0.1
JITTER_S = 0.1
LOSS = 0.1
BANDWIDTH = 200_000.0
FLAP_S = (0.05, 0.5)
"""Shortest and longest time between two changes of a flapping link."""


class LinkFault(Fault):
    """A fault on links. Its effect is the number of bytes that they held back."""

    _resources = Resource.PEER_LINKS

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        if cluster.links is None:
            return "the cluster has no links that can be changed"
        return super().available(cluster) if cluster.numbers[1:] else "it needs two members"

    @abstractmethod
    def change(self) -> Done:
        """Change the links. Called by `begin`."""

    def begin(self) -> Done:
        self._changed: set[tuple[int, int]] = set()
        self._before = self._held()
        return self.change()

    def end(self, done: Done) -> None:
        done.effect = self._held() - self._before
        self.set_links(self._changed, Link.heal)

    def set_links(self, pairs: Collection[tuple[int, int]], change: Callable[[Link], None]) -> None:
        """Apply `change` to these directed links, and remember them so that `end` heals them."""
        assert self.cluster.links is not None
        self._changed.update(pairs)
        self.cluster.links.change(pairs, change)

    def _held(self) -> int:
        assert self.cluster.links is not None
        on_clients = self._resources is Resource.CLIENT_LINKS
        held = self.cluster.links.held().items()
        return sum(count for pair, count in held if (CLIENTS in pair) == on_clients)

    def around(self, *numbers: int) -> list[tuple[int, int]]:
        """Return the links between some members and all others."""
        return self.between(list(numbers), [i for i in self.cluster.numbers if i not in numbers])

    def leader_first(self) -> list[int]:
        """Return the leader, then the others in a drawn order. Only its links carry much."""
        leader = self.leader()
        others = [i for i in self.cluster.numbers if i != leader]
        return [leader, *self.random.sample(others, len(others))]

    def between(self, one: list[int], other: list[int]) -> list[tuple[int, int]]:
        return [(a, b) for a in one for b in other] + [(b, a) for a in one for b in other]


def cut(link: Link) -> None:
    link.cut = True


def slow(link: Link) -> None:
    link.delay_s = DELAY_S
    link.jitter_s = JITTER_S


def cannot_delay(cluster: Cluster) -> str:
    """Return why links cannot be slowed down, "" if they can."""
    return cluster.links.lacks(Ability.DELAY) if cluster.links is not None else ""


class PartitionHalves(LinkFault):
    """Split the members into two halves that cannot reach each other."""

    name = "partition-halves"

    def change(self) -> Done:
        members = self.cluster.numbers
        self.random.shuffle(members)
        minority = members[: len(members) // 2]
        self.set_links(self.around(*minority), cut)
        return Done(self.names(minority))


class IsolateLeader(LinkFault):
    """Cut the leader off from all other members."""

    name = "isolate-leader"

    def change(self) -> Done:
        leader = self.leader()
        self.set_links(self.around(leader), cut)
        return Done(self.names([leader]))


class PartitionOneWay(LinkFault):
    """Cut a member's peer links in one direction, so that it can only send or only receive."""

    name = "partition-one-way"

    def change(self) -> Done:
        victim = self.random.choice(self.up())
        others = [i for i in self.cluster.numbers if i != victim]
        deaf = self.random.random() < 0.5
        pairs = [(i, victim) if deaf else (victim, i) for i in others]
        self.set_links(pairs, cut)
        return Done(self.names([victim]), "deaf" if deaf else "mute")


class PartitionRing(LinkFault):
    """Let each member reach only its two neighbours. Of three, cut one of the leader's links."""

    name = "partition-ring"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster) or super().available(cluster)

    def change(self) -> Done:
        order = self.leader_first()
        count = len(order)
        neighbours = {(order[i], order[(i + 1) % count]) for i in range(count)}
        if count == 3:
            neighbours.discard((order[0], order[1]))
        cut_pairs = [
            (a, b)
            for a in order
            for b in order
            if a != b and (a, b) not in neighbours and (b, a) not in neighbours
        ]
        self.set_links(cut_pairs, cut)
        return Done(self.names(order))


class PartitionBridge(LinkFault):
    """Split the members into two halves, except for one member that still reaches both."""

    name = "partition-bridge"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster) or super().available(cluster)

    def change(self) -> Done:
        *rest, bridge = self.leader_first()
        half = len(rest) // 2
        self.set_links(self.between(rest[:half], rest[half:]), cut)
        return Done(self.names([bridge]), "is the bridge")


class AllLinks(LinkFault):
    """A fault that changes all links between members in the same way."""

    def change(self) -> Done:
        members = self.cluster.numbers
        pairs = [(a, b) for a in members for b in members if a != b]
        self.set_links(pairs, self.change_link)
        return Done(self.names(members))

    @abstractmethod
    def change_link(self, link: Link) -> None:
        """Change one link."""


class SlowLinks(AllLinks):
    """Delay all traffic between members by 0.1 to 0.2 s."""

    name = "slow-links"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return super().available(cluster) or cannot_delay(cluster)

    def change_link(self, link: Link) -> None:
        slow(link)


class LossyLinks(AllLinks):
    """Drop a tenth of the traffic between members, and limit the bandwidth."""

    name = "lossy-links"

    def change_link(self, link: Link) -> None:
        link.loss = LOSS
        link.bytes_per_s = BANDWIDTH


class Resets(LinkFault):
    """Reset all connections between a member and the others."""

    name = "resets"
    length = 0.0

    def change(self) -> Done:
        assert self.cluster.links is not None
        victim = self.random.choice(self.up())
        self._broken = self.cluster.links.reset(victim)
        return Done(self.names([victim]))

    def end(self, done: Done) -> None:
        super().end(done)
        done.effect = self._broken


class FlappingLinks(LinkFault):
    """Cut and heal all links of a member several times a second."""

    name = "flapping-links"

    def __init__(self, cluster: Cluster, random: Random) -> None:
        super().__init__(cluster, random)
        self._stop = threading.Event()

    def change(self) -> Done:
        victim = self.random.choice(self.up())
        self._pairs = self.around(victim)
        self._count = 0
        self._thread = threading.Thread(target=self._flap, name="flapping", daemon=True)
        self._thread.start()
        return Done(self.names([victim]))

    def _flap(self) -> None:
        while not self._stop.is_set():
            self._count += 1
            self.set_links(self._pairs, cut if self._count % 2 else Link.heal)
            self._stop.wait(self.random.uniform(*FLAP_S))

    def end(self, done: Done) -> None:
        self._stop.set()
        self._thread.join()
        super().end(done)
        done.detail = f"{(self._count + 1) // 2} times"

    def abandon(self) -> None:
        self._stop.set()


class HalfOpen(LinkFault):
    """Drop all traffic on a member's peer connections, but leave them open. New ones work."""

    name = "half-open"
    takes_long = True

    def change(self) -> Done:
        assert self.cluster.links is not None
        victim = self.random.choice(self.up())
        count = self.cluster.links.lose(victim)
        return Done(self.names([victim]), f"{count} connections")
