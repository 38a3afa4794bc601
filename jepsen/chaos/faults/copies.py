"""A fault on the program under test."""

from __future__ import annotations

import signal
from collections.abc import Sequence
from typing import Protocol

from jepsen.chaos.faults.base import Done, Fault, NothingToHit


class Pausable(Protocol):
    """A copy of the program."""

    name: str
    running: bool

    def signal(self, number: signal.Signals) -> None: ...


class PauseCopy(Fault):
    """Freeze one copy of the program with SIGSTOP, as a long garbage collection would."""

    name = "pause-copy"
    needs = "a running copy"
    length = 3.0
    copies: Sequence[Pausable] = ()
    _paused: Pausable | None = None

    def begin(self) -> Done:
        if not (running := [copy for copy in self.copies if copy.running]):
            raise NothingToHit
        self._paused = self.random.choice(running)
        self._paused.signal(signal.SIGSTOP)
        return Done([self._paused.name], effect=1)

    def abandon(self) -> None:
        if self._paused is not None:
            self._paused.signal(signal.SIGCONT)
