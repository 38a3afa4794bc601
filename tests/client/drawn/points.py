"""The points at which Python can raise in a thread, run the collector, or cancel a task."""

import collections
import contextlib
import sys
import threading
import types

from tests.client.drawn import operations


class Points:
    """Counts the places that threads pass, and acts at one of them.

    A place is the start of a function, or the return of one in C. A point is a place and a count.
    """

    def __init__(self):
        self.passed = collections.Counter()
        self.is_counting = False
        self.reached_in = None
        """The method at whose edge the point was reached, if any, and the event."""
        self._point = None
        self._act = None

    def aim(self, point, act):
        self._point = point
        self._act = act

    def note(self, frame, event, _):
        if not self.is_counting or event not in ("call", "c_return"):
            return
        code = frame.f_code
        if code.co_filename == __file__:
            return
        place = (code.co_filename, code.co_qualname, frame.f_lasti)
        self.passed[place] += 1
        if (place, self.passed[place]) == self._point:
            self.is_counting = False
            self.reached_in = (_name_if_called_by_program(frame), event)
            self._act()

    def draw(self, generator):
        """Return one of the points passed. Each place is equally likely, however hot it is."""
        place = generator.choice(sorted(self.passed))
        count = generator.choice([1, generator.randint(1, self.passed[place])])
        return place, count

    def run(self, function, *arguments):
        """Count the points of this thread, and of those in `in_new_threads`, during a call."""
        sys.setprofile(self.note)
        self.is_counting = True
        try:
            return function(*arguments)
        finally:
            self.is_counting = False
            sys.setprofile(None)

    @contextlib.contextmanager
    def in_new_threads(self):
        threading.setprofile(self.note)
        try:
            yield
        finally:
            threading.setprofile(None)


def _name_if_called_by_program(frame):
    """Return the name of the client's method that an operation has called, or "" further in."""
    if frame.f_back is None or frame.f_back.f_code.co_filename != operations.__file__:
        return ""
    return getattr(frame.f_locals.get("method"), "__name__", frame.f_code.co_name)  # a wrapper's


@types.coroutine
def with_suspensions(coroutine, suspends):
    """Await a coroutine, and call `suspends` with each future that it waits for."""
    resume = coroutine.send
    value = None
    while True:
        try:
            future = resume(value)
        except StopIteration as end:
            return end.value
        suspends(future)
        try:
            value = yield future
            resume = coroutine.send
        except BaseException as error:
            value = error
            resume = coroutine.throw
