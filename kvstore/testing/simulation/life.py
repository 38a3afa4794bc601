"""The state that the threads and event loops of a process share, from its start to its end."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvstore.testing.simulation.unheard import Failures
from kvstore.testing.world.loop import Loop, Process

if TYPE_CHECKING:
    from kvstore.testing.simulation.event_loop import ProgramLoop

T = TypeVar("T")

LATE_S: Final = 0.001
"""Most that a timer is late. So a seed decides which of two that are due together runs first."""


class Thread:
    """The identity of a simulated thread.

    Attributes:
        number: 0 for the main thread.
        event_loop: what `asyncio.set_event_loop` has set.
        public: its `threading.Thread`, once the program has asked for that.
        locals: its attributes of each `threading.local`, by that object's id.
    """

    def __init__(self, life: Life, name: str) -> None:
        self.life, self.name, self.number = life, name, life.threads_made
        life.threads_made += 1
        self.event_loop: Any = None
        self.public: Any = None
        self.locals: dict[int, tuple[object, dict[str, Any]]] = {}


class Life:
    """One life of a process.

    Attributes:
        owner: the `Process`; None for the simulation's own loops.
        loops: its event loops that are open or still have tasks, oldest first.
        greenlets: those of its threads and blocked loops that have not ended.
        carry: runs the callbacks of its loops once it has threads; see `stalls`.
        killed: it was ended by force, so none of its code may run again.
        on_exit: each frees what the system frees when a process ends.
        on_burial: each removes what must not outlast the run.
    """

    def __init__(self, world: Loop, name: str, pid: int) -> None:
        self.state = Process()
        self.owner: Any = None
        self.chance = Random(f"{world.seed}/{name}/{pid}")
        self._timed_at, self._timers_from = -1.0, 0.0
        self.loops: list[ProgramLoop] = []
        self.greenlets: dict[Any, None] = {}
        self.failures = Failures(world)
        self.threads_made = 0
        self.main_thread = Thread(self, "MainThread")
        self.carry: Callable[[ProgramLoop, Callable[[], None]], None] | None = None
        self.killed = False
        self.on_exit: list[Callable[[], None]] = []
        self.on_burial: list[Callable[[], None]] = []
        self._parts: dict[object, Any] = {}

    def lateness_s(self, now: float) -> float:
        """Return that of a new timer. Timers of equal length keep their order, as real ones do."""
        if now != self._timed_at:
            self._timed_at = now
            self._timers_from = max(self._timers_from, now + self.chance.random() * LATE_S)
        return self._timers_from - now

    def own(self, kind: Callable[[Life], T]) -> T:
        """Return this life's only instance of a class, and make it if there is none."""
        part: T | None = self._parts.get(kind)
        if part is None:
            part = self._parts[kind] = kind(self)
        return part

    def tasks(self) -> list[Any]:
        """Return the tasks of all its loops that have not ended."""
        return [task for loop in self.loops for task in loop.tasks]

    def exit(self) -> None:
        """Free its locks and files."""
        for free in self.on_exit:
            free()
