"""The interface from faults to a cluster and a program. Chaos and the simulation provide it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from kvstore.cluster.credentials.admin import Admin
    from kvstore.cluster.faults.injection import Injection, Injections, Target
    from kvstore.cluster.faults.links import LinkFaults
    from kvstore.cluster.proxies.links.proxy import Link
    from kvstore.cluster.proxies.rpcs.control import Control


class Member(Protocol):
    """A member. It is `active` if it runs and is not paused."""

    @property
    def name(self) -> str: ...
    @property
    def learner(self) -> bool: ...
    @property
    def running(self) -> bool: ...
    @property
    def active(self) -> bool: ...


class Links(Protocol):
    """The part of a `Network` that the catalogue's faults use."""

    def change(self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], None]) -> None: ...
    def held(self) -> Mapping[tuple[int, int], int]: ...
    def cuts(self) -> set[tuple[int, int]]: ...


class Backend(Protocol):
    """A real or simulated cluster. `Cluster` documents each attribute and method."""

    root_password: str

    @property
    def members(self) -> Sequence[Member]: ...
    @property
    def numbers(self) -> list[int]: ...
    @property
    def faults(self) -> list[Injection]: ...
    @property
    def calls(self) -> Control | None: ...
    @property
    def links(self) -> Links | None: ...
    @property
    def _admin(self) -> Admin: ...
    @property
    def _injections(self) -> Injections: ...
    @property
    def _link_faults(self) -> LinkFaults: ...

    def leader(self, timeout_s: float = ...) -> int: ...
    def leader_now(self) -> int | None: ...
    def status(self, number: int, timeout_s: float) -> Any: ...
    def kill(self, *targets: Target) -> Injection: ...
    def restart(self, *targets: Target) -> Injection: ...
    def pause(self, target: Target, /) -> Injection: ...
    def snapshot(self) -> Any: ...
    def rollback(self, snapshot: Any) -> Injection: ...


class Copy(Protocol):
    """A process of the program. Each method returns the function that undoes its effect."""

    @property
    def name(self) -> str: ...

    def pause(self) -> Callable[[], None]:
        """Freeze the process."""

    def crash(self) -> Callable[[], None]:
        """Kill the process. Undoing this starts it again."""

    def cut(self) -> Callable[[], None]:
        """Hold back all traffic to and from the process."""
