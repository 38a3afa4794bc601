"""Finds out which member opened a connection, by the kernel's tables of sockets.

Reading these tables takes tens of milliseconds on a machine with many connections. After a restart
all members dial each other again and again, so concurrent lookups share one read.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from kvstore.system import process_table, procfs

Address = tuple[str, int]

OUTSIDE: Final = -1
"""A pseudo member number for a dialer that is not a member, such as a client."""
SEARCH_S: Final = 1.0
MIN_TRIES: Final = 3
PAUSE_S: Final = 0.02
"""Retry limits for finding a socket's owner. A miss is costly: the connection counts as `OUTSIDE`,
so no partition cuts it, and a member redials only when a connection breaks."""


class Owners:
    """Maps socket addresses to members. All methods belong to one event loop."""

    def __init__(self) -> None:
        self.available = procfs.lists_sockets()
        """Whether this system exposes its socket tables."""
        self.pids: dict[int, int] = {}
        """The current pid of each member, by member number."""
        self.readings = 0
        """How many times the kernel's socket tables have been read."""
        self._has_missed = False
        """Whether a search has failed. Until then, the slow search of descendants is left out."""
        self._reading: asyncio.Task[dict[Address, int]] | None = None
        self._next: asyncio.Task[dict[Address, int]] | None = None
        """The read that follows the current read, and so sees newer connections."""

    async def find(self, address: Address) -> int:
        """Return the member that has a socket with this local IPv4 address, or OUTSIDE.

        The kernel's table is read in pieces, and a line may be missed as sockets change, so the
        search is repeated.
        """
        if not self.available:
            return OUTSIDE
        deadline = asyncio.get_running_loop().time() + SEARCH_S
        tries = 0
        while self.pids and (tries < MIN_TRIES or asyncio.get_running_loop().time() < deadline):
            tries += 1
            if self._next is None:
                self._next = asyncio.create_task(self._read(self._reading))
            owners = await asyncio.shield(self._next)
            if address in owners:
                return owners[address]
            self._has_missed = True
            await asyncio.sleep(PAUSE_S)
        return OUTSIDE

    async def _read(self, previous: asyncio.Task[dict[Address, int]] | None) -> dict[Address, int]:
        if previous is not None:
            await asyncio.wait((previous,))
        self._reading, self._next = self._next, None
        self.readings += 1
        return await asyncio.to_thread(members_of_sockets, dict(self.pids), self._has_missed)


def members_of_sockets(pids: Mapping[int, int], with_descendants: bool) -> dict[Address, int]:
    """Map the local IPv4 address of each connected socket to the member that owns it.

    Args:
        pids: member -> process.
        with_descendants: whether a member also owns their sockets, as a wrapper script does.
    """
    families = {
        member: [pid, *process_table.descendants(pid)] if with_descendants else [pid]
        for member, pid in pids.items()
    }
    # Where one member descends from another, the smaller family wins.
    largest_first = sorted(families, key=lambda member: -len(families[member]))
    members = {pid: member for member in largest_first for pid in families[member]}
    return {address: members[pid] for address, pid in procfs.socket_owners(members).items()}
