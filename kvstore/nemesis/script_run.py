"""Runs the script of one fault on real members, in the caller's thread."""

import contextlib
import time
from typing import Final

from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.nemesis.kind import Kind
from kvstore.nemesis.real_scene import RealScene
from kvstore.nemesis.scene import Wait

_POLL_S: Final = 0.02


class ScriptRun:
    """`begin` runs the script until its injection, and `end` runs the rest.

    Both raise whatever the script raises. Call `close` in any case.
    """

    def __init__(self, kind: Kind, scene: RealScene) -> None:
        self.kind = kind
        self.scene = scene
        self.injection: Injection | None = None
        scene.name = kind.name
        self._script = kind.script(scene)
        self._is_closed = False

    def begin(self) -> Injection:
        self.injection = self._next_injection()
        assert self.injection is not None, f"{self.kind.name} yields no injection"
        return self.injection

    def end(self) -> None:
        assert self.injection is not None
        try:
            second = self._next_injection()
            assert second is None, f"{self.kind.name} yields more than one injection"
        finally:
            self.injection.heal()

    def close(self) -> None:
        """Stop the script's threads and helper processes, without healing the members.

        If the run is interrupted, another thread may call this during `begin` or `end`.
        """
        self._is_closed = True
        with contextlib.suppress(ValueError):  # another thread is running the script
            self._script.close()
        self.scene.cleanup.close()

    def _next_injection(self) -> Injection | None:
        for step in self._script:
            if isinstance(step, Wait):
                self._wait(step)
            if self._is_closed:
                self.close()  # the script may have started something since
                raise FaultMissed("the run was interrupted")
            if isinstance(step, Injection):
                return step
        return None

    def _wait(self, wait: Wait) -> None:
        end = time.monotonic() + wait.seconds
        while (left_s := end - time.monotonic()) > 0:
            if wait.until() or self.scene.stopped() or self._is_closed:
                return
            time.sleep(min(left_s, _POLL_S))
