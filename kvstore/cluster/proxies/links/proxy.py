"""Links between members that can be cut, slowed and reset: TCP proxies that need no privileges.

A proxy stands in front of each member's peer (or client) port, and the member advertises the
proxy's address. So every connection passes through one proxy, and its bytes in each direction
belong to one directed *link* (from, to), whoever dialed (see `dialers`).

A cut link holds its bytes back. They arrive once the link is healed, as TCP would deliver them
after a partition. New connections are accepted and hang. The trade-off: a proxy sees streams, so it
cannot lose, duplicate or reorder packets. A lossy link stalls now and then for the time of a
retransmission instead, which is how TCP shows loss.

A proxy refuses connections while its member does not listen. No refusal or reset crosses a cut
link, with one exception: all peers dial the same port, so that port refuses all peers as long as
any peer can reach it.

The proxies run on an event loop in their own thread. All methods may be called from any thread.
"""

import asyncio
import contextlib
import random
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.proxies.links.dialers import Connection, Dialers
from kvstore.cluster.proxies.links.listener import Listener, Probe
from kvstore.cluster.proxies.links.loop_thread import LoopThread
from kvstore.cluster.proxies.links.owners import OUTSIDE
from kvstore.cluster.proxies.links.peer_flags import PeerFlags
from kvstore.system.limits import OPEN_MAX, raise_open_files

_Chunks = asyncio.Queue[tuple[float, bytes, "Link"]]
"""A queue of (delivery time, chunk, link) for bytes in flight. An empty chunk means EOF."""

CHUNK_BYTES: Final = 64 * 1024
QUEUE_BYTES: Final = 1024 * 1024
"""The buffer size for each direction of a connection. A full buffer blocks the sender."""
_QUEUE_CHUNKS: Final = QUEUE_BYTES // CHUNK_BYTES
STALL_S: Final = 0.25
"""How long a lost chunk stalls its link: about TCP's minimum retransmission timeout."""

CLIENTS: Final = -2
"""Stands for all clients, in place of a member's number at one end of a link."""


@dataclass(slots=True)
class Link:
    """State of one direction between two members, and the effect of its faults.

    Attributes:
        cut: bytes wait until the link is healed.
        delay_s, jitter_s: delay of each chunk, and the maximum random time added to the delay.
        loss: probability (0 to 1) that a chunk stalls the link for `STALL_S`, or, in a network with
            packets, that a packet is lost.
        bytes_per_s: bandwidth; 0 for no limit.
        held: bytes at a proxy that were affected by a cut, a delay or a stall. They prove that a
            fault had an effect.
    """

    cut: bool = False
    delay_s: float = 0.0
    jitter_s: float = 0.0
    loss: float = 0.0
    bytes_per_s: float = 0.0
    held: int = 0
    _open: asyncio.Event = field(default_factory=asyncio.Event, repr=False)

    def heal(self) -> None:
        self.cut = False
        self.delay_s = self.jitter_s = self.loss = self.bytes_per_s = 0.0

    async def _wait_open(self) -> None:
        while self.cut:
            self._open.clear()
            await self._open.wait()


