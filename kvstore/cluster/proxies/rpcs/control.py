"""Activates faults on calls. The real and the simulated proxy share this code."""

from collections.abc import Callable
from functools import partial

from kvstore.cluster.proxies.rpcs.attempts import Chooser
from kvstore.cluster.proxies.rpcs.call import Shared
from kvstore.cluster.proxies.rpcs.cuts import WatchCut
from kvstore.cluster.proxies.rpcs.interceptor import Interceptor
from kvstore.cluster.proxies.rpcs.rules import touches
from kvstore.cluster.proxies.rpcs.watches import Watch
from kvstore.cluster.recording.run import Change


class Control(Interceptor[Shared]):
    """The fault proxy's controls, independent of sockets. Any thread may call its methods."""

    def __init__(self) -> None:
        super().__init__(Shared())

    def consult(self, chooser: Chooser) -> None:
        """Show all calls to `chooser` from now on, and let it fail them. Call it after `follow`."""
        self._shared.chooser = chooser

    def changed(self, change: Change) -> None:
        """Record an event of the store, and report it to `Activity`."""
        recorder = self._shared.recorder
        activity = self._shared.activity
        assert recorder is not None and activity is not None
        recorder.change(change)
        if change.key in activity.leased_keys:
            self._call_if_open(partial(activity.on_change, change))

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
        return watches, partial(self._call_if_open, resume)

    def compact(self, watches: list[Watch], revision: int, name: str = "compact-watch") -> int:
        """End the silent watches that need a revision below `revision`; return how many."""
        streams = self._shared.watch_streams
        ended = (w.stream in streams and w.stream.compact(w, revision, name) for w in watches)
        return self._call(lambda: sum(ended))

    def cut(self, prefix: bytes, delay_s: float, again: int) -> tuple[WatchCut, Callable[[], None]]:
        """Start cutting watch streams on a prefix; return the fault and a function to stop it."""
        cut = self._call(partial(WatchCut, self._shared, prefix, delay_s, again))
        return cut, partial(self._call_if_open, cut.stop)

    def expire_tokens(self) -> int:
        """Expire all tokens that clients have; return how many."""
        return self._call(self._shared.tokens.expire)
