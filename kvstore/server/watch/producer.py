"""Sends one watch response piece by piece, and reads its events from the store when they are due.

gRPC announces the size of a message before its content. So a compaction can remove events that have
been announced. Between two revisions, the rest of the message is then filled with padding, its
header names the last revision that it has, and the watch is cancelled as usual.

The trade-off: a revision cannot be cut. If the budget has no room for one that is partly sent, and
a compaction removes it, the stream fails. Clients then resume, and get the usual cancellation.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import TYPE_CHECKING, Final

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.server.mvcc.store import Store
from kvstore.server.unsent import UnsentBudget
from kvstore.server.watch import encoding
from kvstore.server.watch.history import EncodedEvent, Response

if TYPE_CHECKING:
    from kvstore.server.watch.backlog import Backlog
    from kvstore.server.watch.stream import Watcher

CHUNK_ROWS: Final = 500
CHUNK_BYTES: Final = 2 << 20
"""A chunk ends after this many changes of any keys, or this many bytes of events."""

OVERTAKEN: Final = Status(
    Code.UNAVAILABLE,
    "watch stream: the client stopped reading within a revision, which has been compacted since",
)

ChunkKey = tuple[bytes, bytes | None, int, bool, int, int]
"""A watcher's interval and options, and the revision and sub-revision at which a chunk begins."""


@dataclass(slots=True, eq=False)
class Chunk:
    """A watcher's events in one revision, or in a part of a large one."""

    key: ChunkKey
    fields: list[bytes] = field(default_factory=list)
    size: int = 0
    next_sub: int = 0
    """Where the next chunk of this revision begins; 0 if this is its last."""
    holders: int = 0


class Chunks:
    """Reads chunks, and keeps those that are partly sent while the budget allows."""

    def __init__(self, store: Store, budget: UnsentBudget) -> None:
        self.budget = budget
        self._store = store
        self._kept: dict[ChunkKey, Chunk] = {}

    def get(self, watcher: Watcher, revision: int, sub: int) -> Chunk | None:
        """Return the chunk at a position, or None if it has been compacted."""
        has_previous = watcher.prev_kv and revision > self._store.compact_revision
        key = watcher.key, watcher.end, watcher.drop, has_previous, revision, sub
        if (kept := self._kept.get(key)) is not None:
            return kept
        if revision < self._store.compact_revision:
            return None
        chunk = Chunk(key)
        for rows, event in enumerate(self._store.changes(revision, sub)):
            if rows == CHUNK_ROWS or chunk.size >= CHUNK_BYTES:
                chunk.next_sub = sub + rows
                break
            if watcher.wants(event):
                encoded = EncodedEvent(self._store, event).field(watcher.prev_kv)
                chunk.fields.append(encoded)
                chunk.size += len(encoded)
        return chunk

    def keep(self, chunk: Chunk) -> bool:
        """Keep a chunk until `release`, and return whether the budget had room."""
        is_kept = self.budget.hold(chunk, is_begun=True)
        if is_kept:
            self._kept[chunk.key] = chunk
        return is_kept

    def release(self, chunk: Chunk) -> None:
        self.budget.release(chunk)
        if not chunk.holders:
            del self._kept[chunk.key]


