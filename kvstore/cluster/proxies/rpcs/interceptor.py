"""The common part of the proxies for etcd and kube-apiserver: records, rules, breakpoints."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from kvstore.cluster.proxies.rpcs.activity import Activity, Breakpoint
from kvstore.cluster.proxies.rpcs.rules import Rule
from kvstore.cluster.recording.recorder import Recorder


@dataclass(slots=True)
class Interception:
    """The state that all calls through a proxy share."""

    rules: list[Rule] = field(default_factory=list)
    activity: Activity | None = None
    recorder: Recorder | None = None


class Interceptor[S: Interception](ABC):
    """The base class of both proxies. Any thread may call its public methods."""

    def __init__(self, shared: S) -> None:
        self._shared = shared

    @abstractmethod
    def _call[T](self, function: Callable[[], T]) -> T:
        """Call a function in the proxy's event loop."""

    @abstractmethod
    def _call_if_open(self, undo: Callable[[], None]) -> None:
        """Like `_call`, but do nothing once the proxy is closed."""

    def follow(self, recorder: Recorder, activity: Activity) -> None:
        """Record all calls from now on, and report them to `activity`."""
        self._shared.recorder = recorder
        self._shared.activity = activity

    def recorded[T](self, read: Callable[[Recorder], T]) -> T:
        """Call `read` on the recorder in the proxy's loop, so that no call changes it meanwhile."""
        assert self._shared.recorder is not None
        return self._call(partial(read, self._shared.recorder))

    def forget(self, caller: str) -> None:
        """Tell the activity that a caller's process has ended."""
        if (activity := self._shared.activity) is not None:
            self._call_if_open(partial(activity.forget, caller))

    def stop_at(self, point: Breakpoint, *, forward: bool) -> Callable[[], None]:
        """Set a breakpoint; return a function that removes it and releases its held write."""
        activity = self._shared.activity
        assert activity is not None

        def remove() -> None:
            if point in activity.breakpoints:
                activity.breakpoints.remove(point)
                point.release(forward=forward)

        self._call(partial(activity.breakpoints.append, point))
        return partial(self._call_if_open, remove)

    def add(self, rule: Rule) -> Callable[[], None]:
        """Activate a rule; return a function that removes it."""

        def remove() -> None:
            self._shared.rules.remove(rule)
            rule.healed.set()

        self._call(partial(self._shared.rules.append, rule))
        return partial(self._call_if_open, remove)
