"""The responses of one Watch call that its client has yet to take.

They leave exactly in the order in which they were queued. So a created reply precedes its events
(WCH-02), and progress never overtakes events (WCH-39).

A queued response refers to events that its watchers share. It is copied if the client takes it at
once, and otherwise sent by a producer (`producer.py`).

The trade-off: a full queue takes no more events, but still takes replies to the client's own
requests. So the reader of the requests must pause while `crowded` is true.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from enum import Enum, auto
from itertools import chain
from typing import TYPE_CHECKING

from kvstore.server.watch import encoding
from kvstore.server.watch.backlog import Backlog
from kvstore.server.watch.producer import ResponseProducer

if TYPE_CHECKING:
    from kvstore.server.mvcc.store import Store
    from kvstore.server.watch.history import Response
    from kvstore.server.watch.hub import WatchHub
    from kvstore.server.watch.stream import Watcher

QUEUE_RESPONSES = 128
"""Responses that may wait on one stream before its watchers fall back to history (WCH-47)."""

WATCHERS_PER_QUEUE = 16
"""A stream's queue grows by that length for this many watchers, so that a burst for all fits."""

HISTORY_BYTES = 32 << 20
SHED_HISTORY_BYTES = 1 << 20
"""Queued bytes at which a stream takes no more past events, unless the budget is half empty.
Reading ahead saves them from a compaction. A stream that has shed them once reads less ahead, or it
would read them many times."""


class Reply(Enum):
    """The kinds of responses without events."""

    CREATED = auto()
    CANCELLED = auto()
    PROGRESS = auto()


