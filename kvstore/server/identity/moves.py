"""Handles members that start under peer URLs that differ from the member list.

Such a directory may be a stale clone, so it usually waits until the others have committed its
incarnation (`admissions`). If a majority has moved, no quorum can commit that, so the moved members
proceed at once. If they are clones after all, the log forks, which `forks` detects.
"""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from kvstore.server.config.config import DEFAULT_LISTEN_PEER_URL, Config
from kvstore.server.identity.admissions import Admissions
from kvstore.server.identity.processes import Processes
from kvstore.server.identity.values import INTRODUCTION_TTL_S, Identity, Introduction
from kvstore.server.identity.view import View
from kvstore.server.membership.incarnation import DirectoryIncarnation

MAX_RELAYED_URLS: Final = 16
MAX_URL_BYTES: Final = 300
"""Limits on the URLs that an introduction relays, because it must stay below 64 KiB."""


class Moves:
    """Decides when a moved member may take part, and where to look for others that have moved."""

    def __init__(self, processes: Processes, admissions: Admissions) -> None:
        self._processes = processes
        self._admissions = admissions
        self._moved: dict[int, tuple[DirectoryIncarnation, float]] = {}
        """Member id -> the incarnation of its moved directory, and when it was last seen."""
        self._relayed_urls: dict[int, str] = {}
        """Member id -> its URL, as reported by a third member."""

    def must_wait(self, view: View, peer: int, theirs: Introduction) -> bool:
        """Return whether a moved peer must wait until its directory incarnation is committed."""
        if not self._may_be_a_clone(view, peer, theirs):
            return False
        return self._original_may_run(peer, theirs) or not self._completes_majority(view, peer)

    def note_introduction(self, view: View, peer: int, theirs: Introduction) -> None:
        """Count a peer that was not refused towards the majority of moved members, if it moved."""
        if self._may_be_a_clone(view, peer, theirs) and not self._original_may_run(peer, theirs):
            self._moved = self._still_moved(view)
            self._moved[peer] = theirs.identity.dir_incarnation, view.now

    def _may_be_a_clone(self, view: View, peer: int, theirs: Introduction) -> bool:
        """Return whether the peer's directory has moved, with no proof that it is the original."""
        is_member = peer in view.cluster.members
        is_admitted = theirs.identity.cluster_incarnation is not None
        moved = is_admitted and view.has_moved(peer, theirs.identity)
        accepted = self._processes.live_process(peer) == theirs.process
        granted = self._admissions.granted(view, peer) == theirs.identity.dir_incarnation.nonce
        at_listed_url = self._processes.is_at_listed_url(peer, theirs.process)
        return is_member and moved and not (accepted or granted or at_listed_url)

    def _original_may_run(self, peer: int, theirs: Introduction) -> bool:
        # A silent original may still be serving behind a partition. Accepting its clone could then
        # create a second quorum.
        never_ended = self._processes.may_be_running(peer) not in (0, theirs.process)
        return never_ended or not self._processes.is_preferred(peer, theirs.process)

    def _completes_majority(self, view: View, peer: int) -> bool:
        moved = {peer, *self._still_moved(view)}
        if view.has_moved(view.raft.id, view.own):
            moved.add(view.raft.id)
        voters = {info.id for info in view.cluster.voters()}
        return 2 * len(moved & voters) > len(voters)

    def _still_moved(self, view: View) -> dict[int, tuple[DirectoryIncarnation, float]]:
        return {
            peer: (incarnation, at)
            for peer, (incarnation, at) in self._moved.items()
            if view.recorded(peer) != incarnation
            if view.now < at + INTRODUCTION_TTL_S or self._processes.live_process(peer)
        }

    def note_urls(self, view: View, theirs: Introduction) -> None:
        """Remember the URLs of third members that an accepted peer relays."""
        self._relayed_urls |= {i: url for i, url in theirs.elsewhere if i in view.cluster.members}

    def other_urls(self, view: View, config: Config) -> dict[int, list[str]]:
        """Return further URLs at which to dial each peer, which may have moved too. If this member
        has not moved, it needs none, because its peers can dial it."""
        own = view.own
        members = view.cluster.members
        initial = dict(config.initial_cluster)
        if view.is_listed_at(view.raft.id, own.urls) or own.urls == (DEFAULT_LISTEN_PEER_URL,):
            self._relayed_urls.clear()
            return {}
        flag_is_updated = initial.get(config.name) == own.urls
        listed = [url for info in members.values() for url in info.peer_urls]
        swapped = not set(own.urls).isdisjoint(listed)
        return {
            peer: [
                *([self._relayed_urls[peer]] if peer in self._relayed_urls else ()),
                *(initial.get(info.name, ()) if flag_is_updated else ()),
                *(url for url in listed if swapped and url not in own.urls),
            ]
            for peer, info in members.items()
        }


def urls_to_relay(accepted: Mapping[int, Identity]) -> tuple[tuple[int, str], ...]:
    """Return (member id, URL) of the accepted peers, for a receiver with an older member list."""
    urls = (
        (peer, identity.urls[0])
        for peer, identity in accepted.items()
        # Skip the default URL: a restart may omit --initial-advertise-peer-urls.
        if identity.urls and identity.urls[0] != DEFAULT_LISTEN_PEER_URL
        if len(identity.urls[0].encode()) <= MAX_URL_BYTES
    )
    return tuple(islice(urls, MAX_RELAYED_URLS))
