"""Follow the member list: connect to peers, serve the list, carry out this member's removal, and
let the cluster level rise once all members support a higher one.

The list changes with applied entries and installed snapshots.
"""

import asyncio
import contextlib
import json
import logging
from collections.abc import Callable

from kvstore.api.errors import EtcdError
from kvstore.api.version import VERSION, versions
from kvstore.server.client_port.router import GrpcRouter, Restriction, require_voter
from kvstore.server.config.config import Config
from kvstore.server.formats import LEVEL
from kvstore.server.identity.advice import removed
from kvstore.server.main.identities import Identities
from kvstore.server.membership.changes import encode_level
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.request import Kind
from kvstore.server.node.retirement import Retirement
from kvstore.server.peer.handshake import (
    CLUSTER_INCARNATION_HEADER,
    CLUSTER_LEVEL_HEADER,
    CONNECTED_HEADER,
    DIR_INCARNATIONS_HEADER,
    PEER_PROTOCOL_HEADER,
    SEED_HEADER,
    Standing,
)
from kvstore.server.peer.http import Page, Pages
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.services.core import Core

log = logging.getLogger("server")

FRESH_S = 1.0
"""How long ``/members`` waits for the newest list before it returns the local one, seconds."""


class Membership:
    """Reacts to changes of the member list.

    Attributes:
        retirement: progress of this member's own removal.
        removal: the message to log when this member is removed.
        end_service: called when this member, once removed, must stop serving clients.
        stop: called when it must shut down.
    """

    end_service: Callable[[], object]

    def __init__(
        self,
        config: Config,
        core: Core,
        transport: PeerTransport,
        router: GrpcRouter,
        identities: Identities,
        stop: Callable[[], None],
    ) -> None:
        self.removal = removed(core.member.raft.id, config.directories)
        self._identities = identities
        self.retirement = Retirement()
        self.stop = stop
        self._core = core
        self._cluster = core.cluster
        self._own_id = core.member.raft.id
        self._transport = transport
        self._router = router
        self._restriction: Restriction | None = None
        self._stopping = False
        self._removal_logged = False
        self._known_level = 0

    def changed(self) -> None:
        """React to a changed member list, Raft configuration or cluster level."""
        cluster = self._cluster
        core = self._core
        if cluster.decided_level != self._known_level:
            self._known_level = cluster.decided_level
            fields = {"cluster-level": cluster.decided_level, "supported-level": LEVEL}
            log.info("cluster level", extra=fields)
        self._transport.set_peers({i: info.peer_urls for i, info in cluster.members.items()})
        self._restrict_clients()
        if self._own_id in cluster.removed:
            self.retirement.applied(core.loop.time())
        self._identities.changed()

    def _restrict_clients(self) -> None:
        displacement = self._identities.displacement
        restriction: Restriction | None = None
        if displacement.founders:
            restriction = displacement.refuse_data
        elif self._core.member.raft.is_learner:
            restriction = require_voter
        if restriction != self._restriction:
            self._restriction = restriction
            self._router.restrict(restriction)

    def told_removed(self, by: int) -> None:
        """Note that another member refuses this one because it was removed."""
        self.retirement.refused_by(by, self._core.loop.time())

    def decide_level(self) -> None:
        """As leader, raise the cluster level if all members are connected and support that."""
        member = self._core.member
        if member.is_leader:
            supported = {**self._transport.stats.levels, self._own_id: LEVEL}
            level = self._cluster.level_due(supported)
            if level is not None:
                member.propose_as_leader(Kind.CLUSTER_LEVEL, encode_level(level), level)

    def tick(self, now: float) -> None:
        """Raise the cluster level if possible, and advance this member's own removal (CLU-11)."""
        self.decide_level()
        self._identities.tick(now)
        self._restrict_clients()
        retirement = self.retirement
        voters = [info.id for info in self._cluster.voters() if info.id != self._own_id]
        retirement.note_leader(self._core.member.raft.leader, voters)
        if not retirement.noticed or self._stopping:
            return
        if not self._removal_logged:
            self._removal_logged = True
            log.error("%s", self.removal, extra={"member_id": f"{self._own_id:x}"})
        if retirement.due(voters, now):
            self._stopping = True
            self.stop()
        elif not retirement.serves(now):
            self.end_service()

    def standing(self, peer: int) -> Standing:
        if peer in self._cluster.members:
            return Standing.MEMBER
        if peer not in self._cluster.removed:
            return Standing.STRANGER
        return Standing.REMOVED if self._core.member.refuses(peer) else Standing.BARRED

    def pages(self) -> Pages:
        """Return the HTTP pages of the peer port (HTP-06, HTP-15)."""
        return {"/members": self._members, "/version": self._version}

    async def _members(self) -> Page:
        # Catch up first: the caller may have been added by an entry that is not applied here yet.
        with contextlib.suppress(EtcdError, TimeoutError):
            if self._core.member.raft.leader:
                async with asyncio.timeout(FRESH_S):
                    await self._core.read_index()
        listed = self._cluster.members.items()
        recorded = ((i, *info.dir_incarnation) for i, info in listed if info.dir_incarnation)
        headers = {
            "X-Etcd-Cluster-Id": f"{self._cluster.cluster_id:x}",
            PEER_PROTOCOL_HEADER: VERSION,
            CLUSTER_LEVEL_HEADER: str(self._cluster.level),
            CLUSTER_INCARNATION_HEADER: f"{self._identities.cluster_incarnation:x}",
            SEED_HEADER: self._identities.seed,
            DIR_INCARNATIONS_HEADER: " ".join("{:x}:{:x}:{:x}".format(*each) for each in recorded),
            CONNECTED_HEADER: " ".join(f"{peer:x}" for peer in self._transport.stats.connected),
        }
        members = [_json_member(info) for _, info in sorted(self._cluster.members.items())]
        return Page(json.dumps(members, separators=(",", ":")).encode() + b"\n", headers)

    async def _version(self) -> Page:
        document = versions(self._cluster.version)
        return Page(json.dumps(document, separators=(",", ":")).encode(), {})


def _json_member(info: MemberInfo) -> dict[str, object]:
    """Return a member as etcd's ``/members`` shows it, without empty fields."""
    member: dict[str, object] = {"id": info.id, "peerURLs": info.peer_urls}
    if info.is_learner:
        member["isLearner"] = True
    if info.name:
        member["name"] = info.name
    if info.client_urls:
        member["clientURLs"] = info.client_urls
    return member
