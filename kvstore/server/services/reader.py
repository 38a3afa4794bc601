"""Runs all reads of a member, slice by slice, in the time that the scheduler gives them.

A request of a few bytes may ask for milliseconds of work, and hundreds arrive together. Reads that
cannot begin at once are queued, and served round-robin by client.

Most reads finish in their first slice. A longer read keeps its partial result in memory, so it
needs one of a few slots. If none is free, it discards its first slice, waits, and starts over. That
wastes a slice under overload, but no short read ever waits for a long one. A large response waits
in the same way while clients have asked for more than they can read (`unread.FULL_BYTES`).
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from kvstore.api.errors import LEADER_CHANGED, REQUEST_TOO_MANY_REQUESTS, EtcdError
from kvstore.server.client_port.calls import Call
from kvstore.server.client_port.unread import UnreadResponses
from kvstore.server.containment import contain
from kvstore.server.cycles import drop_traceback
from kvstore.server.mvcc.steps import Steps, in_one_slice
from kvstore.server.scheduling.scheduler import Scheduler, Wakeup, Work
from kvstore.server.services.lanes import Lanes

SLOTS: Final = 12
SLOTS_PER_CLIENT: Final = 4
"""Most reads of several slices that run concurrently, in total and for one client."""

LARGE_BYTES: Final = 128 << 10
"""Size from which a response waits while the unread responses are at their maximum."""

POLL_S: Final = 0.01
"""Interval at which such responses are checked again, seconds."""

INTERNAL_CLIENT: Final = "this member"
"""The client name for the member's own reads, which have no call and are never refused."""


@dataclass(slots=True, eq=False)
class Read:
    """One read. Either `done` or `failed` is called, once, unless it is cancelled first."""

    call: Call | None
    begin: Callable[[], Steps[Any]]
    """Creates the read's generator, so errors arise only inside a slice. May be called twice."""
    done: Callable[[Any], object]
    failed: Callable[[Exception], object]
    is_cancelled: Callable[[], bool]
    parsed_bytes: int = 0
    """Memory of the parsed request, if that is much more than its bytes."""
    is_unary: bool = False
    """Whether the result is the serialized response of a unary call."""

    @property
    def client(self) -> str:
        return INTERNAL_CLIENT if self.call is None else self.call.client

    def abort(self) -> None:
        """End the read after a bug in its callbacks (`containment.Owner`)."""
        if self.call is not None:
            self.call.abort()
        elif not self.is_cancelled():
            self.failed(RuntimeError("the read has failed"))


