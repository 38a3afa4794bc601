"""Faults on the links between members and clients: cut, slow, reset.

In proxy mode such a run also has proxies in front of the client ports. They cost throughput, so
other runs have none.
"""

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.proxies.links.proxy import CLIENTS
from kvstore.nemesis.faults.base import Done, Resource
from kvstore.nemesis.faults.links import LinkFault, cannot_delay, cut, slow


class ClientFault(LinkFault):
    """A fault on the links between one member and its clients."""

    _resources = Resource.CLIENT_LINKS

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return "" if cluster.to_clients else "the cluster has no links to clients"

    def _to(self, number: int) -> list[tuple[int, int]]:
        return self.between([CLIENTS], [number])


class ClientCut(ClientFault):
    """Cut off a healthy member from its clients; pending requests stay open."""

    name = "client-cut"

    def change(self) -> Done:
        victim = self.random.choice(self.up())
        self.set_links(self._to(victim), cut)
        return Done(self.names([victim]))


class ClientMute(ClientFault):
    """Drop a member's responses to clients, so that every operation's outcome is unknown."""

    name = "client-mute"

    def change(self) -> Done:
        victim = self.random.choice(self.up())
        self.set_links([(victim, CLIENTS)], cut)
        return Done(self.names([victim]))


class ClientSlow(ClientFault):
    """On a minority of the members, delay incoming client traffic by 0.1 to 0.2 s."""

    name = "client-slow"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return super().available(cluster) or cannot_delay(cluster)

    def change(self) -> Done:
        victims = self.minority()
        self.set_links([pair for i in victims for pair in self._to(i)], slow)
        return Done(self.names(victims))


class ClientReset(ClientFault):
    """Reset all client connections of a member."""

    name = "client-reset"

    def change(self) -> Done:
        assert self.cluster.links is not None
        victim = self.random.choice(self.up())
        self._broken = self.cluster.links.reset(victim, CLIENTS)
        return Done(self.names([victim]))

    def end(self, done: Done) -> None:
        super().end(done)
        done.effect = self._broken
