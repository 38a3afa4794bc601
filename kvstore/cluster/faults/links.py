"""The changes that faults have made to links."""

import threading
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from kvstore.cluster.faults.injection import FaultUnavailable, Injection, Injections
from kvstore.cluster.proxies.links.proxy import Link


class Links(Protocol):
    """The part of a `Network` that the faults of real and simulated clusters use."""

    def change(self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], None]) -> None: ...
    def held(self) -> Mapping[tuple[int, int], int]: ...
    def cuts(self) -> set[tuple[int, int]]: ...


def cut_link(link: Link) -> None:
    link.cut = True


class _Change(NamedTuple):
    pairs: set[tuple[int, int]]
    apply: Callable[[Link], None]


class LinkFaults:
    """The link faults in force, so that healing one leaves others on the same link intact.

    `network` returns None if the cluster has no links, or has been closed.
    """

    def __init__(self, network: Callable[[], Links | None], injections: Injections) -> None:
        self._network = network
        self._injections = injections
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
        if (network := self._network()) is None:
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
        injection = self._injections.add(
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

            if (network := self._network()) is not None:
                network.change(order, rebuild)
