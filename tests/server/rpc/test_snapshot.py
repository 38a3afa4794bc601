"""The Snapshot call over real sockets: its messages, slow and vanished clients, and its limits."""

from __future__ import annotations

import hashlib
import os
import queue
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import grpc
import pytest

from kvstore.api.errors import PERMISSION_DENIED, Code, EtcdError, Status
from kvstore.pb.rpc_pb2 import SnapshotRequest, SnapshotResponse
from kvstore.server.front.calls import Call
from kvstore.server.main.backups import FileBackup
from kvstore.server.rpc.snapshot import BLOB_BYTES, MAX_SNAPSHOTS, Admit, Backup, SnapshotService
from tests.harness.direct import DIRECT
from tests.server.front.service import WAIT_S, RawClient, Running, frame, put

METHOD = "/etcdserverpb.Maintenance/Snapshot"
MORE_THAN_IS_BUFFERED = 16_000_000
"""An image of which the server cannot have handed out all while a client reads nothing."""


class UrgentImage(FileBackup):
    """One for which the store bears a cost."""

    @property
    def urgent(self) -> bool:
        return True


class Images:
    """Images of `size` random bytes; says when each is opened and closed."""

    def __init__(self, size: int, *, urgent: bool = False) -> None:
        self.content = os.urandom(size)
        self.kind = UrgentImage if urgent else FileBackup
        self.seen: queue.Queue[str] = queue.Queue()
        self.error: Status | None = None

    @asynccontextmanager
    async def open(self) -> AsyncIterator[Backup]:
        if self.error is not None:
            raise self.error
        with tempfile.TemporaryFile() as file:
            file.write(self.content)
            file.seek(0)
            self.seen.put("opened")
            try:
                yield self.kind(file, len(self.content), hashlib.sha256(self.content).digest())
            finally:
                self.seen.put("closed")

    def await_seen(self, expected: str) -> None:
        assert self.seen.get(timeout=WAIT_S) == expected


async def allow_all(call: Call, request: SnapshotRequest) -> None:
    """Let everybody have the data."""


@contextmanager
def serving(
    images: Images, stall_s: float = 60.0, urgent_stall_s: float = 60.0, admit: Admit = allow_all
) -> Iterator[Running]:
    running = Running()
    service = SnapshotService(images.open, admit, stall_s=stall_s, urgent_stall_s=urgent_stall_s)
    parse = SnapshotRequest.FromString
    running.router.stream(METHOD, parse, service.snapshot, kind="server_stream")
    with running:
        yield running


def ask(client: RawClient) -> int:
    """Send the request of a Snapshot call and read nothing of its response."""
    stream = client.open(METHOD)
    client.data(stream, frame(b""), end=True)
    return stream


@pytest.mark.parametrize("size", [4096, BLOB_BYTES, 8 * BLOB_BYTES, 8 * BLOB_BYTES + 512, 5 << 20])
def test_the_image_comes_in_blobs_and_then_its_digest(size: int) -> None:
    """MNT-25, MNT-26: at most 32 KiB each, what remains counts down to 0, the version in each
    message, no header; one more message carries the SHA-256 of all blobs before it."""
    images = Images(size)
    with (
        serving(images) as server,
        grpc.insecure_channel(f"127.0.0.1:{server.port}", DIRECT) as channel,
    ):
        call = channel.unary_stream(METHOD, response_deserializer=SnapshotResponse.FromString)
        *messages, last = call(b"", timeout=60)
    left = size
    for message in messages:
        left -= len(message.blob)
        assert message.remaining_bytes == left
        assert 0 < len(message.blob) <= BLOB_BYTES
    assert left == 0
    assert b"".join(message.blob for message in messages) == images.content
    assert (last.blob, last.remaining_bytes) == (hashlib.sha256(images.content).digest(), 0)
    assert {message.version for message in (*messages, last)} == {"3.6.0"}
    assert not any(message.HasField("header") for message in (*messages, last))


def test_a_caller_that_loses_its_rights_while_the_image_is_taken_gets_nothing() -> None:
    """A call may wait for minutes, and the image has all that was written meanwhile."""
    images = Images(4096)

    async def until_taken(call: Call, request: SnapshotRequest) -> None:
        if not images.seen.empty():
            raise EtcdError(PERMISSION_DENIED)

    with serving(images, admit=until_taken) as server, RawClient(server.port) as client:
        answer = client.answer(ask(client))
    assert (answer.code, answer.body) == (Code.PERMISSION_DENIED, b"")


