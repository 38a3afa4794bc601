"""Imitates kube-apiserver: guarded writes of objects, and caches that keep listing and watching."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from jepsen.checkers import kube
from jepsen.checkers.compactions import compactions
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection, Failed
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from jepsen.workloads.watch_stream import WatchStream
from kvstore.pb import rpc_pb2

PODS = "kube/pods/"
EVENTS = kube.LEASED
ALL = "kube/"
CACHE_PREFIXES = (PODS, EVENTS, PODS, ALL)
OBJECTS = 25
"""Number of pod keys: enough to fill more than one page of a list."""
PAGE = 10
EVENT_TTL_S = 5
EVENTS_PER_LEASE = 20

# Range of the number of responses after which a cache resumes its watch on another member.
FEWEST_RESPONSES = 10
MOST_RESPONSES = 300

RELIST_CHANCE = 0.15
"""Chance that a cache relists after its stream ends."""

# Chance and longest duration of a pause after a stream ends, so that a compaction can overtake.
PAUSE_CHANCE = 0.2
MAX_PAUSE_S = 6.0

PROGRESS_EVERY_S = 0.5
RETRY_S = 0.1
FINISH_S = 60.0
"""How long caches may take to reach the last write after everything was healed."""
FIRST_CACHE = 2000
"""The client number of the first cache."""


@dataclass(slots=True)
class _Lease:
    id: int
    events: int = 0


class Kube(Workload):
    """Clients write objects like kube-apiserver. Caches list and watch on each member in turn."""

    name = "kube"

    def __init__(self, recorder: Recorder, random: Any) -> None:
        super().__init__(recorder, random)
        self._count = 0
        self._last = 0
        """Revision of the last write, once it was made."""
        self._known: dict[tuple[int, str], int] = {}
        """(client, key) -> mod_revision as that client knows it; 0: not there."""
        self._leases: dict[int, _Lease] = {}

    async def step(self, client: int, connection: Connection) -> None:
        self._count += 1
        if self.random.random() < 0.2:
            await self._event(client, connection)
            return
        key = f"{PODS}{self.random.randrange(OBJECTS):02d}"
        guard = self._known.pop((client, key), 0)
        value = f"v{self._count}"
        if not guard:
            op = blank(client, self.name, "create", key, value, connection.name)
        elif self.random.random() < 0.25:
            op = blank(client, self.name, "delete", key, [guard], connection.name)
        else:
            op = blank(client, self.name, "update", key, [guard, value], connection.name)
        await self.recorder.op(op, lambda o: _write(o, connection))
        if op.outcome is Outcome.OK:
            gone = op.f == "delete" and op.result[0]
            mod_revision = op.revision if op.result[0] else op.result[1]
            self._known[client, key] = 0 if gone else mod_revision

    async def _event(self, client: int, connection: Connection) -> None:
        number = self._count  # copy it, since other clients increment it during this step
        lease = self._leases.get(client)
        if lease is None or lease.events >= EVENTS_PER_LEASE:
            try:
                granted = await connection.call("grant", TTL=EVENT_TTL_S)
            except Failed:
                return
            lease = self._leases[client] = _Lease(granted.ID)
        lease.events += 1
        key = f"{EVENTS}{number:06d}"
        op = blank(client, self.name, "create", key, f"e{number}", connection.name)
        await self.recorder.op(op, lambda o: _write(o, connection, lease.id))
        if op.outcome is not Outcome.OK:
            del self._leases[client]

    async def begin(self, connections: Sequence[Connection]) -> None:
        for number, prefix in enumerate(CACHE_PREFIXES):
            cache = _Cache(self, FIRST_CACHE + number, prefix, connections)
            self._tasks.append(asyncio.create_task(cache.follow()))

    def finished(self, revision: int) -> bool:
        """Return whether a cache at this revision has seen the run's last write."""
        return bool(self._last) and revision >= self._last

    async def end(self, connections: Sequence[Connection]) -> None:
        """Write one last pod and event, and wait until the caches have seen them."""
        last = 0
        for prefix in (PODS, EVENTS):
            op = blank(
                -1, self.name, "create", f"{prefix}{kube.LAST}", kube.LAST, connections[0].name
            )
            await self.recorder.op(op, lambda o: _write(o, connections[0]))
            last = max(last, op.revision)
        self._last = last
        await asyncio.wait(self._tasks, timeout=FINISH_S)
        await self.stop()

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [kube.check(ops, compactions=compactions(self.recorder.records))]


