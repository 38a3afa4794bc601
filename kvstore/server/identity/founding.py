"""How the members of a new cluster agree on a history, before any of them runs Raft.

A founder that sees a majority of founders pledges itself to the one with the lowest id that has
pledged to nobody. The one that collects a majority of pledges draws the history, and names all
founders that it sees. A pledge is durable, and ends only when its receiver is seen to have given up
or finished. So directories that could have had one history do not end up with two.

Safety does not depend on this agreement: a directory has one history for good, and members of
different ones refuse each other. The trade-off: if the receiver is lost between a pledge and the
founding, which is a matter of milliseconds, the others wait for it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Final

from kvstore.server.identity.values import History, Identity

SEEN_S: Final = 3.0
"""How long an introduction counts. Members that are not connected repeat it ten times a second."""


class Founding:
    """The view of one founder."""

    def __init__(self, own_id: int, founders: Collection[int]) -> None:
        self._own_id = own_id
        self._founders = frozenset(founders)
        self._seen: dict[int, tuple[Identity, float]] = {}
        self._put_off_until = 0.0

    def see(self, peer: int, identity: Identity, now: float) -> None:
        """Note how another member has introduced itself."""
        if peer in self._founders:
            self._seen[peer] = identity, now

    def put_off(self, now: float) -> None:
        """Found nothing for a while, because another member has data that this cluster may need."""
        self._put_off_until = now + SEEN_S

    def is_put_off(self, now: float) -> bool:
        return now < self._put_off_until

    def step(self, own: Identity, now: float, draw: Callable[[], int]) -> Identity:
        """Return this founder's next identity, which must be durable before anybody sees it."""
        if own.seed is None:
            return own
        seed = own.seed
        seen = {peer: each for peer, (each, at) in self._seen.items() if now < at + SEEN_S}
        if own.pledge is not None:
            if _binds(own.pledge, seen):
                return own
            own = replace(own, pledge=None)
        peers = {i: each for i, each in seen.items() if each.history is None and each.seed == seed}
        present, majority = {**peers, self._own_id: own}, len(self._founders) // 2 + 1
        if len(present) < majority or self.is_put_off(now):
            return own
        lowest = min(member for member, each in present.items() if each.pledge is None)
        pledge = lowest, present[lowest].claim.token
        if lowest != self._own_id:
            self._seen.clear()  # those who pledged to this one are about to choose again
            return replace(own, pledge=pledge)
        if 1 + sum(each.pledge == pledge for each in peers.values()) < majority:
            return own
        named = tuple(sorted((member, each.claim.token) for member, each in present.items()))
        return replace(own, history=History(draw(), seed=seed, founders=named))


def _binds(pledge: tuple[int, int], seen: dict[int, Identity]) -> bool:
    """Return whether the receiver of a pledge may still count on it."""
    member, token = pledge
    found = seen.get(member)
    return found is None or (found.claim.token, found.pledge, found.history) == (token, None, None)
