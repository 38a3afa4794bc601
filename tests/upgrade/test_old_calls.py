"""Calls of 0.1.0 that the server itself no longer makes still work."""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path

from kvstore.peer.handshake import Standing
from kvstore.peer.transport import PeerHandler, PeerTransport, SnapshotReader
from kvstore.testing.processes import Place, free_ports

from kvstore.pb.rpc_pb2 import PutRequest
from kvstore.server.apply.kv import apply_put
from kvstore.server.lease.lessor import Lessor
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.testing import Member
from raft import NORMAL, HardState, Log, Message, MessageKind, SnapshotMeta


def test_a_log_hands_out_all_unsaved_entries() -> None:
    log, entries = Log(SnapshotMeta(), [], 0, 0), [(1, NORMAL, b""), (1, NORMAL, b"x" * 99)]
    log.append(entries)
    assert log.has_unsaved and log.saved_index == 0
    assert log.take_unsaved(5, HardState(term=1, vote=3)) == (1, entries)
    assert not log.has_unsaved and (log.saved_index, log.stable_index) == (2, 0)
    assert log.saved(5).vote == 3 and log.stable_index == 2


def test_a_member_takes_the_positional_arguments_of_both_releases() -> None:
    common = ("m", Place("127.0.0.1", 1, 2, 3, 4), Path("data"), Path("log"), {})
    wanted = Member(*common, joins="m=url", learner=True)
    assert Member(*common, "m=url", True, False, None) == wanted
    assert Member(*common, "m=url", learner=True) == wanted
    assert Member(*common, (), "m=url", True) == wanted


class Handler(PeerHandler):
    """Has none of the callbacks that came after 0.1.0."""

    def __init__(self) -> None:
        self.events: asyncio.Queue[object] = asyncio.Queue()

    def standing(self, peer: int) -> Standing:
        return Standing.MEMBER

    def snapshot_sent(self, peer: int, ok: bool) -> None:
        self.events.put_nowait((peer, ok))

    async def receive_snapshot(self, message: Message, chunks: SnapshotReader) -> None:
        content = b""
        while chunk := await chunks.read():
            content += chunk
        self.events.put_nowait((chunks.size, content, await chunks.digest()))


def test_a_transport_takes_a_handler_and_sends_a_file(tmp_path: Path) -> None:
    path, content = tmp_path / "snapshot", bytes(range(256)) * 3000
    path.write_bytes(content)
    urls = {i: (f"http://127.0.0.1:{port}",) for i, port in enumerate(free_ports(2), 1)}

    async def scenario() -> None:
        sender, receiver = Handler(), Handler()
        one = PeerTransport(sender, 9, 1)
        two = PeerTransport(handler=receiver, cluster_id=9, member_id=2)
        try:
            await two.listen(urls[2])
            one.set_peers(urls)
            while 2 not in one.stats.connected:
                await asyncio.sleep(0.01)
            assert 1 in two.incoming.values()
            message = Message(MessageKind.SNAPSHOT, 2, 1, term=2, snapshot=SnapshotMeta(7, 2))
            one.send_snapshot(message, path)
            assert await sender.events.get() == (2, True)
            digest = hashlib.sha256(content).digest()
            assert await receiver.events.get() == (len(content), content, digest)
            one.send_snapshot(message, path=path)
            assert await sender.events.get() == (2, False), "the first call removed the file"

            call = asyncio.ensure_future(one.call(2, 1, b"", 60))
            await asyncio.sleep(0)
            one.take_reply(max(one._calls), 0, b"answer")
            assert await call == b"answer"
            assert one.is_news(2, "refused") and not one.is_news(2, "refused")
        finally:
            await one.close()
            await two.close()

    asyncio.run(asyncio.wait_for(scenario(), 60))


def test_a_request_applies_to_a_store_that_is_part_of_no_member():
    backend = MemoryBackend()
    assert apply_put(Store(backend), Lessor(backend, min_ttl=1), PutRequest(key=b"a")) == (2, b"")
