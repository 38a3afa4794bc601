"""Links between members that can be cut, slowed and reset: TCP proxies that need no privileges.

A proxy stands in front of each member's peer (or client) port, and the member advertises the
proxy's address. So every connection passes through one proxy, and its bytes in each direction
belong to one directed *link* (from, to), whoever dialed.

A member names itself in its first bytes (`greeting`). For anonymous or encrypted connections, the
proxy asks the kernel who owns the socket (`owners`). Where the kernel does not tell, as on macOS,
the proxy decrypts with the members' own keys, and anonymous requests count as `OUTSIDE`.

A cut link holds its bytes back. They arrive once the link is healed, as TCP would deliver them
after a partition. New connections are accepted and hang. The trade-off: a proxy sees streams, so it
cannot lose, duplicate or reorder packets. A lossy link stalls now and then for the time of a
retransmission instead, which is how TCP shows loss.

The proxies run on an event loop in their own thread. All methods may be called from any thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import ssl
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from kvstore.system.limits import OPEN_MAX, raise_open_files
from kvstore.system.tcp import reset_on_close
from kvstore.testing.greeting import Greeting
from kvstore.testing.owners import OUTSIDE, Owners
from kvstore.testing.peer_flags import PeerFlags, client_context

__all__ = ["CLIENTS", "OUTSIDE", "Link", "Links"]

T = TypeVar("T")
_Chunks = asyncio.Queue[tuple[float, bytes]]
"""Bytes in flight, each with the time at which it is due. An empty chunk ends the stream."""

CHUNK_BYTES: Final = 64 * 1024
QUEUE_BYTES: Final = 1024 * 1024
"""Bytes that may wait in one direction of a connection before its sender must wait."""
_QUEUE_CHUNKS: Final = QUEUE_BYTES // CHUNK_BYTES
STALL_S: Final = 0.25
"""Stall caused by a lost chunk, seconds: about TCP's shortest retransmission timeout."""

CLIENTS: Final = -2
"""The other end dialed the proxy that stands in front of a member's client port."""