async def _write(op: Op, connection: Connection, lease: int = 0) -> None:
    """Send a guarded write as kube-apiserver does: a failed compare reads the object."""
    key = op.key.encode()
    compare = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.MOD, mod_revision=kube.guard_of(op))
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
    if op.f == "delete":
        delete = rpc_pb2.DeleteRangeRequest(key=key)
        change = rpc_pb2.RequestOp(request_delete_range=delete)
    else:
        value = op.value if op.f == "create" else op.value[1]
        put = rpc_pb2.PutRequest(key=key, value=value.encode(), lease=lease)
        change = rpc_pb2.RequestOp(request_put=put)
    response = await connection.call("txn", compare=[compare], success=[change], failure=[read])
    op.revision = response.header.revision
    op.result = [bool(response.succeeded)]
    if not response.succeeded:
        kvs = response.responses[0].response_range.kvs
        found = [kvs[0].mod_revision, kvs[0].value.decode()] if kvs else [0, None]
        op.result += found


def _object(kv: Any) -> list[Any]:
    value = kv.value.decode()
    return [kv.key.decode(), value, kv.mod_revision, kv.version, kv.create_revision]


class _Cache:
    """Lists and watches a prefix. It stores no objects: the checker rebuilds its contents."""

    def __init__(
        self, workload: Kube, client: int, prefix: str, connections: Sequence[Connection]
    ) -> None:
        self._workload = workload
        self._client = client
        self._prefix = prefix
        self._end = prefix[:-1].encode() + b"0"
        self._connections = connections
        self._revision = 0
        """The cache has seen all changes up to this revision."""

    async def follow(self) -> None:
        """List and watch, changing members after each stream, until the last write is seen."""
        attempt = self._client
        random = self._workload.random
        listed = False
        while not self._workload.finished(self._revision):
            connection = self._connections[attempt % len(self._connections)]
            attempt += 1
            if not listed:
                listed = await self._list(connection)
            if listed:
                listed = await self._watch(connection)
            if random.random() < RELIST_CHANCE:
                listed = False
            await asyncio.sleep(
                random.uniform(0.0, MAX_PAUSE_S) if random.random() < PAUSE_CHANCE else RETRY_S
            )

    async def _list(self, connection: Connection) -> bool:
        op = blank(self._client, self._workload.name, "list", self._prefix, [PAGE], connection.name)
        await self._workload.recorder.op(op, lambda o: self._pages(o, connection))
        if op.outcome is not Outcome.OK:
            return False
        self._revision = op.revision
        return True

    async def _pages(self, op: Op, connection: Connection) -> None:
        """Read all pages at the first page's revision. A compaction fails the whole list."""
        start = self._prefix.encode()
        revision = 0
        objects: list[list[Any]] = []
        while True:
            response = await connection.call(
                "range", key=start, range_end=self._end, limit=PAGE, revision=revision
            )
            revision = revision or response.header.revision
            objects += map(_object, response.kvs)
            if not response.more or not response.kvs:
                break
            start = response.kvs[-1].key + b"\0"
        op.result = objects
        op.revision = revision

    async def _watch(self, connection: Connection) -> bool:
        """Read one stream; return whether the cache can resume without a relist."""
        create = rpc_pb2.WatchCreateRequest(
            key=self._prefix.encode(),
            range_end=self._end,
            start_revision=self._revision + 1,
            prev_kv=True,
            progress_notify=True,
        )
        responses_left = self._workload.random.randint(FEWEST_RESPONSES, MOST_RESPONSES)
        stream = WatchStream(self._workload, connection, client=self._client, f="watch_cache")
        with stream.only(create) as watched:
            async for response in connection.watch(create, ask_s=PROGRESS_EVERY_S):
                stream.take(response)
                if response.canceled:
                    return not response.compact_revision
                if response.created:
                    continue
                self._revision = max(self._revision, watched.reached)
                responses_left -= 1
                if not responses_left or self._workload.finished(self._revision):
                    break
        return True
