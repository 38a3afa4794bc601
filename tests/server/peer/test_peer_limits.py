"""What a faulty or hostile member may cost this one, over real sockets.

Each test first shows that its attack arrives: the handshake is accepted, and what follows has an
effect. A refused handshake would otherwise look like a defence.
"""

import asyncio
import logging
import os
import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress

import pytest

from kvstore.api.errors import REQUEST_TOO_MANY_REQUESTS, Code
from kvstore.server.peer import codec, limits, streams
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.services.peer_calls import PeerMethod
from raft import Message, MessageKind, SnapshotMeta
from tests.server.peer.transports import (
    ACCEPTED,
    Peer,
    hello,
    two_peers,
    until,
)

LONG = codec.encode_call(1, 4, bytes(1_000_000))


@pytest.fixture(autouse=True)
def no_keepalives(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a slow machine, they would come between the replies that the tests expect."""
    monkeypatch.setattr(streams, "KEEPALIVE_S", 3600)


@asynccontextmanager
async def pair() -> AsyncIterator[tuple[Peer, Peer]]:
    """Members 1 and 2, connected both ways."""
    async with two_peers() as (first, second):
        await until(lambda: 2 in first.transport.stats.connected)
        await until(lambda: 1 in second.transport.stats.connected)
        yield first, second


class Attacker:
    """A connection of somebody who claims to be member 1."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def open(cls, victim: Peer, head: bytes = b"") -> Attacker:
        """Connect to member 2, shake hands, and send `head` right behind."""
        found = cls(*await asyncio.open_connection("127.0.0.1", victim.port))
        found.writer.write(hello(1, 2))
        found.writer.write(head)
        async with asyncio.timeout(10):
            assert await found.reader.readexactly(len(ACCEPTED)) == ACCEPTED
        return found

    async def reply(self) -> tuple[int, int, bytes]:
        """The next answer to a call: its id, its status, its payload."""
        async with asyncio.timeout(10):
            length, _ = codec.FRAME_HEAD.unpack(await self.reader.readexactly(5))
            return codec.decode_reply(memoryview(await self.reader.readexactly(length - 1)))

    async def ended(self) -> None:
        """Wait until the other end has closed the connection."""
        async with asyncio.timeout(10):
            with suppress(ConnectionError):
                while await self.reader.read(65536):
                    pass
        self.writer.close()


def held(transport: PeerTransport) -> list[int]:
    """Bytes of unfinished frames, by connection."""
    found = (connection.reader.held for connection in transport.guard.connections)
    return sorted(size for size in found if size)


def test_the_connection_that_holds_most_of_unfinished_frames_goes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """MAX_HELD_BYTES: what others have begun to send still arrives."""
    monkeypatch.setattr(limits, "MAX_HELD_BYTES", 1_200_000)

    async def scenario() -> None:
        async with pair() as (first, second):
            small = await Attacker.open(second, LONG[:300_000])
            await until(lambda: held(second.transport) == [300_000])
            large = await Attacker.open(second, LONG[:800_000])
            await until(lambda: held(second.transport) == [300_000, 800_000])
            large.writer.write(LONG[800_000:950_000])
            await large.ended()
            small.writer.write(LONG[300_000:])
            assert (await small.reply())[1] == 0
            small.writer.close()
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


def test_a_connection_on_which_a_frame_stands_still_is_closed(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """STALL_S: a member writes a frame as a whole."""

    async def scenario() -> None:
        async with pair() as (first, second):
            attacker = await Attacker.open(second, LONG[:100])
            await until(lambda: held(second.transport) == [100])
            monkeypatch.setattr(limits, "STALL_S", 0.05)
            second.transport.guard.watch()
            await attacker.ended()
            assert "100 bytes of a frame, and no more come" in caplog.text
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


def test_connections_that_say_nothing_keep_no_member_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """MAX_INCOMING: descriptors are left for clients and for the log."""
    monkeypatch.setattr(limits, "MAX_INCOMING", 10)

    async def scenario() -> None:
        async with pair() as (first, second):
            incoming = second.transport.guard.incoming
            silent = [await asyncio.open_connection("127.0.0.1", second.port) for _ in range(9)]
            await until(lambda: len(incoming) == 10)
            late = await Attacker.open(second, codec.encode_call(7, 4, b"late"))
            assert await late.reply() == (7, 0, b"4:late")
            async with asyncio.timeout(10):
                with suppress(ConnectionError):
                    assert await silent[0][0].read() == b""
            assert len(incoming) == 10
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"
            for _, writer in (*silent, (late.reader, late.writer)):
                writer.close()

    asyncio.run(scenario())


def test_a_crowd_of_connections_takes_few_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    """ACCEPTS_PER_ITERATION: a log without a descriptor for its next segment ends the member."""
    monkeypatch.setattr(limits, "MAX_INCOMING", 10)

    async def scenario() -> None:
        async with pair() as (first, second):
            with ExitStack() as crowd:
                for _ in range(95):
                    address = "127.0.0.1", second.port
                    crowd.enter_context(socket.create_connection(address))
                before = most = len(os.listdir("/dev/fd"))
                for _ in range(50):
                    await asyncio.sleep(0)
                    most = max(most, len(os.listdir("/dev/fd")))
                assert before < most <= before + 10 + 4 * limits.ACCEPTS_PER_ITERATION
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


def test_no_more_connections_are_taken_when_all_are_members(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "MAX_INCOMING", 3)

    async def scenario() -> None:
        async with pair() as (first, second):
            taken = [await Attacker.open(second) for _ in range(2)]
            reader, writer = await asyncio.open_connection("127.0.0.1", second.port)
            async with asyncio.timeout(10):
                with suppress(ConnectionError):
                    assert await reader.read() == b""
            writer.close()
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"
            for attacker in taken:
                attacker.writer.close()

    asyncio.run(scenario())


def test_a_member_has_a_bounded_number_of_streams_and_the_newest_count() -> None:
    """MAX_STREAMS: earlier ones are dead if the network was broken."""

    async def scenario() -> None:
        async with pair() as (first, second):
            attackers = [await Attacker.open(second) for _ in range(limits.MAX_STREAMS)]
            # They have pushed out the member's own stream; it dials again, and pushes out theirs.
            await attackers[0].ended()
            assert len(second.transport.guard.incoming) <= limits.MAX_STREAMS + 1
            await until(lambda: 2 in first.transport.stats.connected)
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"
            for attacker in attackers:
                attacker.writer.close()

    asyncio.run(scenario())


def test_calls_that_fail_are_answered_and_fill_no_log(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with pair() as (_, second):
            flood = b"".join(codec.encode_call(number, 8, b"junk") for number in range(500))
            attacker = await Attacker.open(second, flood)
            statuses = {(await attacker.reply())[1] for _ in range(500)}
            assert statuses == {Code.INTERNAL}
            attacker.writer.close()

    asyncio.run(scenario())
    assert caplog.text.count("a peer call failed") == 1


def test_calls_in_flight_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """MAX_CALLS: a call that nobody answers holds memory here."""
    monkeypatch.setattr(streams, "MAX_CALLS", 3)

    async def scenario() -> None:
        async with pair() as (first, second):
            hanging = b"".join(codec.encode_call(number, 7, b"") for number in range(5))
            attacker = await Attacker.open(second, hanging)
            refusal = REQUEST_TOO_MANY_REQUESTS.message.encode()
            for number in (3, 4):
                assert await attacker.reply() == (number, REQUEST_TOO_MANY_REQUESTS.code, refusal)
            attacker.writer.close()
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


def test_a_flood_of_calls_is_answered_in_order() -> None:
    async def scenario() -> None:
        async with pair() as (_, second):
            count = streams.CALL_WINDOW
            flood = b"".join(codec.encode_call(number, 4, b"") for number in range(count))
            attacker = await Attacker.open(second, flood)
            assert [(await attacker.reply())[0] for _ in range(count)] == list(range(count))
            attacker.writer.close()

    asyncio.run(scenario())


def test_a_member_that_does_not_read_its_answers_is_asked_to_wait() -> None:
    """Answers that nobody reads would otherwise pile up here for as long as it goes on asking."""

    async def scenario() -> None:
        async with pair() as (first, second):
            attacker = await Attacker.open(second)
            calls = codec.encode_call(1, 4, bytes(100_000)) * 10
            victim = next(
                transport
                for transport, peer in second.transport.guard.incoming.items()
                if peer == 1
                and transport.get_extra_info("peername")
                == attacker.writer.get_extra_info("sockname")
            )

            async def ask() -> None:
                while True:
                    attacker.writer.write(calls)
                    await attacker.writer.drain()

            asking = asyncio.create_task(ask())
            await until(lambda: victim.get_write_buffer_size() > 0 and not victim.is_reading())
            assert victim.get_write_buffer_size() < 10_000_000
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"
            asking.cancel()
            attacker.writer.transport.abort()

    asyncio.run(scenario())


HEARTBEAT = MessageKind.HEARTBEAT


@pytest.mark.parametrize(
    "frame",
    [
        codec.encode_message(Message(HEARTBEAT, 2, 1, term=2**64 - 1)),
        codec.encode_message(Message(HEARTBEAT, 2, 9, term=1)),
        codec.encode_message(Message(MessageKind.SNAPSHOT, 2, 1, snapshot=SnapshotMeta(5, 1))),
        codec.encode_reply(1, 0, b""),
        codec.FRAME_HEAD.pack(1, 77),
        codec.FRAME_HEAD.pack(codec.MAX_FRAME_BYTES + 1, 1),
    ],
    ids=["last term", "of another", "snapshot", "reply", "unknown", "too long"],
)
def test_a_frame_that_makes_no_sense_ends_its_stream_and_fills_no_log(
    frame: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with pair() as (first, second):
            for _ in range(20):
                await (await Attacker.open(second, frame)).ended()
            assert second.transport.stats.receive_failures[1] == 20
            assert second.handler.received.empty()
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    caplog.set_level(logging.WARNING)
    asyncio.run(scenario())
    assert caplog.text.count("closing peer stream") == 1


def test_a_call_is_answered_by_the_member_that_was_asked_alone() -> None:
    async def scenario() -> None:
        async with pair() as (first, _):
            call = asyncio.ensure_future(first.transport.call(2, 7, b"", 60))
            await asyncio.sleep(0)
            number = max(first.transport._calls)
            first.transport.take_reply(3, number, 0, b"forged")
            assert not call.done()
            first.transport.take_reply(2, number, 0, b"true")
            assert await call == b"true"

    asyncio.run(scenario())


class SlowCalls:
    """Answers calls of method 2 once `go` is set, and others at once."""

    def __init__(self, peer: Peer) -> None:
        self.go = asyncio.Event()
        self.running = 0
        peer.handler.handle_call = self.handle  # type: ignore[method-assign]

    async def handle(self, method: int, payload: bytes) -> bytes:
        self.running += 1
        try:
            if method == 2:
                await self.go.wait()
            return payload
        finally:
            self.running -= 1


def test_a_busy_member_never_meets_the_limit_of_calls() -> None:
    """CALL_WINDOW."""
    assert len(PeerMethod) * streams.CALL_WINDOW <= streams.MAX_CALLS

    async def scenario() -> None:
        async with pair() as (first, second):
            slow, sent = SlowCalls(second), [b"%d" % n for n in range(streams.MAX_CALLS + 500)]
            calls = asyncio.gather(*(first.transport.call(2, 2, each, 60) for each in sent))
            await until(lambda: slow.running >= streams.CALL_WINDOW)
            assert await first.transport.call(2, 1, b"renewal", 60) == b"renewal"
            slow.go.set()
            assert await calls == sent

    asyncio.run(scenario())


@pytest.mark.parametrize("cancelled", [True, False], ids=["cancelled", "disconnected"])
def test_an_abandoned_call_holds_nothing_on_either_side(cancelled: bool) -> None:
    async def scenario() -> None:
        async with pair() as (first, second):
            slow, count = SlowCalls(second), streams.CALL_WINDOW + 10
            calls = asyncio.gather(
                *(first.transport.call(2, 2, b"", 60) for _ in range(count)), return_exceptions=True
            )
            await until(lambda: slow.running == streams.CALL_WINDOW)
            if cancelled:
                calls.cancel()
            else:
                second.transport.guard.streams_from(1)[0].abort()
            with suppress(asyncio.CancelledError):
                assert {type(error) for error in await calls} == {ConnectionResetError}
            await until(lambda: not slow.running and not first.transport._calls)
            await until(lambda: first.transport.reaches(2))
            slow.go.set()
            assert await first.transport.call(2, 2, b"next", 60) == b"next"

    asyncio.run(scenario())


def test_a_member_behind_a_slow_link_reports_that_it_is_reading(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """KEEPALIVE_S. The sender would take its unanswered probes for a dead connection."""
    monkeypatch.setattr(streams, "KEEPALIVE_S", -1)

    async def scenario() -> None:
        async with pair() as (_, second):
            sender = await Attacker.open(second, LONG[:1000])
            assert await sender.reply() == (0, 0, b"")
            sender.writer.close()
            await until(lambda: not held(second.transport))

    asyncio.run(scenario())
