"""Large ranges that clients list, watch and delete, while others write to them.

A server works on such a range in slices, and sends it in parts. A write between two slices must not
show. So small writes go out together with each list and each deletion, through the same member.
`checkers.ranges` has the format of the operations.
"""

import asyncio
import contextlib
import itertools
from collections import deque
from collections.abc import Awaitable, Iterable, Sequence
from functools import partial
from random import Random
from typing import Any, Final

from jepsen.checkers import ranges
from jepsen.checkers.ranges import KEYS, Item, Runs
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from kvstore.pb import rpc_pb2

PREFIX: Final = "ranges/"
_LOG: Final = b"ranges-log/"
VALUE_BYTES: Final = 480
"""All values together then exceed the 1 MiB after which a slice of kvstore ends early."""
BATCH: Final = 100
"""Keys that one transaction fills. etcd's default limit is 128 operations."""
MIN_DELETED: Final = 1100
LIST_EVERY_S: Final = 0.4
DELETE_EVERY_S: Final = 6.0
"""With the refill, that writes about as many bytes as workload ``burst`` does."""
WRITES_BESIDE: Final = 3
FORMS: Final = ("whole", "descending", "by-revision", "keys", "count", "stream", "txn")
PAST_SHARE: Final = 0.3
RECENT: Final = 300
"""Lists of the past, and watches, begin at the revision of one of this many recent writes."""
WATCH_S: Final = (0.5, 4.0)
RETRY_S: Final = 0.5
LAST_READ_S: Final = 30.0
WATCHES: Final = 3
"""They begin together at different revisions, so that a server can let them catch up as a group."""
_WATCHER: Final = 3000
"""The client number of the first watcher."""
_UNKNOWN: Final = -1
"""The number of a key, or the tag of a value, that nobody has written."""


class Ranges(Workload):
    """Clients list, watch and delete thousands of keys, while others write to them."""

    name = ranges.CHECKER

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._tags = itertools.count(1)
        self._unfilled = deque(range(0, KEYS, BATCH))
        """The first key of each batch that must be written again."""
        self._recent: deque[int] = deque([1], maxlen=RECENT)
        self._list_at = 0.0
        self._delete_at = 0.0
        self._has_streams = True

    async def begin(self, connections: Sequence[Connection]) -> None:
        self._delete_at = asyncio.get_running_loop().time() + DELETE_EVERY_S / 2
        self._tasks.append(asyncio.create_task(self._watch_forever(connections)))

    async def step(self, client: int, connection: Connection) -> None:
        now = asyncio.get_running_loop().time()
        if now >= self._list_at:
            self._list_at = now + LIST_EVERY_S
            await self._beside_writes(client, connection, self._list(client, connection))
        elif self._unfilled:
            await self._fill(client, connection)
        elif now >= self._delete_at:
            self._delete_at = now + DELETE_EVERY_S
            deletion = self._delete_many(client, connection)
            both = asyncio.gather(self._list(client, connection), deletion)
            await self._beside_writes(client, connection, both)
        else:
            await self._write_few(client, connection)

    async def _beside_writes(
        self, client: int, connection: Connection, work: Awaitable[Any]
    ) -> None:
        writes = [self._write_few(client, connection) for _ in range(WRITES_BESIDE)]
        await asyncio.gather(work, *writes)

    async def _fill(self, client: int, connection: Connection) -> None:
        first = self._unfilled.popleft()
        op = await self._write(client, connection, "put", [[first, first + BATCH]])
        if op.outcome is Outcome.INFO:  # a refusal, as by --max-txn-ops, would only repeat
            self._unfilled.append(first)

    async def _write_few(self, client: int, connection: Connection) -> None:
        """Delete one key, or put a few that lie in different slices."""
        numbers = sorted(self.random.sample(range(KEYS), 3))
        spans = [[number, number + 1] for number in numbers]
        if self.random.random() < 0.25:
            await self._write(client, connection, "delete", self.random.choice(spans))
        else:
            await self._write(client, connection, "put", spans)

    async def _delete_many(self, client: int, connection: Connection) -> None:
        first = self.random.randrange(0, KEYS - MIN_DELETED, BATCH)
        end = min(first + MIN_DELETED + self.random.randrange(0, 1000, BATCH), KEYS)
        await self._write(client, connection, "delete", [first, end])
        self._unfilled.extend(range(first, end, BATCH))

    async def _write(self, client: int, connection: Connection, f: str, keys: Any) -> Op:
        op = blank(client, self.name, f, PREFIX, [next(self._tags), keys], connection.name)
        await self.recorder.op(op, partial(_send_write, connection))
        if op.outcome is Outcome.OK:
            self._recent.append(op.revision)
        return op

    async def _list(self, client: int, connection: Connection) -> None:
        random = self.random
        form = random.choice(FORMS)
        if form == "stream" and not self._has_streams:
            form = "whole"
        span = [random.randrange(BATCH), KEYS - random.randrange(BATCH)]
        revision = random.choice(self._recent) if random.random() < PAST_SHARE else 0
        op = blank(client, self.name, "list", PREFIX, [form, span, revision], connection.name)
        await self.recorder.op(op, partial(_send_list, connection))
        if form == "stream" and op.error.startswith("UNIMPLEMENTED"):
            self._has_streams = False

    async def _watch_forever(self, connections: Sequence[Connection]) -> None:
        while True:
            connection = self.random.choice(connections)
            clients = range(_WATCHER, _WATCHER + WATCHES)
            await asyncio.gather(*(self._watch_once(client, connection) for client in clients))
            await asyncio.sleep(RETRY_S)

    async def _watch_once(self, client: int, connection: Connection) -> None:
        start = self.random.choice(self._recent)
        op = blank(client, self.name, "watch", PREFIX, start, connection.name)
        await self.recorder.op(op, partial(_watch, connection, self.random.uniform(*WATCH_S)))

    async def end(self, connections: Sequence[Connection]) -> None:
        await self.stop()
        for connection in connections:
            value = ["whole", [0, KEYS], 0]
            op = blank(-1, self.name, "list", PREFIX, value, connection.name)
            await self.recorder.op(op, partial(_send_list, connection))
        for connection in connections:
            op = blank(-1, self.name, "log", "", None, connection.name)
            await self.recorder.op(op, partial(_read_log, connection))
            if op.outcome is Outcome.OK:
                return

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [ranges.check(ops)]


