"""Cuts one caller off from its servers. As with TCP, data is delayed rather than lost."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from kvstore.cluster.proxies.rpcs.streams import Reader, Socket


class Gate:
    """Blocks one caller's connections while closed. It belongs to the proxy's event loop."""

    def __init__(self) -> None:
        self._open = asyncio.Event()
        self._open.set()
        self._closed_by = 0

    def close(self) -> Callable[[], None]:
        """Block all traffic; return the function that undoes this."""
        self._closed_by += 1
        self._open.clear()
        return self._reopen

    def _reopen(self) -> None:
        self._closed_by -= 1
        if not self._closed_by:
            self._open.set()

    @property
    def closed(self) -> bool:
        return bool(self._closed_by)

    async def wait_open(self) -> None:
        await self._open.wait()

    def around(self, socket: Socket) -> Socket:
        """Return a socket that reads only while the gate is open."""
        return _GatedReader(self, socket[0]), socket[1]


@dataclass(frozen=True, slots=True)
class _GatedReader:
    gate: Gate
    reader: Reader

    async def read(self, size: int, /) -> bytes:
        data = await self.reader.read(size)
        await self.gate.wait_open()
        return data
