"""Faults on the links between members. Their hits are the bytes that those links held back."""

from __future__ import annotations

import math
import threading
import warnings
from collections.abc import Callable, Iterable, Sequence
from itertools import islice, permutations
from typing import TYPE_CHECKING, NamedTuple

from kvstore.cluster.faults.injection import FaultUnavailable, Injection, Target
from kvstore.cluster.faults.targets import resolve
from kvstore.cluster.proxies.links.proxy import Link

if TYPE_CHECKING:
    from kvstore.cluster.faults.backend import Backend


def partition(self: Backend, *groups: Iterable[Target]) -> Injection:
    """Cut all links between groups of members. Clients still reach every member.

    Args:
        groups: members that can still reach each other. All unlisted members form one more group.

    On a `Cluster` with ``links=False``, `partition`, `cut` and `slow` raise FaultUnavailable.
    """
    if any(isinstance(group, int) for group in groups):
        raise TypeError("groups: each is a list of members, as in partition([0], [1, 2])")
    listed = [[group] if isinstance(group, str) else list(group) for group in groups]
    numbers = iter(resolve(self, *(target for group in listed for target in group)))
    sides = [sorted(set(islice(numbers, len(group)))) for group in listed]
    sides.append(sorted(set(range(len(self.members))).difference(*sides)))
    first, *others = dict.fromkeys(map(tuple, filter(None, sides)))
    detail = " ".join("| " + " ".join(self.members[i].name for i in side) for side in others)
    pairs = {(a, b) for one, other in permutations(sides, 2) for a in one for b in other}
    return self._link_faults.add("partition", first, detail, pairs, _cut)


def cut(self: Backend, from_: Target, to: Target) -> Injection:
    """Cut the link from one member to another. The opposite direction still works.

    Args:
        from_: the sender.
        to: the receiver.
    """
    sender, receiver = resolve(self, from_, to)
    detail = f"-> {self.members[receiver].name}"
    return self._link_faults.add("cut", [sender], detail, {(sender, receiver)}, _cut)


def slow(self: Backend, number: Target, delay_s: float, jitter_s: float = 0.0) -> Injection:
    """Delay all traffic between a member and the other members.

    Args:
        number: the member.
        delay_s: the delay in each direction.
        jitter_s: the maximum random time added to the delay.
    """

    def delay(link: Link) -> None:
        link.delay_s = delay_s
        link.jitter_s = jitter_s

    if isinstance(delay_s, str) or isinstance(jitter_s, str):
        raise ValueError("delay and jitter must be numbers of seconds")
    if math.isnan(delay_s + jitter_s) or min(delay_s, jitter_s) < 0:
        raise ValueError(f"delay and jitter must be 0 or more, not {delay_s} and {jitter_s}")
    [chosen] = resolve(self, number)
    pairs = {pair for pair in permutations(range(len(self.members)), 2) if chosen in pair}
    detail = f"by {delay_s:g} s" + (f", jitter {jitter_s:g} s" if jitter_s else "")
    return self._link_faults.add("slow", [chosen], detail, pairs, delay)


def _cut(link: Link) -> None:
    link.cut = True


class _Change(NamedTuple):
    pairs: set[tuple[int, int]]
    apply: Callable[[Link], None]


class LinkFaults:
    """The link faults in force, so that healing one leaves others on the same link intact."""

    def __init__(self, cluster: Backend) -> None:
        self._cluster = cluster
        self._changes: list[_Change] = []
        self._lock = threading.Lock()

    def any(self) -> bool:
        return bool(self._changes)

    def add(
        self,
        name: str,
        numbers: Sequence[int],
        detail: str,
        pairs: set[tuple[int, int]],
        apply: Callable[[Link], None],
    ) -> Injection:
        """Change directed links. Raises FaultUnavailable."""
        if (network := self._cluster.links) is None:
            raise FaultUnavailable("links")
        change = _Change({(a, b) for a, b in pairs if a != b}, apply)

        def held() -> int:
            return sum(count for pair, count in network.held().items() if pair in change.pairs)

        before = held()
        after = None

        def undo() -> None:
            nonlocal after
            after = held()
            self._remove(change)

        with self._lock:
            network.change(change.pairs, apply)
            self._changes.append(change)
        injection = self._cluster._injections.add(
            name,
            numbers,
            detail,
            unit="byte",
            hits=lambda: (held() if after is None else after) - before,
            undo=undo,
        )
        if not change.pairs:  # not an error: a test may run on clusters of any size
            injection.heal()
            warnings.warn(f"{injection} affects no link", RuntimeWarning, stacklevel=3)
        return injection

    def _remove(self, change: _Change) -> None:
        with self._lock:
            self._changes.remove(change)
            # Rebuild each link in one step, or held bytes would slip through a remaining cut.
            order = list(change.pairs)
            pairs = iter(order)

            def rebuild(link: Link) -> None:
                pair = next(pairs)
                link.heal()
                for other in self._changes:
                    if pair in other.pairs:
                        other.apply(link)

            if self._cluster.links is not None:
                self._cluster.links.change(order, rebuild)