class Reader:
    """The reads of one member.

    Attributes:
        installs: snapshots installed so far. Each one fails the reads in progress.
        refused: number of reads refused because the queue was full.
        unread: the large responses that clients have yet to read.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, scheduler: Scheduler | None = None) -> None:
        self._scheduler = scheduler = scheduler or Scheduler()
        self.installs = self.refused = 0
        self.unread = UnreadResponses(loop.time)
        self._loop = loop
        self._new: Lanes[Read] = Lanes()
        self._awaiting_slot: Lanes[Read] = Lanes()
        self._running: deque[tuple[Read, Steps[Any], int]] = deque()
        """(read, its remaining slices, `installs` when it began)."""
        self._short = Wakeup(scheduler, Work.READS, self._begin_next)
        self._long = Wakeup(scheduler, Work.READS, self._continue_next)
        self._timer: asyncio.TimerHandle | None = None

    def start(self, read: Read) -> None:
        """Run a read's first slice immediately if possible, else queue the read."""
        lanes = self._new.clients
        if self._scheduler.has_time() and not (lanes and read.client in lanes):
            self._begin(read)
        else:
            self._queue(self._new, read)

    def run[Result](
        self, call: Call | None, begin: Callable[[], Steps[Result]], parsed_bytes: int = 0
    ) -> asyncio.Future[Result]:
        """Return a future of a read's result. The store may change before its task resumes.

        The future may fail with the read's own error, REQUEST_TOO_MANY_REQUESTS, or LEADER_CHANGED
        if a snapshot is installed meanwhile.
        """
        future: asyncio.Future[Result] = self._loop.create_future()
        read = Read(call, begin, future.set_result, future.set_exception, future.done, parsed_bytes)
        self.start(read)
        if not future.done():
            future.add_done_callback(lambda _: self._dequeue(read))
        return future

    async def search[Result](self, call: Call | None, begin: Callable[[], Steps[Result]]) -> Result:
        """Like `run`, but start over if a snapshot is installed meanwhile."""
        while True:
            try:
                return await self.run(call, begin)
            except EtcdError as error:
                if error.status is not LEADER_CHANGED:
                    raise

    def _queue(self, lanes: Lanes[Read], read: Read) -> None:
        if read.is_cancelled():
            return
        size = 0 if read.call is None else len(read.call.body) + read.parsed_bytes
        if read.call is None or lanes.has_capacity(read.client, size):
            lanes.add(read.client, read, size)
            if read.call is not None:
                read.call.on_cancel = partial(self._dequeue, read)
            (self._short if lanes is self._new else self._long).later()
        else:
            self.refused += 1
            read.failed(EtcdError(REQUEST_TOO_MANY_REQUESTS))

    def _dequeue(self, read: Read) -> None:
        self._new.discard(read.client, read)
        self._awaiting_slot.discard(read.client, read)
        if read.call is not None:
            read.call.on_cancel = None

    def _begin(self, read: Read, *, waited: bool = False) -> None:
        """Run a read's first slice. `waited`: it has queued for a slot, and now gets one."""
        if read.call is not None:
            read.call.on_cancel = None
        steps = read.begin()
        if not self._slice(read, steps, may_wait=read.is_unary and not waited):
            return
        if waited or (self._has_slot(read) and not self._choose_waiting()):
            self._running.append((read, steps, self.installs))
            self._long.later(served=True)
        else:
            steps.close()
            self._queue(self._awaiting_slot, read)

    def _choose_waiting(self) -> bool:
        """Put the waiting read that gets the next slot first. Return False if none can begin."""
        return len(self._running) < SLOTS and self._awaiting_slot.advance(self._has_slot)

    def _has_slot(self, read: Read) -> bool:
        client = read.client
        return (
            len(self._running) < SLOTS
            and sum(other.client == client for other, _, _ in self._running) < SLOTS_PER_CLIENT
            and not (read.is_unary and self.unread.is_full)
        )

    def _slice(self, read: Read, steps: Steps[Any], *, may_wait: bool = False) -> bool:
        """Run the next slice of a read. Returns whether it has more.

        With `may_wait`, a large response without room is discarded, and the read waits.
        """
        try:
            if not read.is_cancelled():
                next(steps)
                return True
            steps.close()  # unpins its revision
        except StopIteration as end:
            if may_wait and self.unread.is_full and len(end.value) >= LARGE_BYTES:
                self._queue(self._awaiting_slot, read)
            else:
                read.done(end.value)
        except Exception as failure:
            if isinstance(failure, EtcdError):
                drop_traceback(failure)
            read.failed(failure)
        return False

    def _begin_next(self) -> bool:
        """Begin a read of the next client."""
        if not self._new.clients:
            return False
        contain(self._new.first(), self._begin_first, self._new)
        return True

    def _begin_first(self, lanes: Lanes[Read]) -> None:
        self._begin(lanes.pop(), waited=lanes is self._awaiting_slot)

    def _continue_next(self) -> bool:
        """Start a long read in a free slot, or run the next slice of a running read."""
        if self._choose_waiting():
            contain(self._awaiting_slot.first(), self._begin_first, self._awaiting_slot)
            return True
        if not self._running:
            return self._poll_later()
        read, steps, installs = self._running[0]
        if installs != self.installs:
            steps.close()
            steps = in_one_slice(_data_replaced)
        if contain(read, self._slice, read, steps):
            self._running.rotate(-1)
        else:
            self._running.popleft()
        return True

    def _poll_later(self) -> bool:
        """End the job, and set a timer for the reads that wait for room."""
        if self._timer is None and self._awaiting_slot.clients:
            self._timer = self._loop.call_later(POLL_S, self._poll)
        return False

    def _poll(self) -> None:
        self._timer = None
        self._long.later()


def _data_replaced() -> None:
    raise EtcdError(LEADER_CHANGED)
