"""Maintenance.Snapshot: streams a backup of the store, a database file that etcd can read.

This module does not know how a backup is made. A backup is a point-in-time view, so a client may
read it slowly. The trade-off: concurrent backups are limited, and the call of a client that stops
reading is aborted after a long time, or soon if other calls wait for a slot.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Final, Protocol

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.api.version import STORAGE_VERSION
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.calls import Call
from kvstore.server.client_port.router import SendMessages

BLOB_BYTES: Final = 32 * 1024
"""Most bytes of the backup in one message (MNT-25)."""
PIECE_BYTES: Final = 8 * BLOB_BYTES
"""Bytes of the backup that are read and sent as one batch."""
MAX_SNAPSHOTS: Final = 4
"""Snapshots taken or sent at the same time; further calls wait for a slot."""
STALL_S: Final = 300.0
"""How long a client may accept nothing before its snapshot is aborted, seconds."""
URGENT_STALL_S: Final = 5.0
"""Replaces `STALL_S` while others wait for a slot, or while the store keeps an old commit for the
backup. Clients that do not read must neither keep others from their backups nor let the database
grow."""


class Backup(Protocol):
    """A database file, read once from front to back while its context is open."""

    @property
    def size(self) -> int:
        """Size in bytes; a multiple of 512 (MNT-27)."""

    @property
    def urgent(self) -> bool:
        """Whether the backup pins an old commit, which lets the database grow until it is read."""

    async def read(self, count: int) -> bytes:
        """Return the next `count` bytes. Raises EtcdError."""

    async def digest(self) -> bytes:
        """Return the SHA-256 of all bytes, once they are read. Raises EtcdError."""


OpenBackup = Callable[[], AbstractAsyncContextManager[Backup]]
"""Takes a backup of the current state. Raises EtcdError."""

Admit = Callable[[Call, rpc_pb2.SnapshotRequest], Awaitable[object]]
"""Raises EtcdError if the caller may not have the data."""


class SnapshotService:
    """The Snapshot call. It needs no leader, and learners serve it too (MNT-25)."""

    def __init__(
        self,
        open_backup: OpenBackup,
        admit: Admit,
        *,
        stall_s: float = STALL_S,
        urgent_stall_s: float = URGENT_STALL_S,
    ) -> None:
        self._open_backup = open_backup
        self._admit = admit
        self._slots = asyncio.Semaphore(MAX_SNAPSHOTS)
        self._stall_s = stall_s
        self._urgent_stall_s = urgent_stall_s
        self._waiting = 0
        self._sending: set[asyncio.Timeout] = set()
        """Time limits of the pieces that are being sent to clients."""

    async def snapshot(
        self, call: Call, requests: AsyncIterator[rpc_pb2.SnapshotRequest], send: SendMessages
    ) -> None:
        """Send the backup in order, then its digest as one more blob (MNT-25, MNT-26)."""
        async for request in requests:
            await self._admit(call, request)
            async with self._slot(), self._open_backup() as backup:
                await self._admit(call, request)  # the backup may be much newer than the call
                await self._stream(backup, send)
            return

    @asynccontextmanager
    async def _slot(self) -> AsyncIterator[None]:
        if self._slots.locked():
            deadline = asyncio.get_running_loop().time() + self._urgent_stall_s
            for limit in self._sending:
                if not limit.expired():
                    limit.reschedule(min(deadline, limit.when() or deadline))
        self._waiting += 1
        try:
            await self._slots.acquire()
        finally:
            self._waiting -= 1
        try:
            yield
        finally:
            self._slots.release()

    async def _stream(self, backup: Backup, send: SendMessages) -> None:
        remaining = backup.size
        while remaining:
            piece = await backup.read(min(remaining, PIECE_BYTES))
            messages = []
            for offset in range(0, len(piece), BLOB_BYTES):
                blob = piece[offset : offset + BLOB_BYTES]
                remaining -= len(blob)
                messages.append(_message(blob, remaining))
            await self._send(messages, send, urgent=backup.urgent)
        await self._send([_message(await backup.digest(), 0)], send, urgent=backup.urgent)

    async def _send(self, messages: list[bytes], send: SendMessages, *, urgent: bool) -> None:
        stall_s = self._urgent_stall_s if urgent or self._waiting else self._stall_s
        try:
            async with asyncio.timeout(stall_s) as limit:
                self._sending.add(limit)
                try:
                    await send(messages)
                finally:
                    self._sending.discard(limit)
        except TimeoutError:
            raise EtcdError(
                Status(
                    Code.DEADLINE_EXCEEDED,
                    "snapshot stream: the client read nothing for too long"
                    f" ({self._stall_s:.0f} s, {self._urgent_stall_s:.0f} s while others wait)",
                )
            ) from None


def _message(blob: bytes, left: int) -> bytes:
    response = rpc_pb2.SnapshotResponse(remaining_bytes=left, blob=blob, version=STORAGE_VERSION)
    return response.SerializeToString()