@dataclass(slots=True)
class Link:
    """State of one direction between two members, and the effect of its faults.

    Attributes:
        cut: bytes wait until the link is healed.
        delay_s, jitter_s: delay of each chunk, and the most that is randomly added to it.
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
        """Make the link perfect again."""
        self.cut = False
        self.delay_s = self.jitter_s = self.loss = self.bytes_per_s = 0.0


class Links:
    """All proxies of a cluster. Members are known by their numbers, clients by `OUTSIDE`."""

    def __init__(self, seed: int = 0) -> None:
        """Args: seed: for the jitter and the stalls."""
        raise_open_files(OPEN_MAX)  # each connection takes two
        self._flags: dict[int, PeerFlags] = {}
        self._links: dict[tuple[int, int], Link] = {}
        self._owners = Owners()
        self._random = random.Random(seed)
        self._connections: set[_Connection] = set()
        self._serving: set[asyncio.Task[Any]] = set()
        self._servers: list[asyncio.Server] = []
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="links", daemon=True)
        self._thread.start()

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
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            task = asyncio.current_task()
            assert task is not None
            self._serving.add(task)  # an event loop has only weak references to its tasks
            task.add_done_callback(self._serving.discard)
            # The task is cancelled at the end; asyncio would print a traceback if it ended as
            # cancelled.
            with contextlib.suppress(asyncio.CancelledError):
                await self._serve(reader, writer, target, member, dialer)

        server = await asyncio.start_server(serve, *address, limit=CHUNK_BYTES)
        self._servers.append(server)
        return int(server.sockets[0].getsockname()[1])

    def set_command(self, member: int, command: Sequence[str]) -> None:
        """Set a member's command line before it starts, so that it is recognised on any system."""
        self._flags = {**self._flags, member: PeerFlags(command)}  # the proxies may be iterating

    def set_pid(self, member: int, pid: int) -> None:
        """Set a member's current process, so that its connections are recognised as its own."""
        self._owners.pids[member] = pid

    def close(self) -> None:
        """Close all proxies and end the thread."""
        self._run(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _close(self) -> None:
        for server in self._servers:
            server.close()
        for connection in list(self._connections):
            connection.abort()
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    # Faults.

    def change(self, pairs: Iterable[tuple[int, int]], change: Callable[[Link], None]) -> None:
        """Change directed links, all at the same moment."""
        chosen = list(pairs)

        async def apply() -> None:
            for pair in chosen:
                link = self._link(*pair)
                change(link)
                link._open.set()

        self._run(apply())

    def heal(self) -> None:
        """Make every link perfect. Bytes that were held back arrive now."""
        self.change(list(self._links), Link.heal)

    def reset(self, member: int, dialer: int | None = None) -> int:
        """Break all connections from and to a member with RST; return how many.

        Args:
            dialer: break only the connections that it opened.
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

        Return how many. Each end still believes in the connection, but nothing arrives any more,
        not even the news that the other end has gone. This happens when a device in between has
        forgotten the connection. New connections work. (A client without keepalive would never
        notice.)
        """

        async def apply() -> int:
            chosen = [c for c in self._connections_of(member) if c.dialer != CLIENTS]
            for connection in chosen:
                connection.lost = True
            return len(chosen)

        return self._run(apply())

    def _connections_of(self, member: int) -> list[_Connection]:
        return [c for c in self._connections if member in (c.dialer, c.member)]

    def cuts(self) -> set[tuple[int, int]]:
        """Return the directed links that are cut."""
        return {pair for pair, link in self._links.copy().items() if link.cut}

    def held(self) -> Mapping[tuple[int, int], int]:
        """Return the bytes that each directed link has held back or delayed so far."""
        return {pair: link.held for pair, link in self._links.items() if link.held}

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
        connection = _Connection(OUTSIDE if dialer is None else dialer, member, writer)
        self._connections.add(connection)
        try:
            first = await self._identify(reader, connection) if dialer is None else b""
            there, back = _Chunks(_QUEUE_CHUNKS), _Chunks(_QUEUE_CHUNKS)
            async with asyncio.TaskGroup() as pumps:
                pumps.create_task(self._receive(reader, there, connection, first, forward=True))
                while (link := self._direction(connection, forward=True)).cut:  # a lost SYN
                    link._open.clear()
                    await link._open.wait()
                far_reader, connection.far = await asyncio.open_connection(
                    *target, limit=CHUNK_BYTES, ssl=connection.tls
                )
                pumps.create_task(self._receive(far_reader, back, connection, b"", forward=False))
                pumps.create_task(self._send(back, writer, connection, forward=False))
                await self._send(there, connection.far, connection, forward=True)
        except* OSError:
            pass  # one end has gone, and the connection with it
        finally:
            connection.abort()
            self._connections.discard(connection)

    async def _identify(self, reader: asyncio.StreamReader, connection: _Connection) -> bytes:
        """Find out who dialed; return the bytes that were read for that."""
        first, flags = b"", self._flags.get(connection.member)
        address = connection.near.get_extra_info("peername")
        if flags is not None and not (flags.secure and self._owners.available):
            if flags.secure:
                await self._decrypt(connection, flags)
            connection.greeting = Greeting()
            first = await reader.read(CHUNK_BYTES)
            self._recognise(connection, first)
        if connection.dialer == OUTSIDE:
            connection.dialer = await self._owners.find(address)
        return first

    async def _decrypt(self, connection: _Connection, flags: PeerFlags) -> None:
        """Accept TLS in place of the member. Nothing may have been read from the connection."""
        await connection.near.start_tls(flags.server_context())
        session = connection.near.get_extra_info("ssl_object")
        certificate = session and session.getpeercert(binary_form=True)
        holders = (
            each for each in self._flags.values() if certificate and each.presents(certificate)
        )
        connection.tls = client_context(next(holders, None))

    def _recognise(self, connection: _Connection, chunk: bytes) -> None:
        if connection.dialer == OUTSIDE and connection.greeting is not None:
            urls = connection.greeting.feed(chunk)
            named = (
                member for member, flags in self._flags.items() if flags.urls.intersection(urls)
            )
            connection.dialer = next(named, OUTSIDE)

    def _direction(self, connection: _Connection, *, forward: bool) -> Link:
        """Return the link from the dialer, or to it. It changes when the dialer names itself."""
        if forward:
            return self._link(connection.dialer, connection.member)
        return self._link(connection.member, connection.dialer)

    async def _receive(
        self,
        reader: asyncio.StreamReader,
        waiting: _Chunks,
        connection: _Connection,
        first: bytes,
        *,
        forward: bool,
    ) -> None:
        """Queue the bytes of one direction until the sender ends the stream."""
        loop = asyncio.get_running_loop()
        while True:
            chunk = first or await _read(reader, connection)
            if forward and not first:
                self._recognise(connection, chunk)
            first, link = b"", self._direction(connection, forward=forward)
            if forward and not chunk and self._gave_up(connection):
                # Otherwise the attempts of a long partition would use up all descriptors.
                raise ConnectionAbortedError
            due = loop.time() + link.delay_s + link.jitter_s * self._random.random()
            await waiting.put((due, chunk))
            if not chunk:
                return

    def _gave_up(self, connection: _Connection) -> bool:
        """Return whether the end of the dialer's stream means that it has stopped waiting."""
        if connection.answered or connection.lost:
            return False
        # Members wait with an open stream. Other programs may close theirs and still read.
        may_be_member = connection.greeting is not None and not self._owners.available
        return connection.dialer in self._flags or may_be_member

    async def _send(
        self,
        waiting: _Chunks,
        writer: asyncio.StreamWriter,
        connection: _Connection,
        *,
        forward: bool,
    ) -> None:
        loop = asyncio.get_running_loop()
        while True:
            due, chunk = await waiting.get()
            link = self._direction(connection, forward=forward)
            if link.loss and self._random.random() < link.loss:
                due = max(due, loop.time() + STALL_S)
            wait = due - loop.time()
            if wait > 0:
                link.held += len(chunk)
                await asyncio.sleep(wait)
            if link.cut:
                link.held += len(chunk)
                while link.cut:
                    link._open.clear()
                    await link._open.wait()
            if connection.lost:
                link.held += len(chunk)
                if not chunk:  # this end has noticed, but the other one must not
                    return
                continue
            if not chunk:
                with contextlib.suppress(OSError, RuntimeError):
                    if connection.tls is None:
                        writer.write_eof()
                    else:  # asyncio's TLS cannot close one direction
                        writer.close()
                        await writer.wait_closed()
                return
            connection.answered |= not forward
            writer.write(chunk)
            await writer.drain()
            if link.bytes_per_s:
                link.held += len(chunk)
                await asyncio.sleep(len(chunk) / link.bytes_per_s)


class _Connection:
    """One connection through a proxy: from `dialer` to `member`."""

    __slots__ = ("answered", "dialer", "far", "greeting", "lost", "member", "near", "tls")

    def __init__(self, dialer: int, member: int, near: asyncio.StreamWriter) -> None:
        self.dialer = dialer
        self.member = member
        self.near = near
        self.far: asyncio.StreamWriter | None = None
        self.lost = False
        self.answered = False
        self.greeting: Greeting | None = None
        self.tls: ssl.SSLContext | None = None
        """For dialing the member, if the proxy decrypts this connection."""

    def reset(self) -> None:
        """End it with RST instead of FIN."""
        for writer in (self.near, self.far):
            if writer is not None and not writer.is_closing():
                reset_on_close(writer.get_extra_info("socket"))
        self.abort()

    def abort(self) -> None:
        for writer in (self.near, self.far):
            if writer is not None:
                writer.transport.abort()


async def _read(reader: asyncio.StreamReader, connection: _Connection) -> bytes:
    try:
        return await reader.read(CHUNK_BYTES)
    except OSError:
        if connection.lost:  # its other end must not notice
            return b""
        raise
