"""The peer transport over real sockets: streams, calls, snapshots and what it refuses."""

import asyncio
import hashlib
import socket
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import pytest

from kvstore.api.errors import NO_LEADER, Code, EtcdError
from kvstore.server.formats import LEVEL, OLDEST_LEVEL
from kvstore.server.peer import codec, probe, snapshots, streams
from kvstore.server.peer.dial import NobodyListens, connect
from kvstore.server.peer.handshake import (
    PROTOCOL_VERSION,
    Handshake,
    Purpose,
    Standing,
    Support,
    Verdict,
    encode_response,
)
from kvstore.server.peer.http import MAX_HEAD_BYTES
from kvstore.server.peer.resolver import Resolver
from kvstore.server.peer.snapshots import SnapshotReader
from kvstore.server.peer.transport import MAX_BUFFERED_BYTES, MAX_STRANGERS
from kvstore.server.problems import Problems
from kvstore.server.storage.errors import CodecError, CorruptBackend
from kvstore.testing import Links
from raft import NORMAL, Message, MessageKind, SnapshotMeta
from tests.server.peer.transports import (
    ACCEPTED,
    CLUSTER,
    INTRODUCTION,
    Chunks,
    Peer,
    free_port,
    hello,
    meet,
    snapshot,
    stream_of,
    two_peers,
    until,
)


async def connected() -> AsyncIterator[tuple[Peer, Peer]]:
    async with two_peers() as (first, second):
        await until(lambda: 2 in first.transport.stats.connected)
        await until(lambda: 1 in second.transport.stats.connected)
        yield first, second


def test_messages_arrive_in_order() -> None:
    async def scenario() -> None:
        async for first, second in connected():
            entries = [(3, NORMAL, b"x" * 1000)] * 50
            for number in range(100):
                first.transport.send(
                    [Message(MessageKind.APPEND, 2, 1, term=3, index=number, entries=entries)]
                )
            async with asyncio.timeout(10):
                got = [await second.handler.received.get() for _ in range(100)]
            assert [message.index for message in got] == list(range(100))
            assert got[0].entries == entries

    asyncio.run(scenario())


def test_the_messages_of_one_read_are_delivered_together_and_in_order_with_its_calls():
    def heartbeat(number):
        return codec.encode_message(Message(MessageKind.HEARTBEAT, 1, 2, context=number))

    async def scenario():
        receiver, events = Peer(1), []
        await receiver.transport.listen([f"http://127.0.0.1:{receiver.port}"])
        receiver.transport.deliver = lambda messages: events.append([m.context for m in messages])
        receiver.transport.quick_call = lambda _peer, _method, payload: (
            events.append(payload) or b""
        )
        stream = await stream_of(2, receiver)
        call, unknown_frame = codec.encode_call(1, 7, b"call"), codec.FRAME_HEAD.pack(1, 99)
        stream.write(
            heartbeat(1) + heartbeat(2) + call + heartbeat(3) + unknown_frame + heartbeat(4)
        )
        await until(lambda: events)
        assert events == [[1, 2], b"call", [3]]
        stream.close()
        await receiver.transport.close()

    asyncio.run(scenario())


def test_proposals_forwarded_in_several_messages_stay_apart() -> None:
    """They all have index 0 and term 0: only their content tells them apart."""

    async def scenario() -> None:
        async for first, second in connected():
            batches = [[(0, NORMAL, b"put %d" % number)] for number in range(3)]
            first.transport.send(
                [Message(MessageKind.PROPOSE, 2, 1, entries=batch) for batch in batches]
            )
            async with asyncio.timeout(10):
                got = [await second.handler.received.get() for _ in batches]
            assert [message.entries for message in got] == batches

    asyncio.run(scenario())


def test_a_message_to_an_unreachable_member_is_reported_and_dropped() -> None:
    async def scenario() -> None:
        lonely = Peer(1)
        lonely.transport.set_peers({2: (f"http://127.0.0.1:{free_port()}",)})
        lonely.transport.send([Message(MessageKind.HEARTBEAT, 2, 1)])
        assert lonely.handler.unreached == [2]
        await lonely.transport.close()

    asyncio.run(scenario())


