"""A request that arrives in several frames, and the accounts and queues that hold many of them."""

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final, Protocol

from kvstore.server.http2.head import Head
from kvstore.server.http2.sending import STREAM_WINDOW

Section = tuple[Head, bytes]
"""A header section, and the value of the field that varies (see `hpack.Decoder`)."""

_NEWEST: Final = 16
"""How many of the newest uploads `Queue.take_newest` considers."""


class Source(Protocol):
    """The connection that uploads come from."""

    def widen(self, upload: Any, size: int) -> None:
        """Let the client send `size` more bytes of an upload."""

    def refuse_upload(self, upload: Any) -> None:
        """Abort an upload, and release it at once. Its client may send it again."""

    def newest(self) -> Upload:
        """Return the newest upload. There must be at least one."""

    @property
    def abort(self) -> Callable[[], object]:
        """Ends the connection (`containment.Owner`)."""


@dataclass(slots=True, eq=False)
class Upload:
    """The body of a request that the application wants as a whole. Times are in seconds."""

    connection: Source
    began_at: float
    received_at: float
    """When its latest bytes arrived."""
    data: bytearray = field(default_factory=bytearray)
    size: int = 0
    """Its announced length; 0 until that is known."""
    granted: int = 0
    """Bytes of window granted beyond the initial window."""
    held: int = 0
    """Bytes of memory that it takes."""
    complete: bool = False
    queue: Queue | None = None
    """The queue in which it waits for admission or hand-over, if any."""

    def needs_window(self, first: int) -> bool:
        """Return whether the upload has nearly used up its window and needs more to finish."""
        used_up = len(self.data) >= self.granted + first // 2
        return used_up and self.granted + first < self.size and self.queue is None


@dataclass(slots=True, eq=False, kw_only=True)
class Body(Upload):
    """An upload on a stream of HTTP/2."""

    number: int
    section: Section
    credit: int = STREAM_WINDOW
    """The client's remaining window. Ignores `NARROW_WINDOW`, which may not have reached it."""
    active_at: float = 0.0
    """When it was last seen sending, or waiting for the server or for an older upload."""


class Account:
    """Memory use in bytes, in total and by connection."""

    def __init__(self) -> None:
        self.total = 0
        self.shares: dict[Source, int] = {}

    def add(self, connection: Source, size: int) -> None:
        self.total += size
        if share := self.shares.get(connection, 0) + size:
            self.shares[connection] = share
        else:
            self.shares.pop(connection, None)

    def has_capacity(self, connection: Source, limit: int) -> bool:
        """Return whether a connection uses under half of what the other connections leave free."""
        return self.shares.get(connection, 0) < limit - self.total


class Queue:
    """Waiting uploads, served round-robin by connection."""

    def __init__(self) -> None:
        self._all: OrderedDict[Upload, None] = OrderedDict()
        self._by_connection: OrderedDict[Source, OrderedDict[Upload, None]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._all)

    def add(self, upload: Upload) -> None:
        """Append an upload, which must not be in another queue."""
        upload.queue = self
        self._all[upload] = None
        self._by_connection.setdefault(upload.connection, OrderedDict())[upload] = None

    def remove(self, upload: Upload) -> Upload:
        """Remove an upload. If a failure interrupts this, its connection's end repeats it."""
        self._all.pop(upload, None)
        uploads = self._by_connection.setdefault(upload.connection, OrderedDict())
        uploads.pop(upload, None)
        if not uploads:
            del self._by_connection[upload.connection]
        upload.queue = None
        return upload

    def take_next(self, eligible: Callable[[Source], bool] | None = None) -> Upload | None:
        """Dequeue the oldest upload of the next eligible connection."""
        connection = next(filter(eligible, self._by_connection), None)
        if connection is None:
            return None
        self._by_connection.move_to_end(connection)
        return self.remove(next(iter(self._by_connection[connection])))

    def take_newest(self, eligible: Callable[[Source], bool]) -> Upload | None:
        """Dequeue the newest upload of an eligible connection, among the last `_NEWEST`."""
        for upload in islice(reversed(self._all), _NEWEST):
            if eligible(upload.connection):
                return self.remove(upload)
        return None
