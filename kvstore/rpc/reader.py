"""Runs all reads of a member, slice by slice, within a bounded time in each turn of the event loop.

A request of a few bytes may ask for milliseconds of work, and hundreds arrive together. So reads
begin at once only until their time is used up. The others begin in later turns, one of each client
after the other.

For most reads the first slice is all. A longer one holds what it has read until it is complete, so
it needs one of a few places. If it gets none, it drops its first slice, waits with empty hands, and
begins again. That wastes a slice under overload, but no short read ever waits for a long one.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

from kvstore.errors import LEADER_CHANGED, REQUEST_TOO_MANY_REQUESTS, EtcdError
from kvstore.front.calls import Call
from kvstore.mvcc.steps import Steps, in_one_slice
from kvstore.rpc.lanes import Lanes

Result = TypeVar("Result")

READING_S: Final = 0.002
"""Time for slices after which other events come first, seconds."""

SHARE: Final = 0.25
LONGEST_READING_S: Final = 0.02
"""If other events take long, slices get a share of that time instead, up to so many seconds."""

PLACES: Final = 12
PLACES_OF_A_CLIENT: Final = 4
"""Reads of several slices that are under way at the same time."""

LOOK_AGAIN_S: Final = 0.01
"""Time between two looks at clients that have to read answers before they get more, seconds."""

OWN: Final = "this member"
"""Stands for the client of reads without a call. They are never refused."""


@dataclass(slots=True, eq=False)
class Read:
    """One read. Either `done` or `failed` is called, once, unless it is given up before."""

    call: Call | None
    begin: Callable[[], Steps[Any]]
    """A generator function, so that it fails only in a slice. May be called twice."""
    done: Callable[[Any], object]
    failed: Callable[[Exception], object]
    is_given_up: Callable[[], bool]
    parsed_bytes: int = 0
    """Memory of the parsed request, if that is much more than its bytes."""

    @property
    def client(self) -> str:
        return OWN if self.call is None else self.call.client

    def is_welcome(self) -> bool:
        """Return whether its client can take another answer."""
        return self.call is None or not self.call.backed_up


class Reader:
    """The reads of one member.

    Attributes:
        time: the current time, seconds.
        installs: snapshots installed so far. Each ends the reads that have begun.
        refused: number of reads that found no room to wait.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.time = loop.time
        self.installs = self.refused = 0
        self._loop = loop
        self._new: Lanes[Read] = Lanes()
        self._unplaced: Lanes[Read] = Lanes()
        self._placed: deque[tuple[Read, Steps[Any], int]] = deque()
        """(read, its remaining slices, `installs` when it began)."""
        self._left_s = READING_S
        """Renewed only after a read had to wait, which saves a callback in every other turn."""
        self._due = False
        self._due_since = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def start(self, read: Read) -> None:
        """Begin a read, at once if it need not wait."""
        lanes = self._new.clients
        if self._left_s > 0 and read.is_welcome() and not (lanes and read.client in lanes):
            self._begin(read)
        else:
            self._queue(self._new, read)

    def ration(self, call: Call, work: Callable[[], None]) -> None:
        """Do other work for a call in turn with reads. If it raises, the call fails."""
        self.start(Read(call, partial(in_one_slice, work), lambda _: None, call.fail, call.is_over))

    def run(
        self, call: Call | None, begin: Callable[[], Steps[Result]], parsed_bytes: int = 0
    ) -> asyncio.Future[Result]:
        """Run a read for a task. The store may change between its last slice and that task's turn.

        The future may fail with the read's own error, REQUEST_TOO_MANY_REQUESTS, or LEADER_CHANGED
        if a snapshot is installed meanwhile.
        """
        end: asyncio.Future[Result] = self._loop.create_future()
        read = Read(call, begin, end.set_result, end.set_exception, end.done, parsed_bytes)
        self.start(read)
        if not end.done():
            end.add_done_callback(lambda _: self._dequeue(read))
        return end

    async def search(self, call: Call | None, begin: Callable[[], Steps[Result]]) -> Result:
        """Like `run`, but start over if a snapshot is installed meanwhile."""
        while True:
            try:
                return await self.run(call, begin)
            except EtcdError as error:
                if error.status is not LEADER_CHANGED:
                    raise

    def _queue(self, lanes: Lanes[Read], read: Read) -> None:
        if read.is_given_up():
            return
        size = 0 if read.call is None else len(read.call.body) + read.parsed_bytes
        if read.call is None or lanes.has_room(read.client, size):
            lanes.add(read.client, read, size)
            if read.call is not None:
                read.call.on_cancel = partial(self._dequeue, read)
            self._go_on_soon()
        else:
            self.refused += 1
            read.failed(EtcdError(REQUEST_TOO_MANY_REQUESTS))

    def _dequeue(self, read: Read) -> None:
        """Free the room of a read that was given up while it waited."""
        self._new.discard(read.client, read)
        self._unplaced.discard(read.client, read)
        if read.call is not None:
            read.call.on_cancel = None

    def _begin(self, read: Read, *, waited: bool = False) -> None:
        """Run a first slice. `waited`: for a place, so that nobody is before it."""
        if read.call is not None:
            read.call.on_cancel = None
        steps = read.begin()
        if not self._slice(read, steps):
            return
        if waited or (self._has_place(read) and not self._unplaced.advance(self._has_place)):
            self._placed.append((read, steps, self.installs))
            self._go_on_soon()
        else:
            steps.close()
            self._queue(self._unplaced, read)

    def _has_place(self, read: Read) -> bool:
        client = read.client
        return (
            len(self._placed) < PLACES
            and read.is_welcome()
            and sum(other.client == client for other, _, _ in self._placed) < PLACES_OF_A_CLIENT
        )

    def _slice(self, read: Read, steps: Steps[Any]) -> bool:
        """Run the next slice of a read. Returns whether it has more."""
        began = self.time()
        try:
            if not read.is_given_up():
                next(steps)
                return True
            steps.close()  # unpins its revision
        except StopIteration as end:
            read.done(end.value)
        except Exception as failure:
            read.failed(failure)
        finally:
            self._left_s -= self.time() - began
        return False

    def _go_on_soon(self) -> None:
        if not self._due:
            self._due, self._due_since = True, self.time()
            self._loop.call_soon(self._next)

    def _next(self) -> None:
        """Give long reads their time, and then new ones theirs."""
        share_s = SHARE * (self.time() - self._due_since)
        reading_s = min(max(share_s, READING_S), LONGEST_READING_S)
        self._due, self._left_s = False, reading_s
        if self._timer is not None:
            self._timer.cancel()
        self._continue_long_reads()
        self._left_s = reading_s
        while self._left_s > 0 and self._new.advance(Read.is_welcome):
            self._begin(self._new.pop())
        self._due_since = self.time()
        if self._left_s <= 0 or self._placed or self._unplaced.advance(self._has_place):
            self._go_on_soon()
        elif self._new.clients or self._unplaced.clients:
            self._timer = self._loop.call_later(LOOK_AGAIN_S, self._go_on_soon)

    def _continue_long_reads(self) -> None:
        placed = self._placed
        begun = len(placed)
        while self._left_s > 0 and self._unplaced.advance(self._has_place):
            self._begin(self._unplaced.pop(), waited=True)
        for _ in range(begun):
            read, steps, installs = placed[0]
            if installs != self.installs:
                steps.close()
                steps = in_one_slice(_data_replaced)
            if self._slice(read, steps):
                placed.rotate(-1)
            else:
                placed.popleft()
            if self._left_s <= 0:
                return


def _data_replaced() -> None:
    raise EtcdError(LEADER_CHANGED)