def test_calls_are_answered_and_errors_keep_code_and_text() -> None:
    async def scenario() -> None:
        async for first, _second in connected():
            assert await first.transport.call(2, 4, b"hello", 5) == b"4:hello"
            with pytest.raises(EtcdError) as raised:
                await first.transport.call(2, 9, b"", 5)
            assert (raised.value.code, raised.value.message) == (NO_LEADER.code, NO_LEADER.message)
            with pytest.raises(ConnectionError):
                await first.transport.call(77, 1, b"", 5)

    asyncio.run(scenario())


def test_a_call_fails_with_the_connection_it_waits_on() -> None:
    async def scenario() -> None:
        async for first, second in connected():
            call = asyncio.ensure_future(first.transport.call(2, 7, b"", 60))
            tasks = second.transport._tasks
            await until(partial(bool, tasks))
            await second.transport.close()
            async with asyncio.timeout(10):
                with pytest.raises(ConnectionError):
                    await call

    asyncio.run(scenario())


def test_a_call_whose_handler_breaks_is_answered() -> None:
    async def scenario() -> None:
        async for first, _second in connected():
            with pytest.raises(EtcdError, match="ZeroDivisionError") as raised:
                await first.transport.call(2, 8, b"", 5)
            assert raised.value.code == Code.INTERNAL

    asyncio.run(scenario())


def test_a_snapshot_arrives_whole_and_both_ends_know() -> None:
    async def scenario() -> None:
        async for first, second in connected():
            content = [bytes(range(256)) * 10_000, b"small", bytes(3 << 20)]
            assert await first.transport.send_snapshot(snapshot(), Chunks(*content))
            [(message, received, digest)] = second.handler.snapshots
            assert message.snapshot == SnapshotMeta(7, 2)
            assert received == b"".join(content)
            assert digest == hashlib.sha256(received).digest()

    asyncio.run(scenario())


def test_a_receiver_that_takes_nothing_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """IDLE_S: the sender tells Raft, which then tries again."""
    monkeypatch.setattr(snapshots, "IDLE_S", 0.2)

    async def scenario() -> None:
        over = asyncio.Event()

        async def is_stalled(message: Message, chunks: SnapshotReader) -> None:
            await chunks.read()
            await over.wait()

        async for first, second in connected():
            second.handler.receive_snapshot = is_stalled  # type: ignore[method-assign]
            source = Chunks(b"begin", *[bytes(1 << 20)] * 32)  # more than sockets hold
            async with asyncio.timeout(10):
                assert not await first.transport.send_snapshot(snapshot(), source)
            assert source.read(), "the sender reads no more than the connection takes"
            over.set()

    asyncio.run(scenario())


