"""A workload that opens all kinds of watches while it compacts the history.

There are three kinds of streams:

    brief     a few drawn watches, with progress requests and cancellations
    slow      many watches whose client stops reading, so that the server's buffers fill
    lasting   one watch that stays on its member, also while that is cut off
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Coroutine, Sequence
from random import Random
from typing import Any, Final

from jepsen.checkers import watchers
from jepsen.checkers.compactions import compactions
from jepsen.history import Op, Outcome
from jepsen.rounds.client import PROGRESS, Connection, Failed
from jepsen.rounds.recorder import Recorder
from jepsen.verdict import Verdict
from jepsen.workloads.compactor import Compactor
from jepsen.workloads.watch import KEYS, Writers
from jepsen.workloads.watch_stream import WatchStream
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.pb import rpc_pb2

FAR_FUTURE: Final = 1 << 40
BRIEF_EVERY_S: Final = 0.3
SLOW_EVERY_S: Final = 6.0
SLOW_WATCHES: Final = 50
SLOW_READS = 100
"""After its stall, a slow client reads this many responses."""
SLOW_READ_S = 0.008
"""The pause after each of those responses."""
REOPEN_S: Final = 0.3
POLL_S: Final = 0.05
FINISH_POLLS: Final = 1200
"""How long a watch may take to show a write that its member has applied: a minute. Counting polls
instead of seconds gives a starved machine more time."""

_Requests = AsyncGenerator[rpc_pb2.WatchRequest]


class Watchers(Writers):
    """Clients write to a member, then open watches on it. They also compact the history."""

    name = "watchers"
    min_ops = 20
    prefix = "watchers/"
    large = 0.4

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._compactor = Compactor(self)
        self._streams: list[WatchStream] = []
        self._ending = asyncio.Event()
        self._brief_due_s = self._slow_due_s = 0.0

    async def begin(self, connections: Sequence[Connection]) -> None:
        self._spawn(self._keep_lasting(connections))

    async def step(self, client: int, connection: Connection) -> None:
        write = await self._write(client, connection)
        self._compactor.note(write)
        if write.outcome is not Outcome.OK or self._ending.is_set():
            return
        now_s = self.recorder.now() / NS_PER_S
        if now_s >= self._brief_due_s:
            self._brief_due_s = now_s + self.random.uniform(0, 2 * BRIEF_EVERY_S)
            stream = WatchStream(self, connection)
            self._spawn(self._follow(stream, self._brief(stream), self.random.uniform(0.2, 0.8)))
        elif now_s >= self._slow_due_s:
            self._slow_due_s = now_s + SLOW_EVERY_S
            stream = WatchStream(self, connection, slow=True)
            self._spawn(self._follow(stream, self._slow(stream), 1.5 * SLOW_EVERY_S))
        await self._compactor.step(client, connection)

    async def end(self, connections: Sequence[Connection]) -> None:
        """Put all keys once more, and wait until the open watches have seen that."""
        self._ending.set()
        for attempt, connection in enumerate(list(connections)):
            last = await self._put_keys(-1, connection, range(KEYS), f"last-{attempt}")
            if last.outcome is Outcome.OK:
                await asyncio.gather(*(self._await_last(c, last.revision) for c in connections))
                break
        await self.stop()

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [watchers.check(ops, compactions=compactions(self.recorder.records))]

    async def _await_last(self, connection: Connection, revision: int) -> None:
        try:  # A linearizable read proves that the member has applied the write.
            await connection.call("range", key=self.prefix.encode())
        except Failed:
            return
        streams = [stream for stream in self._streams if stream.connection is connection]
        for _ in range(FINISH_POLLS):
            if not any(stream.awaiting(revision) for stream in streams):
                return
            await asyncio.sleep(POLL_S)
        for stream in streams:
            for watched in stream.awaiting(revision):
                watched.details.awaited = revision

    async def _brief(self, stream: WatchStream) -> _Requests:
        random = self.random
        for _ in range(random.randint(1, 5)):
            yield stream.create(self._draw(self._draw_start(), one_key=random.random() < 0.35))
        asks_progress = random.random() < 0.4
        for _ in range(4):
            if asks_progress:
                yield PROGRESS
            await asyncio.sleep(random.uniform(0, 0.25))
            if len(stream.live) > 1 and random.random() < 0.4:
                yield stream.cancel(random.choice(list(stream.live)))

    async def _slow(self, stream: WatchStream) -> _Requests:
        for _ in range(SLOW_WATCHES):
            yield stream.create(self._draw(0, one_key=True))
        for _ in range(self.random.choice((0, 8))):  # request progress while the buffers fill
            await asyncio.sleep(POLL_S)
            yield PROGRESS
        await asyncio.sleep(SLOW_EVERY_S / 2)
        for watch_id in list(stream.live)[2:]:
            yield stream.cancel(watch_id)

    async def _lasting(self, stream: WatchStream, start: int) -> _Requests:
        create = rpc_pb2.WatchCreateRequest(
            key=self._key(0),
            range_end=self._key(KEYS // 2),
            start_revision=start,
            prev_kv=True,
            progress_notify=True,
        )
        yield stream.create(create)

    def _draw_start(self) -> int:
        random = self.random
        head = self._compactor.head
        compacted = self._compactor.compacted
        weighted = (
            (0, 2),
            (head, 2),
            (max(head - random.randrange(50), 1), 2),
            (self._compactor.old_revision(), 3),
            (max(compacted, 1), 4),
            (compacted - 1, 2),
            (random.randint(1, head), 1),
            (head + random.randint(1, 50), 2),
            (FAR_FUTURE, 1),
            (-random.choice((1, 1, 2, FAR_FUTURE)), 2),
        )
        return random.choice([start for start, weight in weighted for _ in range(weight)])

    def _draw(self, start: int, *, one_key: bool) -> rpc_pb2.WatchCreateRequest:
        random = self.random
        request = rpc_pb2.WatchCreateRequest
        low, high = random.choice(((0, KEYS), sorted(random.sample(range(KEYS + 1), 2))))
        filters = [kind for kind in (request.NOPUT, request.NODELETE) if random.random() < 0.15]
        return request(
            key=self._key(random.randrange(KEYS) if one_key else low),
            range_end=b"" if one_key else self._key(high),
            start_revision=start,
            filters=filters,
            prev_kv=random.random() < 0.5,
            progress_notify=random.random() < 0.5,
        )

    def _key(self, number: int) -> bytes:
        return f"{self.prefix}{number}".encode()

    async def _keep_lasting(self, connections: Sequence[Connection]) -> None:
        """Keep two watches open on every member: one from now, and one from the far future."""
        readers: dict[tuple[Connection, int], asyncio.Task[None]] = {}
        while not self._ending.is_set():
            readers = {slot: task for slot, task in readers.items() if not task.done()}
            for connection in connections:
                for start in (0, FAR_FUTURE):
                    if (connection, start) not in readers:
                        stream = WatchStream(self, connection)
                        read = self._read(stream, self._lasting(stream, start))
                        readers[connection, start] = self._spawn(read)
            await asyncio.sleep(REOPEN_S)

    async def _follow(self, stream: WatchStream, requests: _Requests, seconds: float) -> None:
        """Read a stream for some time. If the run ends meanwhile, the stream stays open."""
        reader = self._spawn(self._read(stream, requests))
        await asyncio.sleep(seconds)
        if not self._ending.is_set():
            reader.cancel()

    async def _read(self, stream: WatchStream, requests: _Requests) -> None:
        """Read a stream until it breaks or its last watch is cancelled."""
        pauses = [*[SLOW_READ_S] * SLOW_READS, self.random.uniform(0.8, 1.8)] if stream.slow else []
        responses = stream.connection.watches(requests, small_window=stream.slow)
        self._streams.append(stream)
        try:
            async with contextlib.aclosing(responses):
                async for response in responses:
                    stream.take(response)
                    if stream.over:
                        return
                    if pauses and response.events:
                        await self._pause(pauses.pop())
        except Failed:
            pass
        finally:
            self._streams.remove(stream)
            stream.close()

    async def _pause(self, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._ending.wait()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._tasks = [task for task in self._tasks if not task.done()]
        self._tasks.append(asyncio.create_task(work))
        return self._tasks[-1]
