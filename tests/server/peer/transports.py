"""Real transports on loopback that record what they receive."""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from kvstore.api.errors import NO_LEADER, EtcdError
from kvstore.cluster.processes.launch import free_ports
from kvstore.server.formats import OLDEST_LEVEL
from kvstore.server.peer.handshake import (
    PROTOCOL_VERSION,
    Handshake,
    Purpose,
    Standing,
    Verdict,
    encode_response,
)
from kvstore.server.peer.http import Page, Pages
from kvstore.server.peer.snapshots import SnapshotReader
from kvstore.server.peer.transport import PeerTransport
from raft import Message, MessageKind, SnapshotMeta

CLUSTER = 0xC1
INTRODUCTION = encode_response(Verdict.ACCEPTED, introduction=b"me")
"""What follows a handshake, from either end."""
ACCEPTED = INTRODUCTION + encode_response(Verdict.ACCEPTED)
"""All that the dialed end sends until the connection is open."""


def hello(from_id: int, to_id: int, urls: tuple[str, ...] = ()) -> bytes:
    """Return all that the dialing end sends to open a stream."""
    shake = Handshake(PROTOCOL_VERSION, Purpose.STREAM, CLUSTER, from_id, to_id, urls)
    return shake.encode() + INTRODUCTION


def free_port() -> int:
    return free_ports(1)[0]


class Recorder:
    """A PeerHandler that keeps what it is told, and an Introducer that admits every peer."""

    def __init__(self) -> None:
        self.received: asyncio.Queue[Message] = asyncio.Queue()
        self.snapshots: list[tuple[Message, bytes, bytes]] = []
        self.reached: list[int] = []
        self.unreached: list[int] = []
        self.ended: list[int] = []
        self.standings = {1: Standing.MEMBER, 2: Standing.MEMBER}
        self.told_by: list[int] = []
        self.cluster_level = OLDEST_LEVEL
        self.introduced: list[int] = []

    def connect(self, transport: PeerTransport) -> Recorder:
        """Take all callbacks of a transport."""
        transport.handler = transport.introducer = self
        transport.deliver = self.deliver
        transport.gather = lambda work: work()
        transport.quick_call = lambda *_: None
        transport.on_other_cluster = lambda _: None
        return self

    def introduce(self, peer: int) -> bytes:
        return b"me"

    def meet(self, peer: int, introduction: bytes, *, listed: bool) -> str:
        self.introduced.append(peer)
        return ""

    def deliver(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self.received.put_nowait(message)

    def connected(self, peer: int) -> None:
        self.reached.append(peer)

    def unreachable(self, peer: int) -> None:
        self.unreached.append(peer)

    def gone(self, peer: int) -> None:
        self.ended.append(peer)

    async def handle_call(self, method: int, payload: bytes) -> bytes:
        if method == 9:
            raise EtcdError(NO_LEADER)
        if method == 8:
            raise ZeroDivisionError
        if method == 7:
            await asyncio.get_running_loop().create_future()
        return b"%d:" % method + payload

    async def receive_snapshot(self, message: Message, chunks: SnapshotReader) -> None:
        content = b""
        while chunk := await chunks.read():
            content += chunk
        self.snapshots.append((message, content, await chunks.digest()))

    def standing(self, peer: int) -> Standing:
        return self.standings.get(peer, Standing.STRANGER)

    def level(self) -> int:
        return self.cluster_level

    def told_removed(self, by: int) -> None:
        self.told_by.append(by)

    def pages(self) -> Pages:
        async def version() -> Page:
            return Page(b"{}", {"X-Test": "yes"})

        async def broken() -> Page:
            raise ZeroDivisionError

        return {"/version": version, "/broken": broken}


class Chunks:
    """What a snapshot is sent from."""

    def __init__(self, *chunks: bytes) -> None:
        self.size = sum(map(len, chunks))
        self._chunks = iter(chunks)
        self._digest = hashlib.sha256(b"".join(chunks)).digest()

    def read(self) -> bytes:
        return next(self._chunks, b"")

    def digest(self) -> bytes:
        return self._digest


def snapshot(to: int = 2, from_: int = 1) -> Message:
    return Message(MessageKind.SNAPSHOT, to, from_, term=2, snapshot=SnapshotMeta(7, 2))


class Peer:
    def __init__(self, member_id: int, cluster_id: int = CLUSTER) -> None:
        self.port = free_port()
        self.transport = PeerTransport(cluster_id, member_id, own_urls=(self.url,))
        self.handler = Recorder().connect(self.transport)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


async def until(condition: Callable[[], bool]) -> None:
    """Poll until true; the test's own time-out bounds it."""
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.005)


@asynccontextmanager
async def two_peers(second_cluster: int = CLUSTER) -> AsyncIterator[tuple[Peer, Peer]]:
    first, second = Peer(1), Peer(2, second_cluster)
    for peer in (first, second):
        await peer.transport.listen([peer.url])
    urls = {1: (first.url,), 2: (second.url,)}
    first.transport.set_peers(urls)
    second.transport.set_peers(urls)
    try:
        yield first, second
    finally:
        await first.transport.close()
        await second.transport.close()


async def meet(first: Peer, second: Peer) -> None:
    """Wait until both have dialed each other."""
    await until(lambda: 2 in first.transport.stats.connected)
    await until(lambda: 1 in second.transport.stats.connected)


async def stream_of(peer: int, receiver: Peer) -> asyncio.StreamWriter:
    """Open a connection on which a member sends its messages."""
    reader, writer = await asyncio.open_connection("127.0.0.1", receiver.port)
    writer.write(hello(peer, 1))
    async with asyncio.timeout(10):
        assert await reader.readexactly(len(ACCEPTED)) == ACCEPTED
    return writer
