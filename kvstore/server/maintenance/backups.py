"""Take backups of the store for Maintenance.Snapshot: database files that etcd can read.

A separate process (`conversion`) does the work, so neither requests nor commits wait for it. Only
while it opens the backend's file, no commit may run.

If the disk has enough space, the backup is an unnamed file in the data directory: the client can
take its time, and nothing is left behind however this process ends. Otherwise the client receives
the backup while it is being made. The trade-off there: the store keeps an old commit until the
client has everything, so the database grows with everything written meanwhile. Either kind is
aborted if the member needs the space (`reclaimable`).
"""

import asyncio
import logging
import os
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from kvstore.server.maintenance import freeing
from kvstore.server.maintenance.conversion import Conversion, failed
from kvstore.server.maintenance.reclaimable_space import Failure
from kvstore.server.services.snapshot import PIECE_BYTES, Backup
from kvstore.server.storage.backend.contract import Backend
from kvstore.server.storage.free_space import SPARE_BYTES
from kvstore.system.files import reopenable

log = logging.getLogger("snapshot")


@dataclass(slots=True)
class FileBackup:
    """A complete backup. See `services.snapshot.Backup`."""

    file: BinaryIO
    size: int
    sha256: bytes

    @property
    def urgent(self) -> bool:
        return False

    async def read(self, count: int) -> bytes:
        """Read in a thread, because the disk may be slow."""
        return await asyncio.get_running_loop().run_in_executor(None, self.file.read, count)

    async def digest(self) -> bytes:
        return self.sha256


@dataclass(slots=True)
class PipedBackup:
    """A backup that is still being made. See `services.snapshot.Backup`."""

    conversion: Conversion
    pipe: asyncio.StreamReader
    size: int

    @property
    def urgent(self) -> bool:
        return True

    async def read(self, count: int) -> bytes:
        try:
            return await self.pipe.readexactly(count)
        except asyncio.IncompleteReadError:
            await self.conversion.read_field("sha256")  # raises the converter's error
            raise

    async def digest(self) -> bytes:
        return bytes.fromhex(await self.conversion.read_field("sha256"))


class Backups:
    """Takes backups, one at a time."""

    def __init__(
        self,
        directory: Path,
        backend: Backend,
        reading_commit: Callable[[Failure], AbstractAsyncContextManager[None]],
        commits: asyncio.Lock,
        observe: Callable[[float], None],
    ) -> None:
        """Args:
        directory: the backend's folder, which gets the backup files.
        reading_commit: see `BackendThread.reading_commit`.
        commits: lock that keeps commits from starting while it is held.
        observe: gets the duration of each backup, seconds.
        """
        self._directory = directory
        self._backend = backend
        self._reading_commit = reading_commit
        self._commits = commits
        self._observe = observe
        self._one_at_a_time = asyncio.Lock()

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Backup]:
        """Take a backup of everything applied so far and keep it while the context is open.

        Raises:
            EtcdError: the backup cannot be taken, for example because a value is damaged.
        """
        file: BinaryIO | None = None
        async with AsyncExitStack() as held:
            try:
                async with self._one_at_a_time:
                    started = time.perf_counter()
                    await held.enter_async_context(self._reading_commit(failed))
                    needed_bytes = self._backend.size_in_use() * 5 // 4 + SPARE_BYTES
                    if self._backend.free_space() < needed_bytes:
                        backup: Backup = await self._pipe(held)
                    else:
                        file = self._unnamed_file()
                        backup = await self._fill(file)
                    took = time.perf_counter() - started
                self._observe(took)
                log.info(
                    "sending database snapshot to client",
                    extra={"total-bytes": backup.size, "took": f"{took:.3f}s"},
                )
                yield backup
            finally:
                # Close the file here: a cancelled exit stack callback leaves a reference cycle.
                if file is not None:
                    await freeing.in_thread(file.close)

    def _unnamed_file(self) -> BinaryIO:
        try:
            return tempfile.TemporaryFile(dir=self._directory)
        except OSError as error:
            raise failed(f"cannot create a file in {self._directory}: {error}") from error

    async def _fill(self, file: BinaryIO) -> FileBackup:
        async with AsyncExitStack() as cleanup:
            conversion = await self._convert(file.fileno(), cleanup)
            size = await conversion.read_field("size")
            digest = bytes.fromhex(await conversion.read_field("sha256"))
        file.seek(0)
        return FileBackup(file, size, digest)

    async def _pipe(self, held: AsyncExitStack) -> PipedBackup:
        read_fd, write_fd = os.pipe()
        reader = asyncio.StreamReader(limit=PIECE_BYTES)
        protocol = asyncio.StreamReaderProtocol(reader)
        loop = asyncio.get_running_loop()
        transport, _ = await loop.connect_read_pipe(lambda: protocol, os.fdopen(read_fd, "rb"))
        held.callback(transport.close)
        try:
            conversion = await self._convert(write_fd, held)
        finally:
            os.close(write_fd)
        return PipedBackup(conversion, reader, await conversion.read_field("size"))

    async def _convert(self, target: int, held: AsyncExitStack) -> Conversion:
        """Start writing a backup to `target`. Its commit stays pinned until `held` closes."""
        async with self._commits:
            source = held.enter_context(self._backend.pinned_file())
            try:
                with reopenable(source, self._directory) as path:
                    conversion = await Conversion.start(source, target, path)
                    held.push_async_callback(conversion.end)
                    await conversion.opened()
            except OSError as error:
                raise failed(str(error)) from error
        return conversion
