"""Reads the bodies of JSON requests by the rule for uploads (`kvstore.server.http2.upload_memory`).

A body is read only as far as it has been granted memory, which puts backpressure on its client.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from weakref import WeakValueDictionary

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, Code, EtcdError, Status
from kvstore.server.client_port.connection import UPLOAD_IDLE_S
from kvstore.server.client_port.exchange import Exchange
from kvstore.server.http2.sending import NARROW_WINDOW, STREAM_WINDOW
from kvstore.server.http2.upload_memory import UploadMemory
from kvstore.server.http2.uploads import Upload

_NO_MEMORY: Final = Status(Code.RESOURCE_EXHAUSTED, "too many incomplete requests; try again")


class JsonUpload(Upload):
    def __init__(
        self, source: _Source, exchange: Exchange, memory: UploadMemory, limit: int
    ) -> None:
        self._loop = asyncio.get_running_loop()
        super().__init__(source, self._loop.time(), self._loop.time())
        length = exchange.length
        self.size = limit if length is None else min(length, limit)
        self._exchange = exchange
        self._memory = memory
        self._granted = asyncio.Event()
        self._idle_timeout: asyncio.Timeout | None = None
        self._refused = False

    async def read(self) -> bytes:
        """Add the next piece to `data`, and return it; empty at the end. Raises EtcdError."""
        window = 0 if self.size > NARROW_WINDOW and self._memory.crowded else STREAM_WINDOW
        if self.needs_window(window) and not self._refused:
            self._granted.clear()
            self._memory.ask(self)
            await self._granted.wait()
        try:
            async with asyncio.timeout(UPLOAD_IDLE_S if self.data else None) as self._idle_timeout:
                piece = b"" if self._refused else await self._exchange.read()
        except TimeoutError:
            if not self._refused:
                raise EtcdError(CONTEXT_DEADLINE_EXCEEDED) from None
        finally:
            self._idle_timeout = None
        if not self._refused:
            self.data += piece
            self.received_at = self._loop.time()
            self.complete = not piece
            self._memory.add(self, len(piece))
        if self._refused:
            raise EtcdError(_NO_MEMORY)
        return piece

    def widen(self) -> None:
        """Resume reading after more memory was granted."""
        self._granted.set()
        if self.granted == self.size:
            self._exchange.expect(self.size - len(self.data))

    def abort(self) -> None:
        self._exchange.abort()

    def refuse(self) -> None:
        """Make `read` fail for lack of memory. A body that is fully read is still served."""
        self._refused = True
        self._granted.set()
        if self._idle_timeout is not None and not self._idle_timeout.expired():
            self._idle_timeout.reschedule(0)


class _Source:
    """The uploads of one connection (`uploads.Source`)."""

    def __init__(self, memory: UploadMemory) -> None:
        self.uploads: dict[Upload, JsonUpload] = {}
        self._memory = memory

    def widen(self, upload: Upload, size: int) -> None:
        self.uploads[upload].widen()

    def refuse_upload(self, upload: Upload) -> None:
        self.uploads[upload].refuse()
        self.release(upload)

    def abort(self) -> None:
        for upload in list(self.uploads.values()):
            upload.abort()

    def newest(self) -> Upload:
        return next(reversed(self.uploads))

    def release(self, upload: Upload) -> None:
        if self.uploads.pop(upload, None) is not None:
            self._memory.release(upload)


class JsonUploads:
    def __init__(self, memory: UploadMemory, limit: int) -> None:
        self._memory = memory
        self._limit = limit
        self._sources: WeakValueDictionary[str, _Source] = WeakValueDictionary()

    @contextmanager
    def begin(self, exchange: Exchange) -> Iterator[JsonUpload]:
        """Yield the upload of a request. Its memory is accounted for until the context ends."""
        source = self._sources.setdefault(exchange.peer, _Source(self._memory))
        upload = JsonUpload(source, exchange, self._memory, self._limit)
        source.uploads[upload] = upload
        try:
            yield upload
        finally:
            source.release(upload)
            upload.data = bytearray()
