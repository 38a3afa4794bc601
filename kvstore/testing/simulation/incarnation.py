"""The state that the threads and event loops of a simulated process share.

A process that the test restarts is still the same `Process`, but has lost its memory. So whatever
the operating system would discard at an exit lives in an `Incarnation`, and each start makes a new
one.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any, Final

from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.loop import Process as SchedulingState
from kvstore.testing.simulation.unretrieved import Failures

if TYPE_CHECKING:
    from kvstore.testing.simulation.event_loop import ProgramLoop
    from kvstore.testing.simulation.process import Process


MAX_LATENESS_S: Final = 0.001
"""Maximum random lateness of a timer, so that the seed orders timers that are due together."""


class Thread:
    """The identity of a simulated thread.

    Attributes:
        number: its position in the order of creation; 0 for the main thread.
        event_loop: the loop that the thread has passed to `asyncio.set_event_loop`.
        thread_object: its `threading.Thread`, once the program has asked for that.
        locals: maps the id of each `threading.local` to that object and this thread's attributes.
    """

    def __init__(self, incarnation: Incarnation, name: str) -> None:
        self.incarnation = incarnation
        self.name = name
        self.number = incarnation.threads_made
        incarnation.threads_made += 1
        self.event_loop: Any = None
        self.thread_object: Any = None
        self.locals: dict[int, tuple[object, dict[str, Any]]] = {}


class Incarnation:
    """One run of a process, from its start until it exits or is killed.

    Attributes:
        process: the user's process that runs; None for the simulation's own loops.
        scheduling: tells the simulation's event queue to defer this run's events during a pause,
            and to drop them after its end.
        random_source: the source of all its randomness, derived from the seed.
        loops: its event loops that are open or still have tasks, oldest first.
        greenlets: the live greenlets of its threads and blocked loops, as an ordered set.
        failures: the exceptions of its tasks and futures that it has not retrieved.
        run_in_greenlet: runs a loop's callbacks so that they can block; see `stalls`. None until
            the process starts a thread.
        killed: whether it was ended by force, so that none of its code may run again.
        on_exit: callbacks that release what the kernel would release at exit.
        on_teardown: callbacks that remove files and other leftovers when the simulation ends.
    """

    def __init__(self, world: Loop, name: str, pid: int) -> None:
        self.process: Process | None = None
        self.scheduling = SchedulingState()
        self.random_source = Random(f"{world.seed}/{name}/{pid}")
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
        self._last_timer_set_at = -1.0
        self._timers_start_at = 0.0

    def lateness_s(self, now: float) -> float:
        """Return the random time to add to a timer that is set at `now`.

        Timers of equal length must fire in the order in which they were set, as in asyncio. So all
        timers of one instant start counting together, and never before those of an earlier instant.
        """
        if now != self._last_timer_set_at:
            self._last_timer_set_at = now
            drawn_start = now + self.random_source.random() * MAX_LATENESS_S
            self._timers_start_at = max(self._timers_start_at, drawn_start)
        return self._timers_start_at - now

    def singleton[T](self, cls: Callable[[Incarnation], T]) -> T:
        """Return this incarnation's only instance of a class, creating it on first use.

        Other modules keep their state of a process this way, such as its open files and locks.
        """
        instance: T | None = self._singletons.get(cls)
        if instance is None:
            instance = cls(self)
            self._singletons[cls] = instance
        return instance

    def tasks(self) -> list[Any]:
        """Return the unfinished tasks of all its loops."""
        return [task for loop in self.loops for task in loop.tasks]

    def exit(self) -> None:
        """Release the process's locks and files."""
        for release in self.on_exit:
            release()
