"""The Snapshot call over real sockets: its messages, slow and vanished clients, and its limits."""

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
from kvstore.server.client_port.calls import Call
from kvstore.server.maintenance.backups import FileBackup
from kvstore.server.services.snapshot import (
    BLOB_BYTES,
    MAX_SNAPSHOTS,
    Admit,
    Backup,
    SnapshotService,
)
from tests.harness.direct import DIRECT
from tests.server.client_port.service import WAIT_S, RawClient, Running, frame, put

METHOD = "/etcdserverpb.Maintenance/Snapshot"
MORE_THAN_IS_BUFFERED = 16_000_000
"""A backup of which the server cannot have handed out all while a client reads nothing."""


class UrgentBackup(FileBackup):
    """One for which the store bears a cost."""

    @property
    def urgent(self) -> bool:
        return True


class Backups:
    """Backups of `size` random bytes; says when each is opened and closed."""

    def __init__(self, size: int, *, urgent: bool = False) -> None:
        self.content = os.urandom(size)
        self.kind = UrgentBackup if urgent else FileBackup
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
    backups: Backups, stall_s: float = 60.0, urgent_stall_s: float = 60.0, admit: Admit = allow_all
) -> Iterator[Running]:
    running = Running()
    service = SnapshotService(backups.open, admit, stall_s=stall_s, urgent_stall_s=urgent_stall_s)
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
def test_the_backup_comes_in_blobs_and_then_its_digest(size: int) -> None:
    """MNT-25, MNT-26: at most 32 KiB each, what remains counts down to 0, the version in each
    message, no header; one more message carries the SHA-256 of all blobs before it."""
    backups = Backups(size)
    with (
        serving(backups) as server,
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
    assert b"".join(message.blob for message in messages) == backups.content
    assert (last.blob, last.remaining_bytes) == (hashlib.sha256(backups.content).digest(), 0)
    assert {message.version for message in (*messages, last)} == {"3.6.0"}
    assert not any(message.HasField("header") for message in (*messages, last))


def test_a_caller_that_loses_its_rights_while_the_backup_is_taken_gets_nothing() -> None:
    """A call may wait for minutes, and the backup has all that was written meanwhile."""
    backups = Backups(4096)

    async def until_taken(call: Call, request: SnapshotRequest) -> None:
        if not backups.seen.empty():
            raise EtcdError(PERMISSION_DENIED)

    with serving(backups, admit=until_taken) as server, RawClient(server.port) as client:
        response = client.answer(ask(client))
    assert (response.code, response.body) == (Code.PERMISSION_DENIED, b"")


def test_a_client_that_leaves_gives_its_backup_up() -> None:
    backups = Backups(MORE_THAN_IS_BUFFERED)
    with serving(backups) as server, RawClient(server.port) as client:
        stream = ask(client)
        backups.await_seen("opened")
        client.reset(stream)
        backups.await_seen("closed")
        ask(client)
        backups.await_seen("opened")
        client.close()
        backups.await_seen("closed")


def test_so_many_backups_at_once_and_further_calls_wait() -> None:
    """The limit is `MAX_SNAPSHOTS`; a waiting call gets a slot when another is done."""
    backups = Backups(MORE_THAN_IS_BUFFERED)
    with serving(backups) as server:
        clients = [RawClient(server.port) for _ in range(MAX_SNAPSHOTS + 1)]
        for client in clients[:-1]:
            ask(client)
            backups.await_seen("opened")
        ask(clients[-1])
        assert clients[-1].call("echo", frame(put(b"served meanwhile"))).status == (Code.OK, "")
        assert backups.seen.empty()
        clients[0].close()
        backups.await_seen("closed")
        backups.await_seen("opened")
        for client in clients[1:]:
            client.close()
            backups.await_seen("closed")


def test_a_client_that_waits_may_leave() -> None:
    backups = Backups(MORE_THAN_IS_BUFFERED)
    with serving(backups) as server:
        clients = [RawClient(server.port) for _ in range(MAX_SNAPSHOTS + 2)]
        for client in clients[:-2]:
            ask(client)
            backups.await_seen("opened")
        stream = ask(clients[-2])
        clients[-2].call("echo", frame(put()))
        ask(clients[-1])
        clients[-1].call("echo", frame(put()))
        clients[-2].reset(stream)
        clients[-2].call("echo", frame(put()))
        clients[0].close()
        backups.await_seen("closed")
        backups.await_seen("opened")
        for client in clients[1:]:
            client.close()


def test_a_client_that_takes_nothing_loses_its_backup() -> None:
    """The limit is `STALL_S`, here shorter: nobody can hold a slot forever."""
    backups = Backups(MORE_THAN_IS_BUFFERED)
    with serving(backups, stall_s=0.3) as server, RawClient(server.port) as client:
        stream = ask(client)
        backups.await_seen("opened")
        backups.await_seen("closed")
        response = client.answer(stream)
        assert response.code is Code.DEADLINE_EXCEEDED
        assert "the client read nothing" in response.message
        assert len(response.body) < MORE_THAN_IS_BUFFERED


def test_clients_that_do_not_read_keep_nobody_from_a_backup() -> None:
    """The limit is `URGENT_STALL_S`, here shorter; without others waiting they may go on."""
    backups = Backups(MORE_THAN_IS_BUFFERED)
    with serving(backups, urgent_stall_s=0.3) as server:
        idle = [RawClient(server.port) for _ in range(MAX_SNAPSHOTS)]
        for client in idle:
            ask(client)
            backups.await_seen("opened")
        with grpc.insecure_channel(f"127.0.0.1:{server.port}", DIRECT) as channel:
            call = channel.unary_stream(METHOD, response_deserializer=SnapshotResponse.FromString)
            *messages, _ = call(b"", timeout=60)
        assert b"".join(message.blob for message in messages) == backups.content
        for client in idle:
            client.close()


def test_a_client_that_takes_nothing_of_an_urgent_backup_loses_it_soon() -> None:
    """It makes the database grow."""
    backups = Backups(MORE_THAN_IS_BUFFERED, urgent=True)
    with serving(backups, urgent_stall_s=0.3) as server, RawClient(server.port) as client:
        stream = ask(client)
        backups.await_seen("opened")
        backups.await_seen("closed")
        assert client.answer(stream).code is Code.DEADLINE_EXCEEDED


def test_why_there_is_no_backup_is_told() -> None:
    backups = Backups(0)
    backups.error = EtcdError(Status(Code.UNKNOWN, "could not take a snapshot: no room"))
    with serving(backups) as server, RawClient(server.port) as client:
        stream = ask(client)
        assert client.answer(stream).status == (Code.UNKNOWN, backups.error.message)
