"""Adapts a copy of the program to the interface that faults use to pause, kill or isolate it."""

import signal
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from kvstore.cluster.proxies.rpcs.proxy import CallProxy
from kvstore.testing.chaos.copies import Copy


@dataclass(frozen=True, slots=True)
class Target:
    """Implements `kvstore.nemesis.scene.Copy`. Any thread may call its methods."""

    copy: Copy
    proxy: CallProxy

    @property
    def name(self) -> str:
        return self.copy.name

    def pause(self) -> Callable[[], None]:
        self.copy.signal(signal.SIGSTOP)
        return partial(self.copy.signal, signal.SIGCONT)

    def crash(self) -> Callable[[], None]:
        self.copy.crash()
        return lambda: None  # the trial starts it again

    def cut(self) -> Callable[[], None]:
        return self.proxy.disconnect(self.name)