def test_a_client_that_leaves_gives_its_image_up() -> None:
    images = Images(MORE_THAN_IS_BUFFERED)
    with serving(images) as server, RawClient(server.port) as client:
        stream = ask(client)
        images.await_seen("opened")
        client.reset(stream)
        images.await_seen("closed")
        ask(client)
        images.await_seen("opened")
        client.close()
        images.await_seen("closed")


def test_so_many_images_at_once_and_further_calls_wait() -> None:
    """The limit is `MAX_SNAPSHOTS`; a waiting call gets a slot when another is done."""
    images = Images(MORE_THAN_IS_BUFFERED)
    with serving(images) as server:
        clients = [RawClient(server.port) for _ in range(MAX_SNAPSHOTS + 1)]
        for client in clients[:-1]:
            ask(client)
            images.await_seen("opened")
        ask(clients[-1])
        assert clients[-1].call("echo", frame(put(b"served meanwhile"))).status == (Code.OK, "")
        assert images.seen.empty()
        clients[0].close()
        images.await_seen("closed")
        images.await_seen("opened")
        for client in clients[1:]:
            client.close()
            images.await_seen("closed")


def test_a_client_that_waits_may_leave() -> None:
    images = Images(MORE_THAN_IS_BUFFERED)
    with serving(images) as server:
        clients = [RawClient(server.port) for _ in range(MAX_SNAPSHOTS + 2)]
        for client in clients[:-2]:
            ask(client)
            images.await_seen("opened")
        stream = ask(clients[-2])
        clients[-2].call("echo", frame(put()))
        ask(clients[-1])
        clients[-1].call("echo", frame(put()))
        clients[-2].reset(stream)
        clients[-2].call("echo", frame(put()))
        clients[0].close()
        images.await_seen("closed")
        images.await_seen("opened")
        for client in clients[1:]:
            client.close()


def test_a_client_that_takes_nothing_loses_its_image() -> None:
    """The limit is `STALL_S`, here shorter: nobody can hold a slot forever."""
    images = Images(MORE_THAN_IS_BUFFERED)
    with serving(images, stall_s=0.3) as server, RawClient(server.port) as client:
        stream = ask(client)
        images.await_seen("opened")
        images.await_seen("closed")
        answer = client.answer(stream)
        assert answer.code is Code.DEADLINE_EXCEEDED
        assert "the client read nothing" in answer.message
        assert len(answer.body) < MORE_THAN_IS_BUFFERED


def test_clients_that_do_not_read_keep_nobody_from_a_backup() -> None:
    """The limit is `URGENT_STALL_S`, here shorter; without others waiting they may go on."""
    images = Images(MORE_THAN_IS_BUFFERED)
    with serving(images, urgent_stall_s=0.3) as server:
        idle = [RawClient(server.port) for _ in range(MAX_SNAPSHOTS)]
        for client in idle:
            ask(client)
            images.await_seen("opened")
        with grpc.insecure_channel(f"127.0.0.1:{server.port}", DIRECT) as channel:
            call = channel.unary_stream(METHOD, response_deserializer=SnapshotResponse.FromString)
            *messages, _ = call(b"", timeout=60)
        assert b"".join(message.blob for message in messages) == images.content
        for client in idle:
            client.close()


def test_a_client_that_takes_nothing_of_an_urgent_image_loses_it_soon() -> None:
    """It makes the database grow."""
    images = Images(MORE_THAN_IS_BUFFERED, urgent=True)
    with serving(images, urgent_stall_s=0.3) as server, RawClient(server.port) as client:
        stream = ask(client)
        images.await_seen("opened")
        images.await_seen("closed")
        assert client.answer(stream).code is Code.DEADLINE_EXCEEDED


def test_why_there_is_no_image_is_told() -> None:
    images = Images(0)
    images.error = EtcdError(Status(Code.UNKNOWN, "could not take a snapshot: no room"))
    with serving(images) as server, RawClient(server.port) as client:
        stream = ask(client)
        assert client.answer(stream).status == (Code.UNKNOWN, images.error.message)
