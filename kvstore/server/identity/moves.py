"""Members whose directories have started under other peer URLs than the member list has.

Such a directory may be a stale copy, so it usually waits until the others have committed its claim
without it (`claims`). If a majority has moved, nobody can do that, and they all go on at once.
Should they be copies after all, they begin a branch (`branches`).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from kvstore.server.config.config import DEFAULT_LISTEN_PEER_URL, Config
from kvstore.server.formats import CLAIMS_LEVEL
from kvstore.server.identity.claims import Claims
from kvstore.server.identity.founding import SEEN_S
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.values import Identity, Introduction
from kvstore.server.members.claim import Claim
from kvstore.server.rpc.core import Core

MAX_PASSED_ON: Final = 16
MAX_URL_BYTES: Final = 300
"""Limits on the URLs that an introduction passes on, because it must stay below 64 KiB."""


class Moves:
    """Decides when a moved member may take part, and where to look for others that have moved."""

    def __init__(self, config: Config, core: Core, processes: Processes, claims: Claims) -> None:
        self._config = config
        self._cluster = core.cluster
        self._clock = core.loop.time
        self._id = core.member.raft.id
        self._processes = processes
        self._claims = claims
        self._moved: dict[int, tuple[Claim, float]] = {}
        """Member id -> the claim of its moved directory, and when that was seen last."""
        self._passed_on: dict[int, str] = {}
        """Member id -> the URL under which another member works with it."""

    def is_unexplained(self, member_id: int, identity: Identity) -> bool:
        """Return whether a directory has moved, and the member list does not know of that."""
        info = self._cluster.members.get(member_id)
        recorded = info is not None and info.claim == identity.claim
        return identity.moved and not recorded and not self._is_listed(member_id, identity.urls)

    def must_wait(self, own: Identity, peer: int, theirs: Introduction) -> bool:
        """Return whether another member may take part only once its claim is committed."""
        if not self._may_be_a_copy(peer, theirs):
            return False
        # An original that has fallen silent may be serving behind a partition. Its clone would then
        # draw this member into a second quorum.
        original_may_run = self._processes.may_be_running(peer) not in (0, theirs.process)
        if original_may_run or not self._processes.is_preferred(peer, theirs.process):
            return True
        self._moved[peer] = theirs.identity.claim, self._clock()
        return not self._majority_has_moved(own)

    def _may_be_a_copy(self, peer: int, theirs: Introduction) -> bool:
        """Return whether a directory has moved, and nothing shows that it is the member's own."""
        return (
            peer in self._cluster.members
            and self._processes.living(peer) != theirs.process  # else it is accepted already
            and self._cluster.level >= CLAIMS_LEVEL
            and self.is_unexplained(peer, theirs.identity)
            and self._claims.granted(peer) != theirs.identity.claim.token
            and not self._processes.is_at_listed_url(peer, theirs.process)
        )

    def _majority_has_moved(self, own: Identity) -> bool:
        members, now = self._cluster.members, self._clock()
        self._moved = {
            peer: (claim, at)
            for peer, (claim, at) in self._moved.items()
            if peer in members and members[peer].claim != claim
            if now < at + SEEN_S or self._processes.living(peer)
        }
        moved = {*self._moved, self._id} if self.is_unexplained(self._id, own) else {*self._moved}
        voters = {info.id for info in self._cluster.voters()}
        return 2 * len(moved & voters) > len(voters)

    def _is_listed(self, member_id: int, urls: Iterable[str]) -> bool:
        info = self._cluster.members.get(member_id)
        return info is not None and not set(urls).isdisjoint(info.peer_urls)

    # Two members that have both moved cannot dial each other at their listed URLs.

    def to_pass_on(self, accepted: Mapping[int, Identity]) -> tuple[tuple[int, str], ...]:
        """Return (member id, URL) of the accepted members. The receiver's list may be older."""
        found = (
            (peer, identity.urls[0])
            for peer, identity in accepted.items()
            # A restart need not have the flag.
            if identity.urls and identity.urls[0] != DEFAULT_LISTEN_PEER_URL
            if len(identity.urls[0].encode()) <= MAX_URL_BYTES
        )
        return tuple(islice(found, MAX_PASSED_ON))

    def hear(self, theirs: Introduction) -> None:
        """Note the URLs that an accepted member passes on."""
        self._passed_on |= {i: url for i, url in theirs.elsewhere if i in self._cluster.members}

    def other_urls(self, own: Identity) -> dict[int, list[str]]:
        """Return further URLs at which to dial each member. One that has not moved needs none,
        because the others dial it."""
        if self._is_listed(self._id, own.urls) or own.urls == (DEFAULT_LISTEN_PEER_URL,):
            self._passed_on.clear()
            return {}
        members, initial = self._cluster.members, dict(self._config.initial_cluster)
        flag_is_updated = initial.get(self._config.name) == own.urls
        listed = [url for info in members.values() for url in info.peer_urls]
        swapped = not set(own.urls).isdisjoint(listed)
        return {
            peer: [
                *([self._passed_on[peer]] if peer in self._passed_on else ()),
                *(initial.get(info.name, ()) if flag_is_updated else ()),
                *(url for url in listed if swapped and url not in own.urls),
            ]
            for peer, info in members.items()
        }
