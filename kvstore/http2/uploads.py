"""A request that arrives in several frames, and the accounts and queues that hold many of them."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice
from typing import TYPE_CHECKING, Final

from kvstore.http2.head import Head
from kvstore.http2.sending import STREAM_WINDOW

if TYPE_CHECKING:
    from kvstore.http2.connection import Connection

Section = tuple[Head, bytes]
"""A header section, and the value of the field that varies (see `hpack.Decoder`)."""

_NEWEST: Final = 16
"""Uploads that `Queue.take_newest` considers."""


@dataclass(slots=True, eq=False)
class Upload:
    """The body of a request that the application wants as a whole. Times are in seconds."""

    connection: Connection
    number: int
    section: Section
    began_at: float
    heard_at: float
    """When its latest bytes arrived."""
    excused_at: float = 0.0
    """When it was last seen sending, or waiting for the server or for an older upload."""
    data: bytearray = field(default_factory=bytearray)
    size: int = 0
    """Its announced length; 0 until that is known."""
    credit: int = STREAM_WINDOW
    """Bytes that the client may still send. It may not have heard of a narrow window yet."""
    granted: int = 0
    """Bytes added to its first window."""
    held: int = 0
    """Bytes of memory that it takes."""
    complete: bool = False
    queue: Queue | None = None
    """Where it waits for the server."""


class Account:
    """Bytes, in all and by connection."""

    def __init__(self) -> None:
        self.total = 0
        self.shares: dict[Connection, int] = {}

    def add(self, connection: Connection, size: int) -> None:
        """Count more bytes, or fewer if `size` is negative."""
        self.total += size
        if share := self.shares.get(connection, 0) + size:
            self.shares[connection] = share
        else:
            self.shares.pop(connection, None)

    def has_room(self, connection: Connection, limit: int) -> bool:
        """Return whether a connection has less than is free. So it leaves half to the others."""
        return self.shares.get(connection, 0) < limit - self.total


class Queue:
    """Uploads that wait. Their connections take turns."""

    def __init__(self) -> None:
        self._all: OrderedDict[Upload, None] = OrderedDict()
        self._turns: OrderedDict[Connection, OrderedDict[Upload, None]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._all)

    def add(self, upload: Upload) -> None:
        """Append an upload that waits nowhere else."""
        upload.queue = self
        self._all[upload] = None
        self._turns.setdefault(upload.connection, OrderedDict())[upload] = None

    def remove(self, upload: Upload) -> Upload:
        """Remove an upload, and return it."""
        upload.queue = None
        own = self._turns[upload.connection]
        del self._all[upload], own[upload]
        if not own:
            del self._turns[upload.connection]
        return upload

    def take_next(self, may: Callable[[Connection], bool] | None = None) -> Upload | None:
        """Remove the oldest upload of the next connection that `may` have a turn."""
        connection = next(filter(may, self._turns), None)
        if connection is None:
            return None
        self._turns.move_to_end(connection)
        return self.remove(next(iter(self._turns[connection])))

    def take_newest(self, may: Callable[[Connection], bool]) -> Upload | None:
        """Remove one of the newest uploads, if its connection `may` have a turn."""
        for upload in islice(reversed(self._all), _NEWEST):
            if may(upload.connection):
                return self.remove(upload)
        return None
