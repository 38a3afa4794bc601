"""Puts faults on calls in force, for the proxy of real clusters and that of the simulation."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from kvstore.testing.calls.activity import Activity, Breakpoint
from kvstore.testing.calls.call import Shared
from kvstore.testing.calls.cuts import WatchCut
from kvstore.testing.calls.rules import Rule, touches
from kvstore.testing.calls.watches import Watch
from kvstore.testing.recording.recorder import Recorder
from kvstore.testing.recording.run import Change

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

    def follow(self, recorder: Recorder, activity: Activity) -> None:
        """Record all calls from now on, and show them to an activity."""
        self._shared.recorder, self._shared.activity = recorder, activity

    def recorded(self, read: Callable[[Recorder], T]) -> T:
        """Use the recorder while no call changes it."""
        assert self._shared.recorder is not None
        return self._call(partial(read, self._shared.recorder))

    def changed(self, change: Change) -> None:
        """Record an event of the store, and show it to the activity."""
        recorder, activity = self._shared.recorder, self._shared.activity
        assert recorder is not None and activity is not None
        recorder.change(change)
        if change.key in activity.claims:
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

    def cut(self, prefix: bytes, delay_s: float, again: int) -> tuple[WatchCut, Callable[[], None]]:
        """Begin to end the watch streams on a prefix; also return the function that stops it."""
        cut = self._call(partial(WatchCut, self._shared, prefix, delay_s, again))
        return cut, partial(self._heal, cut.stop)

    def expire_tokens(self) -> int:
        """Expire all tokens that clients have; return how many."""
        return self._call(self._shared.tokens.expire)