def test_a_receiver_may_take_its_time_as_long_as_it_lives(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its checks take longer than `IDLE_S` for a large store, before and after the transfer."""
    monkeypatch.setattr(snapshots, "IDLE_S", 0.5)
    monkeypatch.setattr(snapshots, "BUSY_S", 0.02)

    async def scenario() -> None:
        async with two_peers() as (first, second):
            take = second.handler.receive_snapshot

            async def slowly(message: Message, chunks: SnapshotReader) -> None:
                await asyncio.sleep(0.7)
                await take(message, chunks)
                await asyncio.sleep(0.7)

            second.handler.receive_snapshot = slowly  # type: ignore[method-assign]
            assert await first.transport.send_snapshot(snapshot(), Chunks(b"content"))

    asyncio.run(scenario())


def test_a_sender_learns_why_its_snapshot_is_refused_and_sends_none_of_it() -> None:
    async def refuse(message: Message, chunks: SnapshotReader) -> None:
        raise OSError(f"no room for\n{chunks.size} bytes")

    async def scenario() -> None:
        async for first, second in connected():
            second.handler.receive_snapshot = refuse  # type: ignore[method-assign]
            source = Chunks(b"content")
            with pytest.raises(snapshots.SnapshotRefused, match="no room for 7 bytes"):
                await first.transport.send_snapshot(snapshot(), source)
            assert source.read() == b"content"

    asyncio.run(scenario())


def test_a_snapshot_whose_source_fails_ends_the_connection() -> None:
    class Damaged(Chunks):
        def read(self) -> bytes:
            if chunk := super().read():
                return chunk
            raise CorruptBackend("meta", b"k", "flipped")

    async def scenario() -> None:
        async with two_peers() as (first, second):
            with pytest.raises(CorruptBackend):
                await first.transport.send_snapshot(snapshot(), Damaged(bytes(1 << 20)))
            received = second.transport.stats.snapshots_received
            await until(lambda: received.failures[1] == 1)
            assert not second.handler.snapshots

    asyncio.run(scenario())


@pytest.mark.parametrize("sent", [b"", b"\0\0\0\x08half"])
def test_a_sender_that_stops_in_the_middle_is_given_up(
    monkeypatch: pytest.MonkeyPatch, sent: bytes
) -> None:
    """IDLE_S: whoever sends the next snapshot must not wait for it."""
    monkeypatch.setattr(snapshots, "IDLE_S", 0.05)

    async def scenario() -> None:
        reader = asyncio.StreamReader()
        reader.feed_data(sent)
        with pytest.raises(TimeoutError, match="sent nothing"):
            await SnapshotReader(reader, 8).read()

    asyncio.run(scenario())


def test_a_chunk_longer_than_any_value_is_refused() -> None:
    """MAX_CHUNK_BYTES: it would be held in memory."""

    async def scenario() -> None:
        reader = asyncio.StreamReader()
        reader.feed_data((snapshots.MAX_CHUNK_BYTES + 1).to_bytes(4, "big"))
        with pytest.raises(CodecError, match="snapshot chunk of"):
            await SnapshotReader(reader, 8).read()

    asyncio.run(scenario())


def test_a_member_of_another_cluster_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        async with two_peers(second_cluster=0xBAD) as (first, second):
            await until(lambda: "cluster ID mismatch" in caplog.text)
            assert not first.transport.stats.connected
            assert not second.transport.stats.connected

    asyncio.run(scenario())


@pytest.mark.parametrize("garbage", [b"SSH-2.0-OpenSSH\r\n", bytes(64), b"KVPEER", b"KVPEER\n\x09"])
def test_garbage_on_the_peer_port_is_answered_and_harms_nobody(garbage: bytes) -> None:
    async def scenario() -> None:
        async for first, second in connected():
            reader, writer = await asyncio.open_connection("127.0.0.1", second.port)
            writer.write(garbage)
            writer.write_eof()
            async with asyncio.timeout(10):
                answer = await reader.read()
            writer.close()
            assert (b"peer p" in answer) == (garbage != b"KVPEER")
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


def test_a_member_that_lacks_the_cluster_level_is_refused_by_both_ends(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Whoever dials, the member with the older version gets nothing from the log."""

    async def scenario() -> None:
        async with two_peers() as (first, second):
            second.handler.cluster_level = LEVEL + 1
            text = f"member 1 supports cluster levels up to {LEVEL}, and the cluster has reached"
            for side in (f"refused a peer connection: {text}", f"cannot reach peer: {text}"):
                await until(lambda side=side: side in caplog.text)  # type: ignore[misc]
            assert not first.transport.stats.connected
            assert not second.transport.stats.connected

    asyncio.run(scenario())


def test_a_member_below_the_oldest_level_is_refused_before_its_introduction_counts(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Release 0.5.0 accepts our handshake, and sends an introduction."""
    old = Support(0, 1, OLDEST_LEVEL - 1)

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            writer.write(encode_response(Verdict.ACCEPTED, support=old, introduction=b"old"))
            await reader.read()

    async def scenario() -> None:
        own, other = Peer(1), Peer(2)
        await own.transport.listen([own.url])
        async with await asyncio.start_server(accept, "127.0.0.1", other.port):
            own.transport.set_peers({2: (other.url,)})
            await until(lambda: "cannot reach peer: member 2 runs kvstore 0.5.0" in caplog.text)
            shake = Handshake(PROTOCOL_VERSION, Purpose.STREAM, CLUSTER, 2, 1, support=old)
            answer = await exchange(own.port, shake.encode() + INTRODUCTION)
            assert answer[0] == Verdict.REFUSED and b"stop all members" in answer
            now = asyncio.get_running_loop().time()
            assert own.transport.stats.refused(now) == [(2, "release")]
            assert not own.handler.introduced and not own.transport.stats.connected
            await own.transport.close()

    asyncio.run(scenario())


def test_a_connected_member_says_which_level_it_supports() -> None:
    async def scenario() -> None:
        async for first, _ in connected():
            assert first.transport.stats.levels == {2: LEVEL}
            first.transport.set_peers({1: (first.url,)})
            assert not first.transport.stats.levels

    asyncio.run(scenario())


def test_garbage_after_a_good_handshake_ends_only_that_connection() -> None:
    async def scenario() -> None:
        async for first, second in connected():
            reader, writer = await asyncio.open_connection("127.0.0.1", second.port)
            writer.write(hello(1, 2) + b"\x00\x00\x00\x05\x01junk")
            async with asyncio.timeout(10):
                with suppress(ConnectionResetError):
                    assert await reader.read() == ACCEPTED
            writer.close()
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


async def exchange(port: int, sent: bytes) -> bytes:
    """Everything that is answered to `sent` before the connection is closed."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(sent)
    try:
        async with asyncio.timeout(10):
            return await reader.read()
    finally:
        writer.close()


@pytest.mark.parametrize(
    ("request_line", "status", "in_answer"),
    [
        (b"GET /version HTTP/1.1", b"200 OK", b"X-Test: yes"),
        (b"GET /version?pretty HTTP/1.0", b"200 OK", b"\r\n\r\n{}"),
        (b"POST /version HTTP/1.1", b"405 Method Not Allowed", b"Allow: GET"),
        (b"GET /raft HTTP/1.1", b"404 Not Found", b"404 page not found\n"),
        (b"GET /broken HTTP/1.1", b"500 Internal Server Error", b"Internal"),
        (b"GET nonsense", b"400 Bad Request", b""),
        (b"GET /" + b"x" * MAX_HEAD_BYTES, b"431 Request", b""),
    ],
)
def test_peer_port_answers_http(request_line: bytes, status: bytes, in_answer: bytes) -> None:
    """HTP-15."""

    async def scenario() -> None:
        async for first, second in connected():
            head = request_line + b"\r\nHost: localhost\r\n\r\n"
            answer = await exchange(second.port, head)
            assert answer.startswith(b"HTTP/1.1 " + status)
            assert in_answer in answer
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


def test_connection_that_never_says_what_it_is_for_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(streams, "HANDSHAKE_S", 0.2)

    async def scenario() -> None:
        async with two_peers() as (first, _):
            for silent in (b"", b"KVPEER\n", b"GET /version HTTP/1.1\r\n"):
                with suppress(ConnectionResetError):
                    assert await exchange(first.port, silent) == b""

    asyncio.run(scenario())


def test_member_not_known_here_yet_is_accepted_and_answered_while_it_is_there() -> None:
    """One that was away while the other was added has to answer it all the same."""

    async def scenario() -> None:
        async with two_peers() as (first, _):
            newcomer = Peer(3)
            await newcomer.transport.listen([newcomer.url])
            newcomer.transport.set_peers({1: (first.url,), 3: (newcomer.url,)})
            newcomer.handler.standings[1] = Standing.MEMBER
            await until(lambda: 1 in newcomer.transport.stats.connected)
            await until(lambda: 3 in first.transport.stats.connected)
            first.transport.send([Message(MessageKind.HEARTBEAT, 3, 1)])
            async with asyncio.timeout(10):
                assert (await newcomer.handler.received.get()).from_ == 1
            await newcomer.transport.close()
            await until(lambda: 3 not in first.transport._urls)

    asyncio.run(scenario())


def test_member_that_has_moved_is_answered_where_it_says_it_is() -> None:
    """The list says otherwise until the log has caught up, which takes answers."""

    async def scenario() -> None:
        async with two_peers() as (first, _):
            first.handler.standings[3] = Standing.MEMBER
            moved = Peer(3)
            await moved.transport.listen([moved.url])
            stale = {2: first.transport._urls[2], 3: (f"http://127.0.0.1:{free_port()}",)}
            first.transport.set_peers(stale)
            moved.transport.set_peers({1: (first.url,), 3: (moved.url,)})
            await until(lambda: 3 in first.transport.stats.connected)
            await moved.transport.close()

    asyncio.run(scenario())


def test_number_of_members_not_known_here_is_bounded() -> None:
    async def scenario() -> None:
        async with two_peers() as (first, _):
            writers = []
            for stranger in range(10, 10 + MAX_STRANGERS + 1):
                reader, writer = await asyncio.open_connection("127.0.0.1", first.port)
                writers.append(writer)
                urls = ("http://127.0.0.1:1",)
                writer.write(hello(stranger, 1, urls))
                async with asyncio.timeout(10):
                    status = (await reader.readexactly(len(INTRODUCTION) + 1))[-1]
                assert status == (stranger == 10 + MAX_STRANGERS)
            for writer in writers:
                writer.close()

    asyncio.run(scenario())


def test_nothing_is_kept_of_a_stranger_that_has_left() -> None:
    async def scenario() -> None:
        async with two_peers() as (first, _):
            received = first.transport.stats.received
            reader, writer = await asyncio.open_connection("127.0.0.1", first.port)
            urls = ("http://127.0.0.1:1",)
            writer.write(hello(9, 1, urls))
            writer.write(codec.encode_message(Message(MessageKind.HEARTBEAT, 1, 9, 1)))
            await until(lambda: 9 in received)
            writer.close()
            await until(lambda: 9 not in received)
            await reader.read()

    asyncio.run(scenario())


def test_stranger_without_an_address_is_refused() -> None:
    async def scenario() -> None:
        async with two_peers() as (first, _):
            assert b"member 9 is not in the cluster" in await exchange(first.port, hello(9, 1))

    asyncio.run(scenario())


def test_removed_member_loses_its_connections_and_is_told_why() -> None:
    """CLU-11: what was on its way to it still arrives."""

    async def scenario() -> None:
        async with two_peers() as (first, second):
            await until(lambda: 2 in first.transport.stats.connected)
            await until(lambda: 1 in second.transport.stats.connected)
            first.handler.standings[2] = Standing.REMOVED
            entries = [(3, NORMAL, b"x" * 1_000_000)] * 8
            first.transport.send([Message(MessageKind.APPEND, 2, 1, term=3, entries=entries)])
            first.transport.set_peers({1: (first.url,)})
            await until(lambda: second.handler.told_by == [1])
            await until(lambda: not second.transport.guard.incoming)
            assert not first.transport.stats.connected
            assert not second.transport.stats.connected
            async with asyncio.timeout(10):
                assert (await second.handler.received.get()).entries == entries

    asyncio.run(scenario())


def test_removed_member_is_not_told_by_one_that_might_forget() -> None:
    async def scenario() -> None:
        async for first, second in connected():
            first.handler.standings[2] = Standing.BARRED
            first.transport.set_peers({1: (first.url,)})
            answer = await exchange(first.port, hello(2, 1))
            assert answer[len(INTRODUCTION)] == Verdict.REFUSED
            assert b"is not in the cluster any more" in answer
            assert second.handler.told_by == []

    asyncio.run(scenario())


def test_new_peer_url_is_dialed() -> None:
    """CLU-12."""

    async def scenario() -> None:
        async with two_peers() as (first, second):
            await until(lambda: 2 in first.transport.stats.connected)
            moved = free_port()
            await second.transport.listen([f"http://127.0.0.1:{moved}"])
            first.transport.set_peers({1: (first.url,), 2: (f"http://127.0.0.1:{moved}",)})
            assert 2 not in first.transport.stats.connected
            await until(lambda: 2 in first.transport.stats.connected)
            assert await first.transport.call(2, 4, b"moved", 5) == b"4:moved"

    asyncio.run(scenario())


@pytest.mark.long
def test_a_proposal_of_more_than_64_mib_arrives() -> None:
    """--max-request-bytes allows it, and what one member has accepted must reach all."""

    async def scenario() -> None:
        async for first, second in connected():
            entries = [(0, NORMAL, bytes(65 << 20))]
            first.transport.send([Message(MessageKind.PROPOSE, 2, 1, entries=entries)])
            async with asyncio.timeout(60):
                assert (await second.handler.received.get()).entries == entries

    asyncio.run(scenario())


def test_a_full_buffer_drops_entries_of_the_log_and_nothing_else() -> None:
    """MAX_BUFFERED_BYTES. Raft sends entries again; it would take a lost heartbeat for the loss of
    all that is in flight, and nobody repeats a proposal."""

    async def scenario() -> None:
        reads, received = asyncio.Event(), asyncio.Queue[MessageKind]()

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read(100)
            writer.write(ACCEPTED)
            await reader.readexactly(len(INTRODUCTION))
            await reads.wait()
            frames = codec.FrameReader()
            while data := await reader.read(1 << 20):
                for kind, body in frames.feed(data):
                    if kind == codec.FrameType.MESSAGE:
                        received.put_nowait(codec.decode_message(body).kind)
            writer.close()

        busy = await asyncio.start_server(serve, "127.0.0.1", 0)
        port = busy.sockets[0].getsockname()[1]
        sender = Peer(1)
        sender.transport.set_peers({2: (f"http://127.0.0.1:{port}",)})
        await until(lambda: 2 in sender.transport.stats.connected)
        assert sender.transport.reaches(2)
        long = [(1, NORMAL, bytes(MAX_BUFFERED_BYTES + (8 << 20)))]  # sockets hold some of it
        for kind in (MessageKind.APPEND, MessageKind.APPEND, MessageKind.HEARTBEAT):
            entries = long if kind is MessageKind.APPEND else []
            sender.transport.send([Message(kind, 2, 1, entries=entries)])
        sender.transport.send([Message(MessageKind.PROPOSE, 2, 1, entries=[(0, NORMAL, b"x")])])
        assert sender.handler.unreached == [2]
        assert not sender.transport.reaches(2)
        reads.set()
        async with asyncio.timeout(30):
            found = [await received.get() for _ in range(3)]
        assert found == [MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.PROPOSE]
        await sender.transport.close()
        busy.close()

    asyncio.run(scenario())


def test_a_host_that_no_resolver_takes_does_not_keep_its_member_away() -> None:
    """Its other URLs are tried all the same, and the dialing goes on."""

    async def scenario() -> None:
        async with two_peers() as (first, second):
            urls = ("http://a..b:2380", f"http://{'a' * 64}.example:1", second.url)
            first.transport.set_peers({1: (first.url,), 2: urls})
            await until(lambda: 2 in first.transport.stats.connected)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "url",
    [
        "https://127.0.0.1:1",
        "unix://x",
        "unix://\0/x",
        "",
        "nonsense",
        "http://[::1",
        "http://a..b:1",
    ],
)
def test_peer_url_that_leads_nowhere_is_an_unreachable_member(
    url: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async for first, _ in connected():
            first.transport.set_peers({2: first.transport._urls[2], 3: (url,)})
            await until(lambda: "cannot reach peer" in caplog.text)
            assert await first.transport.call(2, 4, b"still", 5) == b"4:still"

    asyncio.run(scenario())


def test_member_that_has_ceased_to_answer_is_not_connected(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """CLU-10: its kernel still takes bytes, as that of a stopped process does."""
    monkeypatch.setattr(probe, "PROBE_TIMEOUT_S", 0.2)

    async def scenario() -> None:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read(100)
            writer.write(ACCEPTED)
            await reader.read()
            writer.close()

        frozen = await asyncio.start_server(accept, "127.0.0.1", 0)
        port = frozen.sockets[0].getsockname()[1]
        lonely = Peer(1)
        lonely.transport.set_peers({2: (f"http://127.0.0.1:{port}",)})
        await until(lambda: "peer does not answer" in caplog.text)
        await until(lambda: lonely.transport.stats.disconnects[2] > 0)
        await lonely.transport.close()
        frozen.close()

    asyncio.run(scenario())


def test_connection_that_is_dead_in_one_direction_alone_is_replaced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Found by `kvstore chaos --faults half-open`: the other end was heard of on the connection
    that it had dialed, so the dead one was kept for ever; a leader never reached its follower."""
    monkeypatch.setattr(probe, "PROBE_TIMEOUT_S", 0.2)
    monkeypatch.setattr(probe, "PROBE_INTERVAL_S", 0.02)
    links = Links()

    async def scenario() -> None:
        async with two_peers() as (first, second):
            await until(lambda: 1 in second.transport.stats.connected)
            proxied = links.listen(("127.0.0.1", 0), ("127.0.0.1", second.port), 2, dialer=1)
            first.transport.set_peers({1: (first.url,), 2: (f"http://127.0.0.1:{proxied}",)})
            await until(lambda: links.lose(2) == 1)
            assert await answer(first) == b"4:again"

    async def answer(first: Peer) -> bytes:
        async with asyncio.timeout(10):
            while True:
                with suppress(ConnectionError, TimeoutError):
                    return await first.transport.call(2, 4, b"again", 1)
                await asyncio.sleep(0.005)

    try:
        asyncio.run(scenario())
    finally:
        links.close()


# A process that has ended: its connections are closed, and nobody listens at its addresses.


def test_a_member_whose_process_has_ended_is_reported() -> None:
    """Its kernel closes all its sockets."""

    async def scenario() -> None:
        async with two_peers() as (first, second):
            await meet(first, second)
            await second.transport.close()
            await until(lambda: 2 in first.handler.ended)

    asyncio.run(scenario())


def test_a_member_that_refuses_new_connections_is_there_while_one_of_its_own_lasts(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """MemberUpdate names the address to which a member is going to move; nobody listens there yet.
    Of an old and a new connection, the last one counts."""

    async def scenario() -> None:
        async with two_peers() as (first, second):
            await meet(first, second)
            old, new = [await stream_of(2, first) for _ in range(2)]
            await second.transport.close()
            for stream in (old, new):
                caplog.clear()
                first.transport.guard.problems = Problems(asyncio.get_running_loop().time)
                await until(lambda: "Connect call failed" in caplog.text)
                assert first.handler.ended == []
                stream.close()
            await until(lambda: 2 in first.handler.ended)

    asyncio.run(scenario())


def test_a_living_member_whose_connections_break_is_not_reported() -> None:
    async def scenario() -> None:
        async with two_peers() as (first, second):
            await meet(first, second)
            lost = first.transport.stats.disconnects[2]
            for transport in [*first.transport.guard.incoming, *second.transport.guard.incoming]:
                transport.abort()
            await until(lambda: first.transport.stats.disconnects[2] > lost)
            await until(lambda: 2 in first.transport.stats.connected)
            assert first.handler.ended == []

    asyncio.run(scenario())


def test_a_member_with_an_address_that_may_still_answer_is_not_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        lonely = Peer(1)
        refusing = f"http://127.0.0.1:{free_port()}"
        for urls in (("http://a..b:1", refusing), (refusing, "http://a..b:1")):
            caplog.clear()
            lonely.transport.guard.problems = Problems(asyncio.get_running_loop().time)
            lonely.transport.set_peers({2: urls})
            await until(lambda: "not a host name" in caplog.text)
            assert lonely.handler.ended == []
        lonely.transport.set_peers({2: (refusing,)})
        await until(lambda: 2 in lonely.handler.ended)
        await lonely.transport.close()

    asyncio.run(scenario())


def test_a_member_that_is_on_its_way_to_another_address_is_reached_at_the_old_one() -> None:
    """CLU-12: without this, the end of one more connection would count as the end of its
    process."""

    async def scenario() -> None:
        async with two_peers() as (first, second):
            await meet(first, second)
            first.transport._announced.clear()
            first.transport.set_peers({2: (f"http://127.0.0.1:{free_port()}",)})
            await until(lambda: 2 in first.transport.stats.connected)
            assert await first.transport.call(2, 4, b"here", 5) == b"4:here"
            assert first.handler.ended == []
            assert second.handler.ended == []

    asyncio.run(scenario())


@pytest.mark.parametrize("left_behind", [False, True])
def test_a_unix_socket_that_nobody_listens_on_refuses(short_path: Path, left_behind: bool) -> None:
    path = short_path / "peer.sock"
    if left_behind:
        with socket.socket(socket.AF_UNIX) as ended:
            ended.bind(str(path))

    async def scenario() -> None:
        with pytest.raises(NobodyListens):
            await connect(f"unix://{path}", asyncio.Protocol, Resolver())

    asyncio.run(scenario())
    assert path.exists() == left_behind


@pytest.mark.parametrize("iterations", range(6))
def test_a_connection_that_arrives_as_the_transport_closes_is_closed_too(iterations) -> None:
    async def scenario() -> None:
        peer = Peer(1)
        await peer.transport.listen([peer.url])
        with socket.create_connection(("127.0.0.1", peer.port)) as late:
            late.setblocking(False)
            for _ in range(iterations):
                await asyncio.sleep(0)
            await peer.transport.close()
            with suppress(ConnectionResetError):
                async with asyncio.timeout(10):
                    assert await asyncio.get_running_loop().sock_recv(late, 1) == b""

    asyncio.run(scenario())