def _key(number: int) -> bytes:
    return b"%s%04d" % (PREFIX.encode(), number)


def _value(tag: int) -> bytes:
    return str(tag).encode().ljust(VALUE_BYTES)


def _range(span: Sequence[int]) -> dict[str, Any]:
    return {"key": _key(span[0]), "range_end": _key(span[1])}


def _number_in(text: bytes) -> int:
    return int(text) if text.isdigit() else _UNKNOWN


def _runs(kvs: Iterable[Any]) -> Runs:
    return ranges.runs_of(map(_item, kvs))


def _item(kv: Any) -> tuple[int, Item]:
    value = kv.value
    tag = _number_in(value.rstrip()) if len(value) == VALUE_BYTES else _UNKNOWN
    item = Item(kv.mod_revision, tag if value else 0, kv.version, kv.create_revision)
    return _number_in(kv.key[len(PREFIX) :]), item


async def _send_write(connection: Connection, op: Op) -> None:
    tag, keys = op.value
    if op.f == "delete":
        changes = [{"request_delete_range": {**_range(keys), "prev_kv": True}}]
    else:
        numbers = (number for span in keys for number in range(*span))
        changes = [{"request_put": {"key": _key(n), "value": _value(tag)}} for n in numbers]
    logged = {"request_put": {"key": b"%s%d" % (_LOG, tag)}}
    response = await connection.call("txn", success=[*changes, logged])
    op.revision = response.header.revision
    if op.f == "delete":
        deletion = response.responses[0].response_delete_range
        op.result = [deletion.deleted, _runs(deletion.prev_kvs)]


async def _send_list(connection: Connection, op: Op) -> None:
    form, span, revision = op.value
    request = rpc_pb2.RangeRequest(
        **_range(span), revision=revision, keys_only=form == "keys", count_only=form == "count"
    )
    if form == "descending":
        request.sort_order = request.DESCEND
    elif form == "by-revision":
        request.sort_order = request.ASCEND
        request.sort_target = request.MOD
    if form == "stream":
        response = listed = await connection.range_stream(request)
    elif form == "txn":
        response = listed = await _list_in_halves(connection, span, revision)
    else:
        response = listed = await connection.send("range", request)
    op.revision = response.header.revision
    op.result = [listed.count, _runs(_by_key(form, listed.kvs))]


async def _list_in_halves(connection: Connection, span: Sequence[int], revision: int) -> Any:
    """Read `span` with two ranges of one transaction, which must both show the same instant."""
    middle = sum(span) // 2
    halves = ([span[0], middle], [middle, span[1]])
    reads = [{"request_range": {**_range(half), "revision": revision}} for half in halves]
    response = await connection.call("txn", success=reads)
    joined = rpc_pb2.RangeResponse(header=response.header)
    for each in response.responses:
        joined.kvs.extend(each.response_range.kvs)
        joined.count += each.response_range.count
    return joined


def _by_key(form: str, kvs: Sequence[Any]) -> Iterable[Any]:
    """Undo the order of a list. A list in a wrong order stays wrong."""
    if form == "descending":
        return kvs[::-1]
    is_by_revision = all(a.mod_revision <= b.mod_revision for a, b in itertools.pairwise(kvs))
    if form == "by-revision" and is_by_revision:
        return sorted(kvs, key=lambda kv: kv.key)
    return kvs


async def _watch(connection: Connection, seconds: float, op: Op) -> None:
    create = rpc_pb2.WatchCreateRequest(**_range([0, KEYS]), start_revision=op.value)
    op.result = []
    with contextlib.suppress(TimeoutError):
        async with (
            asyncio.timeout(seconds),
            contextlib.aclosing(connection.watch(create)) as stream,
        ):
            async for response in stream:
                kvs = (event.kv for event in response.events)
                for _, of_one_revision in itertools.groupby(kvs, lambda kv: kv.mod_revision):
                    op.result.append(_runs(of_one_revision))
                if response.canceled:
                    return


async def _read_log(connection: Connection, op: Op) -> None:
    end = _LOG[:-1] + b"0"
    response = await connection.call("range", LAST_READ_S, key=_LOG, range_end=end)
    op.revision = response.header.revision
    op.result = [[_number_in(kv.key[len(_LOG) :]), kv.mod_revision] for kv in response.kvs]
