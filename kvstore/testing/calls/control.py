"""Puts faults on calls in force, for the proxy of real clusters and that of the simulation."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from kvstore.testing.calls.activity import Activity, Breakpoint
from kvstore.testing.calls.call import Shared
from kvstore.testing.calls.record import Record
from kvstore.testing.calls.rules import Rule, touches
from kvstore.testing.calls.watches import Watch
from kvstore.testing.report.program_run import Change

T = TypeVar("T")


class Control(ABC):
    """The part of a proxy that does not depend on sockets. Any thread may call it."""

    def __init__(self) -> None:
        self._shared = Shared()

    @abstractmethod
    def _call(self, function: Callable[[], T]) -> T:
        """Call a function in the proxy's event loop."""

    @abstractmethod
    def _heal(self, undo: Callable[[], None]) -> None:
        """Like `_call`, but do nothing once the proxy is closed."""

    def observe(self, observer: Callable[[Record], None]) -> None:
        """Pass each call's record to a function when the call begins. Its end completes it."""
        self._shared.observe = observer

    def follow(self, activity: Activity) -> None:
        """Show all calls to an activity from now on."""
        self._shared.activity = activity

    def changed(self, change: Change) -> None:
        """Show an event of the store to the activity."""
        if (activity := self._shared.activity) is not None:
            self._heal(partial(activity.on_change, change))

    def forget(self, caller: str) -> None:
        """Tell the activity that a caller's process has ended."""
        if (activity := self._shared.activity) is not None:
            self._heal(partial(activity.forget, caller))

    def stop_at(self, point: Breakpoint, *, forward: bool) -> Callable[[], None]:
        """Set a breakpoint; return the function that ends it, and forwards or drops its write."""
        activity = self._shared.activity
        assert activity is not None

        def remove() -> None:
            if point in activity.breakpoints:
                activity.breakpoints.remove(point)
                point.release(forward=forward)

        self._call(partial(activity.breakpoints.append, point))
        return partial(self._heal, remove)

    def add(self, rule: Rule) -> Callable[[], None]:
        """Put a rule in force; return the function that ends it."""

        def remove() -> None:
            self._shared.rules.remove(rule)
            rule.healed.set()

        self._call(partial(self._shared.rules.append, rule))
        return partial(self._heal, remove)

    def silence(self, name: str, prefix: bytes) -> tuple[list[Watch], Callable[[], None]]:
        """Silence the open watches on a prefix; return them and the function that resumes them."""
        watches: list[Watch] = []
        fault = object()

        def begin() -> None:
            for stream in self._shared.watch_streams:
                watches.extend(w for w in stream.watches() if touches([w.range], prefix))
            for watch in watches:
                watch.stream.silence(watch, fault, name)

        def resume() -> None:
            for watch in watches:
                watch.stream.resume(watch, fault)

        self._call(begin)
        return watches, partial(self._heal, resume)

    def compact(self, watches: list[Watch], revision: int) -> int:
        """End silent watches as compacted; return how many were still open."""
        streams = self._shared.watch_streams
        return self._call(
            lambda: sum(w.stream in streams and w.stream.compact(w, revision) for w in watches)
        )

    def expire_tokens(self) -> int:
        """Expire all tokens that clients have; return how many."""
        return self._call(self._shared.tokens.expire)
