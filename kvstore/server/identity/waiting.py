"""Finds out why a member has no leader, and logs the step that helps in that state."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kvstore.server.config.config import Config
from kvstore.server.identity import advice
from kvstore.server.identity.founding import SEEN_S
from kvstore.server.identity.values import Identity
from kvstore.server.problems import REPEAT_S
from kvstore.server.rpc.core import Core
from raft import untagged

log = logging.getLogger("server")

PATIENCE_S: Final = 5.0
"""Time without a leader after which a member says what it waits for."""
ELECTIONS: Final = 4
"""The same in election timeouts, if that is longer: enough for a split vote and a second try."""
MEET_S: Final = SEEN_S * 2 / 3
"""Time between new introductions while there is no leader. Each comes before the last expires."""


class Reason(StrEnum):
    """Why a member does not take part. The values are labels of a metric."""

    NEW = "new"
    """Its directory has yet to be admitted."""
    MOVED = "moved"
    BRANCH = "branch"
    """The members that have a quorum are on another branch."""


@dataclass(frozen=True, slots=True)
class Heard:
    """The facts from the last introduction of a member."""

    urls: tuple[str, ...]
    has_quorum: bool
    other_branch: bool
    waits: Reason | None
    """Why this member lets it wait."""


class Waiting:
    """See the module docstring.

    Attributes:
        reason: why this member waits, if it does so for more than a quorum.
        others_serve: whether it waits beside members that have a quorum.
        advice: the step that helps now; empty while there is a leader.
        on_waiting: called again and again while it waits.
    """

    def __init__(self, config: Config, core: Core, meet_again: Callable[[], None]) -> None:
        """Args: meet_again: has the connected members introduce themselves once more."""
        self.reason: Reason | None = None
        self.others_serve = False
        self.on_waiting: Callable[[], None] = lambda: None
        self._config = config
        self._core = core
        self._heard: dict[int, tuple[Heard, float]] = {}
        self._meet_again = meet_again
        self._led_at = self._met_at = core.loop.time()
        self.advice, self._log_at = "", 0.0

    def hear(self, peer: int, heard: Heard) -> None:
        if peer in self._core.cluster.members or heard.has_quorum:
            # Strangers share one place, because any number of them may come.
            place = peer if peer in self._core.cluster.members else 0
            self._heard[place] = heard, self._core.loop.time()

    def members(self) -> dict[int, Reason]:
        """Return the members that are known to wait, this one included."""
        found = {peer: each.waits for peer, (each, _) in self._heard.items() if peer and each.waits}
        return found | ({self._core.member.raft.id: self.reason} if self.reason else {})

    def tick(self, now: float, own: Identity, *, moved: bool, cluster_exists: bool) -> None:
        """Update the attributes, and log the advice when it has changed.

        Args:
            moved: this directory has moved, and the member list does not know of that.
            cluster_exists: it has no history, and has met a member with one.
        """
        self._heard = {i: (each, at) for i, (each, at) in self._heard.items() if now < at + SEEN_S}
        if self._core.member.raft.leader:
            self._led_at, self.reason, self.others_serve, self.advice = now, None, False, ""
            return
        if now > max(self._led_at, self._met_at) + MEET_S:
            # They may have found a quorum without this member since they connected, or a branch.
            self._met_at = now
            self._meet_again()
        heard = [each for each, _ in self._heard.values()]
        serving_apart = [each for each in heard if each.has_quorum and each.other_branch]
        left_behind = bool(serving_apart)
        patience_s = max(PATIENCE_S, ELECTIONS * self._core.election_s)
        if now < self._led_at + patience_s and not left_behind:
            return
        self.others_serve = any(each.has_quorum for each in heard)
        if left_behind:
            urls = sorted(url for each in serving_apart for url in each.urls)
            self.reason, text = Reason.BRANCH, advice.left_behind(self._config.directories, urls)
        elif own.history is None:
            self.reason = Reason.NEW
            text = advice.not_admitted(
                own, cluster_exists=cluster_exists, others_serve=self.others_serve
            )
        elif moved:
            self.reason, text = Reason.MOVED, self._for_moved(own)
        else:
            self.reason, text = None, self._for_quorum(heard)
        self.on_waiting()
        if text != self.advice:
            # A change may be progress, such as a member's return. Give the election its time.
            is_first = not self.advice or left_behind
            self.advice, self._log_at = text, now + (0 if is_first else patience_s / 2)
        if now >= self._log_at:
            self._log_at = now + REPEAT_S
            log.log(logging.ERROR if left_behind else logging.WARNING, "%s", text)

    def _for_moved(self, own: Identity) -> str:
        own_id, members = self._core.member.raft.id, self._core.cluster.members
        if self.others_serve:
            return advice.moved(advice.update_steps(own_id, own.urls, members.values()))
        info = members.get(own_id)
        return advice.moved_without_quorum(info.peer_urls if info else ())

    def _for_quorum(self, heard: list[Heard]) -> str:
        if self.others_serve:
            return advice.OTHERS_SERVE
        if moved := [peer for peer, reason in self.members().items() if reason is Reason.MOVED]:
            return advice.others_have_moved(moved)
        entries = self._core.member.raft.log
        return advice.no_quorum(
            untagged(entries.last_term),
            entries.last_index,
            branches=any(each.other_branch for each in heard),
        )
