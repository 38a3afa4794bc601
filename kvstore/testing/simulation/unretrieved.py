"""Finds the exceptions of tasks and futures that nobody has retrieved.

asyncio reports one only when it destroys the future. That misses a future that the program keeps,
and one that it cancels after the failure.
"""

import asyncio
import gc
import weakref
from typing import Any, Final, NamedTuple

from kvstore.client import errors
from kvstore.testing.simulation.machines.loop import Loop

GRACE_S: Final = 1.0
"""How long a process has to await a failed task. If it is killed sooner, the error is ignored."""
FAULT_GRACE_S: Final = 30.0
"""`GRACE_S` for an error that faults cause, since faults also delay the process's other awaits."""
FAULT_ERRORS: Final = (
    errors.Unavailable,
    errors.OutcomeUnknown,
    errors.LeaseLost,
    errors.NoSpace,
    errors.Compacted,
    errors.WatchCanceled,
    errors.Closed,
    TimeoutError,
)


def was_raised(error: BaseException | None) -> bool:
    """Return whether an exception was raised. Libraries also wake waiters with unraised ones."""
    return error is not None and (
        error.__traceback__ is not None or isinstance(error, AssertionError)
    )


class _FailureTime(NamedTuple):
    """When a future failed, in virtual time and in virtual time without the process's pauses."""

    at: float
    running_at: float


class Failures:
    """The failed futures of one incarnation.

    Attributes:
        paused_s: the total length of past pauses, which does not count towards the grace period.
    """

    def __init__(self, world: Loop) -> None:
        self._world = world
        self.paused_s = 0.0
        self._futures: weakref.WeakKeyDictionary[asyncio.Future[Any], _FailureTime]
        self._futures = weakref.WeakKeyDictionary()
        self._jobs: dict[object, tuple[BaseException, _FailureTime]] = {}

    def _now(self) -> _FailureTime:
        return _FailureTime(self._world.now, self._world.now - self.paused_s)

    def _all(self) -> list[tuple[BaseException | None, _FailureTime]]:
        unretrieved = [(f._exception, at) for f, at in self._futures.items() if f._log_traceback]
        return [*unretrieved, *self._jobs.values()]

    def age_s(self, error: BaseException) -> float:
        """Return how long ago an unretrieved exception was raised; 0 for any other."""
        return next((self._world.now - when.at for each, when in self._all() if each is error), 0.0)

    def add(self, future: asyncio.Future[Any]) -> None:
        """Remember a future that is done, if it has failed."""
        if was_raised(future._exception):
            self._futures[future] = self._now()

    def add_job(self, future: object, error: BaseException) -> None:
        """Remember a failed `concurrent.futures.Future`, which never reports anything."""
        if was_raised(error):
            self._jobs[future] = error, self._now()

    def mark_retrieved(self, future: object) -> None:
        """Forget a future recorded by `add_job`, since its exception has been retrieved."""
        self._jobs.pop(future, None)

    def unretrieved_error(self, *, killed: bool = False) -> BaseException | None:
        """Return an exception that nobody has retrieved. After a kill, ignore recent ones."""
        if self._first_unretrieved(killed) is not None:
            gc.collect()  # a future in a cycle reaches the program's handler only at GC
        return self._first_unretrieved(killed)

    def _first_unretrieved(self, killed: bool) -> BaseException | None:
        for error, when in self._all():
            grace_s = FAULT_GRACE_S if isinstance(error, FAULT_ERRORS) else GRACE_S
            had_time = self._now().running_at - when.running_at > grace_s
            if not killed or isinstance(error, AssertionError) or had_time:
                return error
        return None
