"""Memory for the uploads of all connections: requests that have begun to arrive.

The rule, which `tests/server/http2/test_upload_rule.py` checks for random mixes of senders:

1. An upload gets more window whenever it has used what it had, in steps that double it. So a slow
   or paused one takes at most twice what it has sent, and nobody waits until memory is really full.
2. Steps alone could fill memory with partial uploads. Once they have taken `STEP_BYTES`, an upload
   waits to be *admitted* instead, and then gets a window for all of its rest. Uploads that have
   been fast so far have a lane of their own, so they do not wait for slow ones (unless hundreds
   wait, and a narrow initial window hides their rate). One that stalls loses its slot, but keeps
   its window.
3. Of each budget, a connection takes at most half of what the others leave.
4. Complete uploads wait, and keep their memory, while the application has a backlog.
5. Nothing is refused below `UPLOAD_BYTES`. Only stalled uploads and clients that ignore a `crowded`
   member's narrow initial windows can reach that. The stalled ones are refused first, and may be
   sent again.

The trade-off: a long request costs one more round trip, or a few when many uploads compete.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import Final

from kvstore.server.containment import contain
from kvstore.server.http2.sending import STREAM_WINDOW
from kvstore.server.http2.uploads import Account, Queue, Source, Upload

UPLOAD_BYTES: Final = 256 << 20
"""Default limit on the memory of all uploads."""

STEP_BYTES: Final = 128 << 20
"""Memory budget for uploads not admitted to a lane. While at most a quarter of it is used, an
upload gets a window for its whole size."""

LANE_BYTES: Final = 24 << 20
"""Memory of the admitted uploads, in each of the two lanes."""

BACKLOG_BYTES: Final = 32 << 20
"""Backlog at which complete uploads wait. A slow disk must write this much well within the request
timeout."""

CROWDED_BYTES: Final = 32 << 20
"""Initial windows shrink when the bytes received in them, plus the excess backlog, exceed this."""

FAST_BYTES_PER_S: Final = 1 << 20
"""Rate from which an upload takes the fast lane."""

POLL_S: Final = 0.01
"""Interval at which the backlog is polled while uploads wait, seconds."""

STALL_POLLS: Final = 25
STALL_BYTES: Final = 4096
FAST_STALL_BYTES: Final = 65_536
"""Least bytes that a connection must send in `STALL_POLLS` polls, in the slow and in the fast lane,
to not count as stalled."""

STALLED_SHARE: Final = 1 / 32
"""Fraction of a lane that one stall check may reclaim from one connection. Stalled uploads keep
their windows, so without this limit a briefly frozen client could be granted more than fits."""


class _Lane:
    """A memory budget with its admitted uploads, and the queue of uploads awaiting admission."""

    def __init__(self, stall_bytes: int) -> None:
        self.stall_bytes = stall_bytes
        self.account = Account()
        self.queue = Queue()
        self.admitted: dict[Upload, int] = {}
        """Upload -> the poll count at its admission."""
        self.newest_next = False

    def take(self) -> Upload | None:
        """Dequeue an upload whose connection has capacity left in this lane.

        Every second pick is the newest upload, which would otherwise wait for all frozen ones.
        """
        if self.account.total >= LANE_BYTES:
            return None
        upload = self.queue.take_newest(self._has_capacity) if self.newest_next else None
        upload = upload or self.queue.take_next(self._has_capacity)
        self.newest_next ^= upload is not None
        return upload

    def _has_capacity(self, connection: Source) -> bool:
        return self.account.has_capacity(connection, LANE_BYTES)


class UploadMemory:
    """Grants windows to uploads within memory budgets, by the rule in the module docstring.

    Attributes:
        most: the limit on the memory of all uploads, bytes.
        refused: number of uploads refused for lack of memory.
        backlog: returns the bytes of complete requests that the application still works on.
    """

    def __init__(
        self,
        most: int,
        later: Callable[[float, Callable[[], None]], object],
        backlog: Callable[[], int],
    ) -> None:
        """``later(seconds, callback)`` schedules a callback."""
        self.most = most
        self.refused = 0
        self.backlog = backlog
        self._later = later
        self._held = Account()
        self._steps = Account()
        self._ungranted = 0
        """Bytes received within initial windows, which no grant covers."""
        self._slow = _Lane(STALL_BYTES)
        self._fast = _Lane(FAST_STALL_BYTES)
        self._lanes = (self._slow, self._fast)
        self._stalled: OrderedDict[Upload, None] = OrderedDict()
        """Stalled uploads that have lost their slot in a lane, the longest silent first."""
        self._complete = Queue()
        self._callbacks: dict[Upload, Callable[[], None]] = {}
        self._handed_over_bytes = 0
        """Bytes handed over since the last poll. The backlog may not include them yet."""
        self._progress: Counter[Source] = Counter()
        """Bytes received for granted uploads since the last stall check, by connection."""
        self._polls = 0
        self._polling = False

    @property
    def held(self) -> int:
        """Memory of all uploads, bytes."""
        return self._held.total

    @property
    def crowded(self) -> bool:
        """Whether memory is so short that initial windows should shrink."""
        return self._ungranted + max(0, self.backlog() - BACKLOG_BYTES) > CROWDED_BYTES

    def add(self, upload: Upload, size: int) -> None:
        """Account for `size` more bytes of an upload. Above the limit, refuse uploads."""
        self._count(upload, -1)
        upload.held += size
        self._count(upload, 1)
        if upload in self._stalled:
            self._stalled.move_to_end(upload)
        if self._polling and upload.granted:
            self._progress[upload.connection] += size
        while self._held.total > self.most:
            self._refuse_one()

    def ask(self, upload: Upload) -> None:
        """Grant more window to an upload that has used up its own, or queue it for admission."""
        arrived = len(upload.data)
        if self._steps.has_capacity(upload.connection, STEP_BYTES):
            plenty_free = self._steps.total + upload.size <= STEP_BYTES // 4
            step = upload.size if plenty_free else max(2 * arrived, STREAM_WINDOW)
            self._grant(upload, min(step, upload.size))
            return
        # Too few bytes arrive in a narrow window to measure the rate.
        minimum = max(STREAM_WINDOW // 2, FAST_BYTES_PER_S * (upload.received_at - upload.began_at))
        fast = arrived >= minimum or upload.size <= STREAM_WINDOW
        (self._fast if fast else self._slow).queue.add(upload)
        self._admit()

    def completed(self, upload: Upload, hand_over: Callable[[], None]) -> None:
        """Call `hand_over` as soon as the backlog allows. That call must release the upload."""
        if upload.queue is not None:
            upload.queue.remove(upload)
        if upload in self._stalled:
            self._count(upload, -1)
            del self._stalled[upload]
            self._count(upload, 1)
        self._complete.add(upload)
        self._callbacks[upload] = hand_over
        self._hand_over()

    def release(self, *uploads: Upload) -> None:
        """Forget uploads that are handed over or aborted."""
        freed = False
        for upload in uploads:
            if upload.queue is not None:
                upload.queue.remove(upload)
            self._count(upload, -1)
            self._stalled.pop(upload, None)
            self._callbacks.pop(upload, None)
            for lane in self._lanes:
                freed |= lane.admitted.pop(upload, None) is not None
        if freed:
            self._admit()

    def _count(self, upload: Upload, sign: int) -> None:
        """Add an upload to the accounts (1), or take it out (-1)."""
        connection = upload.connection
        held = upload.held
        self._held.add(connection, sign * held)
        self._ungranted += sign * max(0, held - upload.granted)
        for lane in self._lanes:
            if upload in lane.admitted:
                lane.account.add(connection, sign * upload.size)
                return
        promised = 0 if upload in self._stalled else upload.granted
        self._steps.add(connection, sign * max(held, promised))

    def _grant(self, upload: Upload, granted: int, lane: _Lane | None = None) -> None:
        self._count(upload, -1)
        increment, upload.granted = granted - upload.granted, granted
        if lane is not None:
            lane.admitted[upload] = self._polls
        self._count(upload, 1)
        contain(upload.connection, upload.connection.widen, upload, increment)

    def _refuse_one(self) -> None:
        self.refused += 1
        shares = self._held.shares
        upload = next(iter(self._stalled), None) or max(shares, key=shares.__getitem__).newest()
        upload.connection.refuse_upload(upload)

    def _admit(self) -> None:
        for lane in self._lanes:
            while (upload := lane.take()) is not None:
                self._grant(upload, upload.size, lane)
        self._poll_later()

    def _hand_over(self) -> None:
        while self._complete and self.backlog() + self._handed_over_bytes < BACKLOG_BYTES:
            upload = self._complete.take_next()
            assert upload is not None
            self._handed_over_bytes += upload.size
            contain(upload.connection, self._callbacks[upload])
        self._poll_later()

    def _poll_later(self) -> None:
        if self._polling:
            return
        if self._handed_over_bytes or self._complete or self._slow.queue or self._fast.queue:
            self._later(POLL_S, self._poll)
            self._polling = True
        else:
            self._progress.clear()

    def _poll(self) -> None:
        try:
            self._polls += 1
            self._handed_over_bytes = 0
            self._hand_over()
            if self._polls % STALL_POLLS == 0:
                for lane in self._lanes:
                    if lane.queue:
                        self._drop_stalled(lane)
                self._progress.clear()
        finally:  # the uploads of all connections depend on the next poll
            self._polling = False
            self._admit()

    def _drop_stalled(self, lane: _Lane) -> None:
        """Free the slots of stalled connections. Single streams may pause just from a slow link."""
        promised: Counter[Source] = Counter()
        for upload, poll in list(lane.admitted.items()):
            connection = upload.connection
            if (
                poll + STALL_POLLS <= self._polls
                and not upload.complete
                and self._progress[connection] < lane.stall_bytes
                and promised[connection] < LANE_BYTES * STALLED_SHARE
            ):
                promised[connection] += upload.size - len(upload.data)
                self._count(upload, -1)
                del lane.admitted[upload]
                self._stalled[upload] = None
                self._count(upload, 1)
                lane.newest_next = True


def without_services(most: int = UPLOAD_BYTES) -> UploadMemory:
    """Return the memory of a port without gRPC services: it has no timers and no backlog."""
    return UploadMemory(most, lambda seconds, callback: None, lambda: 0)
