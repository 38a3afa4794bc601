"""Virtual time: the event queue, the seeded random generator, and the trace of a run.

All simulated code runs in events from this queue, ordered by time and then by scheduling order. All
randomness derives from the seed. So a run is a function of its seed, and the digest of its trace
shows whether two runs were identical.
"""

import hashlib
import math
from asyncio import AbstractEventLoop, events
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from random import Random

RECENT_EVENTS = 60
"""How many of the trace's last lines a failure shows."""
DIGESTED_EVENTS = 1000
"""How many trace lines are hashed in one batch."""


class Violation(AssertionError):
    """The cluster has violated an invariant or a guarantee."""


@dataclass(slots=True, eq=False)
class Process:
    """The owner of events. Its events are dropped when it dies, and deferred while it is paused."""

    incarnation: int = 0
    paused_until: float = 0.0


class Loop:
    """The event queue. Times are virtual seconds from the start."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.now = 0.0
        self.events = 0
        self.failure: BaseException | None = None
        self.touched: list[Process] = []
        """The processes that have run code since the last call of `after_event`."""
        self.after_event: Callable[[], None] = self.touched.clear
        """Called after each event in which a process ran. It must clear `touched`."""
        self.on_event: Callable[[str], None] | None = None
        """Called with each line of the trace."""
        self._queue: list[tuple[float, int, Process | None, int, str, Callable[[], None]]] = []
        self._at_once: deque[tuple[Process, int, str, Callable[[], None]]] = deque()
        self._sequence = 0
        self._digest = hashlib.blake2b(digest_size=16)
        self._undigested: list[str] = []
        self._digested_last: list[str] = []
        self.entered: AbstractEventLoop | None = None
        """The event loop whose code is running now, if any."""
        self._asyncio_loop: AbstractEventLoop | None = None
        """The loop that was last registered with asyncio as the running loop."""
        self._is_running = False

    def after(
        self,
        delay: float,
        label: str,
        run: Callable[[], None],
        process: Process | None = None,
    ) -> None:
        """Schedule an event `delay` >= 0 seconds from now."""
        self._sequence += 1
        incarnation = process.incarnation if process is not None else 0
        heappush(self._queue, (self.now + delay, self._sequence, process, incarnation, label, run))

    def at_once(self, label: str, run: Callable[[], None], process: Process) -> None:
        """Schedule an event for now, after other such events and before any timed event.

        These events bypass the heap, and their trace lines have no timestamp.
        """
        self._at_once.append((process, process.incarnation, label, run))

    def run_until(self, end: float, done: Callable[[], bool] | None = None) -> bool:
        """Run events up to time `end`, or until `done()` holds; returns whether it does."""
        self._is_running = True
        try:
            return self._run_until(end, done)
        finally:
            self._is_running = False
            self.switch_to(None)

    def block(self, process: Process, end: float, done: Callable[[], bool] | None) -> bool:
        """Like `run_until`, but called inside an event of `process`, which is paused meanwhile."""
        entered = self.entered
        process.paused_until = math.inf
        self.entered = None
        try:
            return self._run_until(end, done)
        finally:
            self.resume(process)
            self.switch_to(entered)

    def _run_until(self, end: float, done: Callable[[], bool] | None) -> bool:
        queue = self._queue
        at_once = self._at_once
        touched = self.touched
        while done is None or not done():
            if at_once:
                process, incarnation, label, run = at_once.popleft()
                if process.incarnation != incarnation:
                    continue
                if process.paused_until > self.now:
                    self._defer_until_resumed(process, incarnation, label, run)
                    continue
                self._undigested.append(label)
                if self.on_event is not None:
                    self.on_event(f"{self.now:.6f} {label}")
            elif not queue or queue[0][0] > end:
                self.now = max(self.now, end)  # an event that blocked may have run past `end`
                return done is not None and done()
            else:
                time, _, owner, incarnation, label, run = heappop(queue)
                self.now = time
                if owner is not None:
                    if owner.incarnation != incarnation:
                        continue
                    if owner.paused_until > time:
                        self._defer_until_resumed(owner, incarnation, label, run)
                        continue
                self.trace(label)
            self.events += 1
            run()
            if touched:
                self.after_event()
            if self.failure is not None:
                raise self.failure
        return True

    def _defer_until_resumed(
        self, process: Process, incarnation: int, label: str, run: Callable[[], None]
    ) -> None:
        """Requeue an event for the end of its process's pause, keeping the events' order."""
        self._sequence += 1
        heappush(
            self._queue, (process.paused_until, self._sequence, process, incarnation, label, run)
        )

    def resume(self, process: Process) -> None:
        """End a pause now. The deferred events run at once, in their original order."""
        pause_end, process.paused_until = process.paused_until, 0.0
        if pause_end > self.now:
            queue = self._queue
            for index, event in enumerate(queue):
                if event[2] is process and event[0] == pause_end:
                    queue[index] = (self.now, *event[1:])
            heapify(queue)

    def switch_to(self, entered: AbstractEventLoop | None) -> None:
        """Set the event loop in which the rest of this event runs, or None.

        Registering a loop with asyncio calls getpid (0.2 us, about 1% of a run's time). So while
        the queue runs, only a switch to a different loop is registered, and asyncio may report the
        last member's loop as running when no loop is.
        """
        self.entered = entered
        if entered is not self._asyncio_loop and (entered is not None or not self._is_running):
            self._asyncio_loop = entered
            events._set_running_loop(entered)

    def fail(self, error: BaseException) -> None:
        """End the run with this error after the event that is being handled."""
        if self.failure is None:
            self.failure = error

    def trace(self, line: str) -> None:
        line = f"{self.now:.6f} {line}"
        lines = self._undigested
        lines.append(line)
        if len(lines) >= DIGESTED_EVENTS:
            self._digest_lines()
        if self.on_event is not None:
            self.on_event(line)

    def recent(self) -> list[str]:
        return (self._digested_last + self._undigested)[-RECENT_EVENTS:]

    def trace_hash(self) -> str:
        self._digest_lines()
        return self._digest.hexdigest()

    def _digest_lines(self) -> None:
        # Hash in batches: hashing each line separately costs a tenth of a run's time.
        lines = self._undigested
        if lines:
            self._digest.update(("\n".join(lines) + "\n").encode())
            self._digested_last = (self._digested_last + lines)[-RECENT_EVENTS:]
            self._undigested = []
