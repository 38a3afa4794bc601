"""Faults on the program under test."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Callable, Sequence
from typing import Final, Protocol

from jepsen.chaos.faults.base import Done, Fault, NothingToHit
from kvstore.testing import FaultMissed
from kvstore.testing.calls import aims
from kvstore.testing.calls.activity import Activity, Breakpoint, Claim, Write

_POLL_S: Final = 0.02


class Pausable(Protocol):
    """A copy of the program."""

    name: str
    running: bool

    def signal(self, number: signal.Signals) -> None: ...

    def crash(self) -> None: ...


class OnCopy(Fault):
    """A fault on a copy. The trial sets the attributes."""

    copies: Sequence[Pausable] = ()
    activity: Activity
    may_revoke = False
    """Whether the run's faults include expire-lease."""
    _paused: Pausable | None = None

    def _named(self, caller: str) -> Pausable | None:
        name = caller or "program"
        return next((copy for copy in self.copies if copy.name == name and copy.running), None)

    def _any(self) -> Pausable:
        if not (running := [copy for copy in self.copies if copy.running]):
            raise NothingToHit
        return self.random.choice(running)

    def _pause(self, copy: Pausable) -> None:
        self._paused = copy
        copy.signal(signal.SIGSTOP)

    def abandon(self) -> None:
        if self._paused is not None:
            self._paused.signal(signal.SIGCONT)


class PauseCopy(OnCopy):
    """Freeze one copy of the program with SIGSTOP, for three times as long as other faults last."""

    name = "pause-copy"
    needs = "a running copy"
    length = 3.0
    outlasts_leases = True

    def begin(self) -> Done:
        self._pause(copy := self._any())
        return Done([copy.name], effect=1)


class Aimed(OnCopy):
    """A fault that waits for a write of a copy, and stops it in the proxy."""

    length = 0.0
    _release: Callable[[], None] = staticmethod(lambda: None)

    def _wait(self, done: Callable[[], object], seconds: float) -> None:
        sleep = threading.Event().wait
        for _ in range(round(seconds / _POLL_S)):
            if done() or self.stopped():
                return
            sleep(_POLL_S)

    def _aim(self, point: Breakpoint, seconds: float, *, forward: bool) -> Write | None:
        """Return the write that was stopped, if one came in time."""
        assert self.cluster.calls is not None
        self._release = self.cluster.calls.stop_at(point, forward=forward)
        self._wait(lambda: point.hit, seconds)
        if point.hit is None:
            self._release()
        return point.hit

    def abandon(self) -> None:
        self._release()
        super().abandon()


class PauseHolder(Aimed):
    """Freeze the holder of a lock or leased key at its next write, until it is replaced."""

    name = "pause-holder"
    needs = "a leased key"

    def begin(self) -> Done:
        def pause(write: Write) -> bool:
            if copy := self._named(write.caller):
                self._pause(copy)
            return copy is not None

        seconds = aims.HOLDER_AIM_S if self.activity.works_under_claims else aims.AIM_S
        write = self._aim(aims.before_a_write(pause), seconds, forward=True)
        self._claim = write.claim if write and write.claim else self._pause_without_a_write()
        assert self._paused is not None
        detail = aims.holding(self._claim) + ("" if write else ", but not at a write")
        return Done([self._paused.name], detail, effect=1)

    def _pause_without_a_write(self) -> Claim:
        """A lock may protect something outside the cluster."""
        for claim in self.activity.exclusive_first():
            if copy := self._named(claim.caller):
                self._pause(copy)
                return claim
        raise NothingToHit

    def end(self, done: Done) -> None:
        claim = self._claim
        if claim.ttl_s > aims.MAX_LEASE_S and self.may_revoke:
            with contextlib.suppress(FaultMissed):
                self.cluster.expire_lease(claim.lease)
                done.detail += ", which is expired early"
        self._wait(lambda: claim.ended, claim.ttl_s + aims.EXPIRY_S)
        self._wait(lambda: self.activity.taken_over(claim), aims.TAKEOVER_S)
        self._wait(bool, aims.SETTLE_S)
        self._release()
        self._wait(bool, aims.SETTLE_S)


class KillCopy(Aimed):
    """Kill a copy with SIGKILL, between two writes if it makes any, and start it again."""

    name = "kill-copy"
    needs = "a running copy"

    def begin(self) -> Done:
        def kill(write: Write) -> bool:
            if copy := self._named(write.caller):
                copy.crash()
            return copy is not None

        aimed = self.activity.chains
        if aimed and (write := self._aim(aims.between_writes(kill), aims.AIM_S, forward=False)):
            return Done([write.caller or "program"], aims.BETWEEN_WRITES, effect=1)
        (copy := self._any()).crash()
        return Done([copy.name], effect=1)
