"""The interface for injecting faults into the links between members.

There are two networks: `kvstore.cluster.proxies.links.proxy.Links`, proxies that need no
privileges, and `kvstore.cluster.proxies.links.namespaces.Namespaces`, a kernel network that needs
root.
"""

from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Protocol

from kvstore.cluster.proxies.links.proxy import Link


class Ability(Enum):
    """Abilities that not every network has."""

    DELAY = "delay"


class Network(Protocol):
    """Directed links between members, known by their numbers, and to `CLIENTS`."""

    def change(self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], None]) -> None:
        """Change directed links, all at the same moment."""

    def heal(self) -> None:
        """Remove all faults from all links."""

    def cuts(self) -> set[tuple[int, int]]:
        """Return the directed links that are cut."""

    def held(self) -> Mapping[tuple[int, int], int]:
        """Return the bytes that each directed link held back, delayed or lost: proof of a fault."""

    def reset(self, member: int, dialer: int | None = None) -> int:
        """Break all connections of a member (or those that `dialer` opened); return how many."""

    def lose(self, member: int) -> int:
        """Make all connections between a member and others half-open; return how many."""

    def lacks(self, ability: Ability) -> str:
        """Return why the network lacks an ability, or "" if it has it."""

    def set_pid(self, member: int, pid: int) -> None:
        """Set a member's current process."""

    def close(self) -> None:
        """Take the network down."""