class ResponseProducer:
    """The response for a backlog (`http2.sending.Producer`).

    It is made of segments: the backlog's held responses, a chunk for each of its other revisions,
    and a last segment with the header. With fragments, each segment is whole messages.

    Attributes:
        size: bytes of its events.
        messages: the number of messages begun so far.
        is_cut: whether a compaction has removed its last events, so that its watch must end.
    """

    def __init__(
        self,
        chunks: Chunks,
        watcher: Watcher,
        backlog: Backlog,
        revision: int,
        header_at: Callable[[int], bytes],
        fragment_bytes: int,
    ) -> None:
        """Take over a backlog that is complete up to `revision`. `fragment_bytes`: 0 for none."""
        self.watcher = watcher
        self.size = backlog.size
        self.events = backlog.events
        self.messages = 0
        self.is_done = False
        self.is_cut = False
        self.error: Exception | None = None
        self._chunks = chunks
        self._backlog = backlog
        self._header_at = header_at
        self._header = header_at(revision)
        self._fragment_bytes = fragment_bytes
        self._left = backlog.size
        """Bytes of events that were announced, from the current segment on."""
        self._revisions_sent = 0
        self._sub = 0
        self._kept: Chunk | None = None
        self._begun_size = 0
        """The size of the chunk that is partly sent, which must not change."""
        self._ending: list[bytes] | None = None
        self._piece = 0
        self._offset = 0
        """The position in the current segment."""

    def read(self, most: int) -> bytes:
        out: list[bytes | memoryview] = []
        try:
            self._read_into(out, most)
        except Exception as error:
            self.error = error
            self.close()
        return b"".join(out)

    def close(self) -> None:
        self.is_done = True
        self._backlog.release()
        self._keep(None)

    def _read_into(self, out: list[bytes | memoryview], most: int) -> None:
        while most > 0 and not self.is_done:
            events = self._next_events()
            segment = self._last_segment() if events is None else self._segment(events)
            most -= self._copy(segment, out, most)
            if self._piece < len(segment):
                self._pause_in(events)
                return
            self._piece = 0
            if events is None:
                self.close()
                return
            self._pass(events)
            if isinstance(events, Chunk) and events.next_sub:
                return  # a large revision may have few events for this watcher

    def _next_events(self) -> Response | Chunk | None:
        """Return the events of the current segment, or None if it is the last."""
        backlog = self._backlog
        if backlog.held:
            return backlog.held[0]
        if self._ending is not None or not self._left:
            return None
        revision = backlog.stored_revision(self._revisions_sent)
        if not revision:  # a compaction has removed only previous values
            return None
        chunk = self._kept or self._chunks.get(self.watcher, revision, self._sub)
        if chunk is None and not (self._sub or self._begun_size):
            self.is_cut = True
            return None
        if chunk is None or self._begun_size not in (0, chunk.size):
            raise EtcdError(OVERTAKEN)
        return chunk

    def _segment(self, events: Response | Chunk) -> Sequence[bytes]:
        if not events.size:
            return ()
        if self._fragment_bytes:
            return list(chain.from_iterable(self._fragments(events)))
        if self._left < self.size:
            return events.fields
        total = self.size + len(self._header) + len(self.watcher.id_field)
        return total.to_bytes(encoding.PREFIX_BYTES, "big"), *events.fields

    def _fragments(self, events: Response | Chunk) -> list[encoding.Message]:
        id_field = self.watcher.id_field
        parts = self._header, *events.fields
        fragments = encoding.fragments(parts, len(id_field), self._fragment_bytes)
        if events.size < self._left:
            fragments[-1] += (encoding.FRAGMENT,)
        return [encoding.message(each, sum(map(len, each)), id_field) for each in fragments]

    def _last_segment(self) -> list[bytes]:
        if self._ending is None:
            self._ending = self._end_of_message()
        return self._ending

    def _end_of_message(self) -> list[bytes]:
        if self._left == self.size:  # nothing was announced
            return []
        if self._fragment_bytes:
            if self._left:  # the first fragments have a header that claims too much
                raise EtcdError(OVERTAKEN)
            return []
        header = self._header
        if self.is_cut:
            header = self._header_at(self._backlog.stored_revision(self._revisions_sent) - 1)
        gap = self._left + len(self._header) - len(header)
        return [*encoding.padding(gap), header, self.watcher.id_field]

    def _copy(self, segment: Sequence[bytes], out: list[bytes | memoryview], most: int) -> int:
        """Append up to `most` bytes from the current position. Return their number."""
        room = most
        while self._piece < len(segment):
            piece = segment[self._piece]
            rest = len(piece) - self._offset
            if rest > room:
                out.append(memoryview(piece)[self._offset : self._offset + room])
                self._offset += room
                return most
            out.append(memoryview(piece)[self._offset :] if self._offset else piece)
            room -= rest
            self._piece += 1
            self._offset = 0
        return most - room

    def _pause_in(self, events: Response | Chunk | None) -> None:
        if isinstance(events, Chunk):
            self._begun_size = events.size
            self._keep(events)

    def _pass(self, events: Response | Chunk) -> None:
        """Move on to the next segment."""
        if self._fragment_bytes and events.size:
            self.messages += len(self._fragments(events))
        elif events.size:
            self.messages = 1
        self._left -= events.size
        if isinstance(events, Response):
            self._backlog.release_first()
            return
        self._keep(None)
        self._begun_size = 0
        self._sub = events.next_sub
        if not events.next_sub:
            self._revisions_sent += 1

    def _keep(self, chunk: Chunk | None) -> None:
        if chunk is self._kept:
            return
        if self._kept is not None:
            self._chunks.release(self._kept)
        is_kept = chunk is not None and self._chunks.keep(chunk)
        self._kept = chunk if is_kept else None
