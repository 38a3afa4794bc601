"""The state that the threads and event loops of a process share, from its start to its end."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvstore.testing.simulation.unretrieved import Failures
from kvstore.testing.world.loop import Loop, Process

if TYPE_CHECKING:
    from kvstore.testing.simulation.event_loop import ProgramLoop

T = TypeVar("T")

MAX_LATENESS_S: Final = 0.001
"""Maximum random lateness of a timer, so that the seed orders timers that are due together."""


class Thread:
    """The identity of a simulated thread.

    Attributes:
        number: 0 for the main thread.
        event_loop: what `asyncio.set_event_loop` has set.
        thread_object: its `threading.Thread`, once the program has asked for that.
        locals: its attributes of each `threading.local`, by that object's id.
    """

    def __init__(self, incarnation: Incarnation, name: str) -> None:
        self.incarnation, self.name, self.number = incarnation, name, incarnation.threads_made
        incarnation.threads_made += 1
        self.event_loop: Any = None
        self.thread_object: Any = None
        self.locals: dict[int, tuple[object, dict[str, Any]]] = {}


class Incarnation:
    """One run of a process, from its start to its exit or kill.

    Attributes:
        owner: the `Process`; None for the simulation's own loops.
        loops: its event loops that are open or still have tasks, oldest first.
        greenlets: the live greenlets of its threads and blocked loops.
        run_in_greenlet: runs the callbacks of its loops once it has threads; see `stalls`.
        killed: it was ended by force, so none of its code may run again.
        on_exit: callbacks that release what the kernel would release at exit.
        on_teardown: callbacks that remove files and other leftovers at the end of the run.
    """

    def __init__(self, world: Loop, name: str, pid: int) -> None:
        self.state = Process()
        self.owner: Any = None
        self.random_source = Random(f"{world.seed}/{name}/{pid}")
        self._timed_at, self._timers_from = -1.0, 0.0
        self.loops: list[ProgramLoop] = []
        self.greenlets: dict[Any, None] = {}
        self.failures = Failures(world)
        self.threads_made = 0
        self.main_thread = Thread(self, "MainThread")
        self.run_in_greenlet: Callable[[ProgramLoop, Callable[[], None]], None] | None = None
        self.killed = False
        self.on_exit: list[Callable[[], None]] = []
        self.on_teardown: list[Callable[[], None]] = []
        self._singletons: dict[object, Any] = {}

    def lateness_s(self, now: float) -> float:
        """Return a new timer's lateness. Timers of equal length keep their order, as in asyncio."""
        if now != self._timed_at:
            self._timed_at = now
            self._timers_from = max(
                self._timers_from, now + self.random_source.random() * MAX_LATENESS_S
            )
        return self._timers_from - now

    def singleton(self, kind: Callable[[Incarnation], T]) -> T:
        """Return this incarnation's only instance of a class, and make it if there is none."""
        instance: T | None = self._singletons.get(kind)
        if instance is None:
            instance = self._singletons[kind] = kind(self)
        return instance

    def tasks(self) -> list[Any]:
        return [task for loop in self.loops for task in loop.tasks]

    def exit(self) -> None:
        """Release the process's locks and files."""
        for free in self.on_exit:
            free()