class ResponseQueue:
    """The sending half of a `WatchStream`."""

    __slots__ = (
        "_budget",
        "_closed",
        "_history_bytes",
        "_hub",
        "_is_shed",
        "_min_capacity",
        "_owed",
        "_pinned",
        "_store",
        "_wake",
        "backlog_bytes",
        "blocked",
        "guards_resumption",
        "max_responses",
        "producer",
        "queue",
        "queued_bytes",
        "queued_events",
        "watchers",
    )

    def __init__(
        self, hub: WatchHub, store: Store, wake: Callable[[], None], max_responses: int
    ) -> None:
        self._hub = hub
        self._store = store
        self._wake = wake
        self._budget = hub.budget
        self._closed = self._is_shed = False
        self._history_bytes = HISTORY_BYTES
        self._min_capacity = self.max_responses = max_responses
        self.watchers: dict[int, Watcher] = {}
        self.blocked: dict[Watcher, None] = {}
        """Unsynced watchers that wait until the queue takes historical events again."""
        self.guards_resumption = True
        """Whether its client may resume from a created reply; see `_prepare_to_fail`."""
        self._owed: dict[Watcher, None] = {}
        """Watchers from the past whose clients have got nothing but the created reply."""
        self.queue: deque[tuple[Watcher | None, bytes, Response | Backlog | Reply]] = deque()
        """Each response's watcher, if any; its header, or a whole reply; and its events or kind."""
        self.queued_events = self.queued_bytes = 0
        """The number and size of the events in the queue."""
        self.backlog_bytes = 0
        """The size of all its watchers' backlogs."""
        self.producer: ResponseProducer | None = None
        """The response that was taken, but is not `sent` yet, if it is a long one."""
        self._pinned: tuple[Response, ...] = ()
        """The producer's events, if they must not be shed."""

    def _resize(self) -> None:
        count = len(self.watchers)
        more = self._min_capacity * (count - 1) // WATCHERS_PER_QUEUE
        self.max_responses = max(self._min_capacity + more, count)

    def _close_queue(self) -> None:
        """Drop everything. The reader of the producer closes it."""
        self._closed = True
        self._wake = _no_wakeup  # breaks a reference cycle with the stream's owner
        self._rewind()
        self.queue.clear()
        self._owed.clear()
        self._budget.waiting.pop(self, None)
        self._end_producer()

    @property
    def full(self) -> bool:
        return len(self.queue) >= self.max_responses or self._is_shed

    @property
    def takes_history(self) -> bool:
        # `queued_bytes` counts a shared event for each watcher, so it alone would stop too early.
        has_room = self.queued_bytes < self._history_bytes or self._budget.is_half_empty()
        return has_room and not self.full

    @property
    def crowded(self) -> bool:
        """Whether the reader of requests should pause. `full` is not enough: each new watch raises
        the queue's capacity, so a client that creates watches and reads nothing would never fill
        the queue."""
        return len(self.queue) >= self._min_capacity

    def oldest_unsent(self) -> dict[Watcher, int]:
        """Return the revision from which each watcher that is behind has yet to get its events."""
        oldest = {
            each: each.backlog.first if each.backlog and each.backlog.first else each.next_revision
            for each in self.watchers.values()
            if not each.synced
        }
        for watcher, _, events in reversed(self.queue):
            if watcher is not None and not isinstance(events, Reply):
                oldest[watcher] = events.first
        if self.producer is not None:
            oldest[self.producer.watcher] = self.producer.backlog.first
        return oldest

    def push(self, watcher: Watcher | None, reply: bytes, kind: Reply) -> None:
        """Queue a response without events, regardless of the limits."""
        if not self._closed:
            self.queue.append((watcher, reply, kind))
            if len(self.queue) == 1:
                self._wake()

    def push_events(self, watcher: Watcher, header: bytes, events: Response | Backlog) -> None:
        """Queue events that the budget holds, regardless of the limits."""
        watcher.sent = True
        self.queued_bytes += events.size
        self.queued_events += events.events
        self.queue.append((watcher, header, events))
        if len(self.queue) == 1:
            self._wake()

    def take(self, max_bytes: int) -> tuple[bytes, int]:
        """Do the same as `take_short`, for a reader in this process. Include a long response."""
        if (producer := self.take_producer(max_bytes)) is None:
            data, count = self.take_short(max_bytes)
        else:
            pieces = []
            while not producer.is_done:
                pieces.append(producer.read(producer.size))
            data = b"".join(pieces)
            count = producer.messages
        self.sent()
        return data, count

    def take_short(self, room: int) -> tuple[bytes, int]:
        """Remove the next responses that fit into `room` bytes, and at least one without events.

        Return them as gRPC sends them, and their number. Event responses for the same watcher are
        merged, as far as `encoding.merged` allows. Call `sent` or `wait` afterwards.
        """
        queue = self.queue
        messages = []
        counts = []
        while queue and room > 0:
            watcher, head, events = queue[0]
            if isinstance(events, Reply):
                messages.append(encoding.message((head,), len(head), b""))
                counts.append(0)
                self._note_taken(watcher, events)
            else:
                assert watcher is not None
                is_plain = type(events) is not Backlog and not watcher.fragment
                if events.size > room or not (is_plain or self._is_whole(watcher, head, events)):
                    break
                size = len(head) + events.size
                messages.append(encoding.message((head, *events.fields), size, watcher.id_field))
                counts.append(events.events)
                room -= events.size
                self._drop(events)
                if self._owed:
                    self._owed.pop(watcher, None)
            room -= len(head)
            queue.popleft()
        self._hub.events_sent += sum(counts)
        if len(messages) > 1:
            messages = encoding.merged(messages, counts)
        return b"".join(chain.from_iterable(messages)), len(messages)

    def take_producer(self, room: int) -> ResponseProducer | None:
        """Remove the next response if `take_short` would not. Read it to its end, or close it."""
        if not self.queue:
            return None
        watcher, header, events = self.queue[0]
        if isinstance(events, Reply):
            return None
        assert watcher is not None
        if events.size <= room and self._is_whole(watcher, header, events):
            return None
        if isinstance(events, Backlog):
            backlog = events
        else:
            backlog = Backlog(self._budget, due_at=0)
            backlog.add(events)
            backlog.held, backlog.fresh = backlog.fresh, backlog.held
        stored = backlog.stored_revision(0)
        if stored and backlog.has_lost(stored, self._store, prev_kv=watcher.prev_kv):
            self._rewind(only=watcher)
            return None
        if self._owed and not self._prepare_to_fail(backlog):
            return None
        self.queue.popleft()
        self.queued_bytes -= backlog.size
        self.queued_events -= backlog.events
        self._hub.events_sent += backlog.events
        limit = self._hub.fragment_bytes if self._needs_fragments(watcher, header, events) else 0
        self.producer = ResponseProducer(self._store, watcher, backlog, header, limit, self._moved)
        return self.producer

    def _is_whole(self, watcher: Watcher, header: bytes, events: Response | Backlog) -> bool:
        """Return whether a response is in memory, and becomes one message."""
        is_stored = isinstance(events, Backlog) and events.stored is not None
        return not (is_stored or self._needs_fragments(watcher, header, events))

    def _needs_fragments(self, watcher: Watcher, header: bytes, events: Response | Backlog) -> bool:
        size = len(header) + events.size + len(watcher.id_field)
        return watcher.fragment and size >= self._hub.fragment_bytes

    def _drop(self, events: Response | Backlog) -> None:
        self.queued_bytes -= events.size
        self.queued_events -= events.events
        if isinstance(events, Backlog):
            events.release()
        else:
            self._budget.release(events)

    def _note_taken(self, watcher: Watcher | None, reply: Reply) -> None:
        if watcher is None:
            if reply is Reply.PROGRESS:
                self._owed.clear()
        elif reply is Reply.CREATED and self.guards_resumption:
            self._owed[watcher] = None
        else:
            self._owed.pop(watcher, None)

    def _prepare_to_fail(self, backlog: Backlog) -> bool:
        """Make sure that no watch is left with a wrong revision to resume from.

        After a failed stream, Node's etcd3 resumes from the last header. That of a created reply
        lies beyond the past events. So pin the events, and the stream cannot fail. If there is no
        room for that, first send each such watch its true position, and return False.
        """
        if backlog.stored is None and self._budget.can_pin():
            self._pinned = tuple(backlog.held)
            for response in self._pinned:
                self._budget.pinned.hold(response)
            return True
        for watcher in self._owed:
            header = self._hub.header(max(watcher.start_revision - 1, 1))  # 0 means "unset"
            self.queue.appendleft((watcher, header + watcher.id_field, Reply.PROGRESS))
        return False

    # Waiting for the client.

    def wait(self) -> None:
        """Note that what was taken waits for the client. Until `sent`, the stream may be shed."""
        if not self._closed:
            self._budget.waiting[self] = None

    def _moved(self) -> None:
        if self in self._budget.waiting:
            self._budget.waiting.move_to_end(self)

    def sent(self) -> None:
        """Note that the client has got what was taken. Raises the producer's error."""
        self._budget.waiting.pop(self, None)
        self._is_shed = False
        if (producer := self.producer) is not None:
            self._end_producer()
            if producer.error is not None:
                raise producer.error
            self._owed.pop(producer.watcher, None)
        if self.blocked and self.takes_history:
            self._hub.unblock(self)

    def _end_producer(self) -> None:
        self.producer = None
        for response in self._pinned:
            self._budget.pinned.release(response)
        self._pinned = ()

    def shed(self) -> None:
        """Give up all events that are not pinned, and take no others until `sent`."""
        self._is_shed = True
        self._history_bytes = SHED_HISTORY_BYTES
        self._rewind()
        for watcher in self.watchers.values() if self.backlog_bytes else ():
            if watcher.backlog is not None:
                self._hub.rewind(watcher, watcher.backlog.first)
        if self.producer is not None and not self._pinned:
            self.producer.backlog.shed()

    def _rewind(self, only: Watcher | None = None) -> None:
        """Drop the queued events of all watchers or of one, which then gets them from history.

        Progress is dropped too, because it would overtake them. Clients ask again.
        """
        positions: dict[Watcher, int] = {}
        queued, self.queue = self.queue, deque()
        for entry in queued:
            watcher, _, events = entry
            if watcher is not None and not isinstance(events, Reply) and only in (None, watcher):
                positions.setdefault(watcher, events.first)
                self._drop(events)
            elif events is not Reply.PROGRESS:
                self.queue.append(entry)
        for watcher, revision in positions.items():
            if self.watchers.get(watcher.watch_id) is watcher:
                self._hub.rewind(watcher, revision)


def _no_wakeup() -> None:
    """Do nothing: the `wake` callback of a closed stream."""
