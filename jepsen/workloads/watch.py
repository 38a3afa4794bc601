"""Writers, and watchers that must see every event once and in order, across resumed streams."""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar

from jepsen.checkers import watch
from jepsen.checkers.compactions import compactions
from jepsen.history import Op, Outcome
from jepsen.rounds.client import TIMEOUT_S, Connection
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from jepsen.workloads.watch_stream import PADDING, WatchStream
from kvstore.cluster.recording.records import Validity
from kvstore.pb import rpc_pb2

KEYS = 6
WATCHERS = 6
PREFIX = "watch/"
LAST = "watch/~last"
RETRY_S = 0.1
FINISH_S = 60.0
"""How long watchers may take to see the last write after everything was healed."""


class Writers(Workload):
    """Clients put and delete a few keys, for somebody to watch."""

    prefix: ClassVar[str] = PREFIX
    large: ClassVar[float] = 0.0
    """The share of the values that are padded."""

    def __init__(self, recorder: Recorder, random: Any) -> None:
        super().__init__(recorder, random)
        self._count = 0

    async def step(self, client: int, connection: Connection) -> None:
        await self._write(client, connection)

    async def _write(self, client: int, connection: Connection) -> Op:
        key = f"{self.prefix}{self.random.randrange(KEYS)}"
        if self.random.random() < 0.2:
            op = blank(client, self.name, "delete", key, None, connection.name)
            return await self.recorder.op(op, lambda o: self._delete(o, connection))
        self._count += 1
        if self.random.random() < 0.2:
            return await self._put_some(client, connection)
        op = blank(client, self.name, "put", key, str(self._count), connection.name)
        return await self.recorder.op(op, lambda o: self._put(o, connection))

    def _bytes(self, value: str) -> bytes:
        padded = self.large and self.random.random() < self.large
        return value.encode() + (PADDING if padded else b"")

    async def _put(self, op: Op, connection: Connection, timeout_s: float = TIMEOUT_S) -> None:
        value = self._bytes(op.value)
        response = await connection.call("put", timeout_s, key=op.key.encode(), value=value)
        op.revision = response.header.revision

    async def _put_some(self, client: int, connection: Connection) -> Op:
        numbers = self.random.sample(range(KEYS), self.random.randint(2, KEYS))
        return await self._put_keys(client, connection, numbers, str(self._count))

    async def _put_keys(
        self, client: int, connection: Connection, numbers: Iterable[int], value: str
    ) -> Op:
        """Put several keys in one transaction, and record an operation for each key."""
        ops = [
            blank(client, self.name, "put", f"{self.prefix}{number}", value, connection.name)
            for number in numbers
        ]

        async def put(first: Op) -> None:
            puts = [
                rpc_pb2.RequestOp(
                    request_put=rpc_pb2.PutRequest(key=op.key.encode(), value=self._bytes(value))
                )
                for op in ops
            ]
            response = await connection.call("txn", success=puts)
            first.revision = response.header.revision

        first = ops[0]
        try:
            return await self.recorder.op(first, put)
        finally:  # a cancelled transaction may still write all its keys
            for op in ops[1:]:
                op.start = first.start
                op.end = first.end
                op.outcome = first.outcome
                op.revision = first.revision
                op.error = first.error
            self.recorder.records += ops[1:]

    async def _delete(self, op: Op, connection: Connection) -> None:
        response = await connection.call("delete", key=op.key.encode())
        op.revision = response.header.revision
        op.result = bool(response.deleted)


class Watch(Writers):
    """Clients put and delete keys. Watchers follow those keys, moving from member to member."""

    name = "watch"

    async def begin(self, connections: Sequence[Connection]) -> None:
        for number in range(WATCHERS):
            follow = self._follow(number, connections)
            self._tasks.append(asyncio.create_task(follow))

    async def _follow(self, number: int, connections: Sequence[Connection]) -> None:
        """Watch from revision 1. When a stream breaks, resume on the next member."""
        next_revision = 1
        attempt = number
        finished = False
        while not finished:
            connection = connections[attempt % len(connections)]
            attempt += 1
            stream = WatchStream(self, connection, client=1000 + number)
            next_revision, finished = await self._read(stream, next_revision)
            await asyncio.sleep(RETRY_S)

    async def _read(self, stream: WatchStream, next_revision: int) -> tuple[int, bool]:
        """Read one stream. Return the next revision, and whether the last write has arrived."""
        create = rpc_pb2.WatchCreateRequest(
            key=PREFIX.encode(),
            range_end=PREFIX[:-1].encode() + b"0",
            start_revision=next_revision,
            prev_kv=True,
            progress_notify=True,
        )
        with stream.only(create) as watched:
            async for response in stream.connection.watch(create):
                stream.take(response)
                if response.canceled:
                    return max(next_revision, int(response.compact_revision)), False
                next_revision = max(next_revision, watched.reached + 1)
                if response.events and response.events[-1].kv.key == LAST.encode():
                    return next_revision, True
        return next_revision, False

    async def end(self, connections: Sequence[Connection]) -> None:
        """Make one last write, and wait until every watcher has seen it."""
        op = blank(-1, self.name, "put", LAST, "", connections[0].name)
        await self.recorder.op(op, lambda o: self._put(o, connections[0], timeout_s=30.0))
        if op.outcome is Outcome.OK:
            await asyncio.wait(self._tasks, timeout=FINISH_S)
        await self.stop()

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        requested = compactions(self.recorder.records)
        verdict = watch.check(ops, compactions=requested)
        streams = [op for op in ops if op.workload == self.name and op.f == "watch"]
        verdict.add(watch.check_jumps(streams, requested))
        last = next((op for op in ops if op.workload == self.name and op.key == LAST), None)
        if last is not None and last.outcome is Outcome.OK:
            verdict.add(watch.check_caught_up(streams, last))
        elif verdict.validity is Validity.VALID:
            verdict.validity = Validity.UNKNOWN
            verdict.note = "the last write failed"
        return [verdict]