class Links:
    """All proxies of a cluster. Members are known by their numbers, clients by `OUTSIDE`."""

    def __init__(self, seed: int = 0) -> None:
        """Args: seed: for the jitter and the stalls."""
        raise_open_files(OPEN_MAX)  # each connection takes two descriptors
        self._links: dict[tuple[int, int], Link] = {}
        self._dialers = Dialers()
        self._random = random.Random(seed)
        self._connections: set[Connection] = set()
        self._listeners: dict[int, list[Listener]] = {}
        self._peers: dict[int, Probe] = {}
        self._thread = LoopThread("links")
        self._loop = self._thread.loop
        self._run = self._thread.run
        self._spawn = self._thread.spawn

    # Set-up.

    def listen(
        self,
        address: tuple[str, int],
        target: tuple[str, int],
        member: int,
        dialer: int | None = None,
    ) -> int:
        """Open a proxy on `address` (port 0: any) for a member's port; return the proxy's port.

        Args:
            dialer: who dials this proxy, such as `CLIENTS`; None: find out for each connection.
        """
        return self._run(self._listen(address, target, member, dialer))

    async def _listen(
        self, address: tuple[str, int], target: tuple[str, int], member: int, dialer: int | None
    ) -> int:
        def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self._spawn(self._serve(reader, writer, target, member, dialer))

        def accepted(sock: socket.socket) -> None:
            protocol = asyncio.StreamReaderProtocol(asyncio.StreamReader(CHUNK_BYTES), serve)
            self._spawn(self._loop.connect_accepted_socket(lambda: protocol, sock))

        probe = Probe(target)
        if dialer is None:
            self._peers[member] = probe
        listener = Listener(address, lambda: probe() or self.isolated(member, dialer), accepted)
        self._listeners.setdefault(member, []).append(listener)
        return listener.address[1]

    def isolated(self, member: int, dialer: int | None = None) -> bool:
        """Return whether cuts separate a member from a dialer, by default from all live peers."""
        peers = [i for i, probe in self._peers.copy().items() if i != member and probe.listening]
        dialers = (peers or [OUTSIDE]) if dialer is None else [dialer]
        cuts = self.cuts()
        return all((i, member) in cuts or (member, i) in cuts for i in dialers)

    def refresh(self) -> None:
        """Check immediately which members are listening, without waiting for the next poll."""
        self.change((), Link.heal)

    def _refresh(self, *members: int) -> None:
        for member in members:
            for listener in self._listeners.get(member, ()):
                listener.refresh()

    def set_command(self, member: int, command: Sequence[str]) -> None:
        """Set a member's command line before it starts, so that it is recognised on any system."""
        self._dialers.flags = {**self._dialers.flags, member: PeerFlags(command)}

    def set_pid(self, member: int, pid: int) -> None:
        """Set a member's current process, so that its connections are recognised as its own."""
        self._dialers.owners.pids[member] = pid

    def close(self) -> None:
        self._thread.call(self._close)
        self._thread.close()

    def _close(self) -> None:
        for listeners in self._listeners.values():
            for listener in listeners:
                listener.close()
        for connection in list(self._connections):
            connection.abort()

    # Faults.

    def change(self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], None]) -> None:
        """Call `change` on the `Link` of each (from, to) pair, atomically."""
        chosen = list(pairs)

        async def apply() -> None:
            for pair in chosen:
                link = self._link(*pair)
                change(link)
                link._open.set()
            self._refresh(*self._listeners)

        self._run(apply())

    def heal(self) -> None:
        """Remove all faults from all links. Bytes that were held back arrive now."""
        self.change(list(self._links), Link.heal)

    def reset(self, member: int, dialer: int | None = None) -> int:
        """Break all connections from and to a member with RST; return how many.

        Args:
            dialer: break only the connections that this member, or `CLIENTS`, opened.
        """

        async def apply() -> int:
            chosen = self._connections_of(member)
            if dialer is not None:
                chosen = [c for c in chosen if c.dialer == dialer]
            for connection in chosen:
                connection.reset()
            return len(chosen)

        return self._run(apply())

    def lacks(self, ability: object) -> str:
        """Return "": proxies have every ability."""
        return ""

    def lose(self, member: int) -> int:
        """Make all connections from and to a member half-open, except those of `CLIENTS`.

        Return how many. Both ends consider the connection open, but nothing arrives, not even FIN
        or RST, as when a NAT has dropped it. New connections work. Clients are spared, because a
        client without keepalive would never notice.
        """

        async def apply() -> int:
            chosen = [c for c in self._connections_of(member) if c.dialer != CLIENTS]
            for connection in chosen:
                connection.lost = True
            return len(chosen)

        return self._run(apply())

    def _connections_of(self, member: int) -> list[Connection]:
        return [c for c in self._connections if member in (c.dialer, c.member)]

    def cuts(self) -> set[tuple[int, int]]:
        return {pair for pair, link in self._links.copy().items() if link.cut}

    def held(self) -> Mapping[tuple[int, int], int]:
        """Return the bytes that each directed link has held back or delayed so far."""
        return {pair: link.held for pair, link in self._links.copy().items() if link.held}

    def _link(self, from_: int, to: int) -> Link:
        return self._links.get((from_, to)) or self._links.setdefault((from_, to), Link())

    # Connections.

    async def _serve(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        target: tuple[str, int],
        member: int,
        dialer: int | None,
    ) -> None:
        connection = Connection(OUTSIDE if dialer is None else dialer, member, writer)
        self._connections.add(connection)
        try:
            first = await self._dialers.identify(reader, connection) if dialer is None else b""
            to_member = _Chunks(_QUEUE_CHUNKS)
            to_dialer = _Chunks(_QUEUE_CHUNKS)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._receive(reader, to_member, connection, first, forward=True))
                await self._direction(connection, forward=True)._wait_open()  # a cut blocks SYN
                try:
                    far_reader, connection.far = await asyncio.open_connection(
                        *target, limit=CHUNK_BYTES, ssl=connection.tls
                    )
                except OSError:
                    await self._direction(connection, forward=False)._wait_open()
                    raise
                tasks.create_task(
                    self._receive(far_reader, to_dialer, connection, b"", forward=False)
                )
                tasks.create_task(self._send(to_dialer, writer, connection, forward=False))
                await self._send(to_member, connection.far, connection, forward=True)
        except* OSError:
            pass  # one end has gone, and the connection with it
        finally:
            self._refresh(member, connection.dialer)
            connection.abort()
            self._connections.discard(connection)

    def _direction(self, connection: Connection, *, forward: bool) -> Link:
        """Return the link from or to the dialer. It changes once the dialer is identified."""
        if forward:
            return self._link(connection.dialer, connection.member)
        return self._link(connection.member, connection.dialer)

    async def _receive(
        self,
        reader: asyncio.StreamReader,
        queue: _Chunks,
        connection: Connection,
        first: bytes,
        *,
        forward: bool,
    ) -> None:
        """Queue the bytes of one direction until the sender ends the stream."""
        loop = asyncio.get_running_loop()
        link = self._direction(connection, forward=forward)
        dialer_unknown = connection.dialer == OUTSIDE
        while True:
            try:
                chunk = first or await _read(reader, connection)
            except OSError:
                if connection.answered or not forward:
                    await link._wait_open()
                raise
            if dialer_unknown:
                if forward and not first:
                    self._dialers.recognise(connection, chunk)
                link = self._direction(connection, forward=forward)
            first = b""
            if forward and not chunk and self._dialers.gave_up(connection):
                # Close it now, or redials during a long partition would use up all descriptors.
                raise ConnectionAbortedError
            due = loop.time() + link.delay_s + link.jitter_s * self._random.random()
            await queue.put((due, chunk, link))
            if not chunk:
                return

    async def _send(
        self,
        queue: _Chunks,
        writer: asyncio.StreamWriter,
        connection: Connection,
        *,
        forward: bool,
    ) -> None:
        loop = asyncio.get_running_loop()
        while True:
            due, chunk, link = await queue.get()
            if link.loss and self._random.random() < link.loss:
                due = max(due, loop.time() + STALL_S)
            wait_s = due - loop.time()
            if wait_s > 0:
                link.held += len(chunk)
                await asyncio.sleep(wait_s)
            if link.cut:
                link.held += len(chunk)
                await link._wait_open()
            if connection.lost:
                link.held += len(chunk)
                if not chunk:  # the sender has closed, but the receiver must not see EOF
                    return
                continue
            if not chunk:
                self._refresh(connection.member, connection.dialer)
                with contextlib.suppress(OSError, RuntimeError):
                    if connection.tls is None:
                        writer.write_eof()
                    else:  # asyncio's TLS cannot close one direction
                        if not writer.is_closing():  # closing twice would break abort()
                            writer.close()
                        await writer.wait_closed()
                return
            connection.answered |= not forward
            writer.write(chunk)
            try:
                await writer.drain()
            except OSError:
                await self._direction(connection, forward=not forward)._wait_open()
                raise
            if link.bytes_per_s:
                link.held += len(chunk)
                await asyncio.sleep(len(chunk) / link.bytes_per_s)


async def _read(reader: asyncio.StreamReader, connection: Connection) -> bytes:
    try:
        return await reader.read(CHUNK_BYTES)
    except OSError:
        if connection.lost:  # half-open: hide the error from the other end
            return b""
        raise
