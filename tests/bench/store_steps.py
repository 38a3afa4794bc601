"""The data and the steps of `store_sizes`: what kube-apiserver and an operator do to a store.

Every step checks its responses, so a fast wrong response has no figure. All calls go to the leader.
"""

import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property

from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2
from tests.bench.vitals import PATIENCE_S
from tests.bench.workloads import BenchFailed
from tests.harness.client import prefix_end, put_op
from tests.harness.cluster import Cluster

PREFIX = b"/registry/pods/"
END = prefix_end(PREFIX)
NAMESPACES = 200
VALUES = 997
PAGE_KEYS = 500
"""As in kubectl and client-go."""
UPDATES = 2_000
OUTSTANDING = 16
TXN_BYTES = 64 << 10
TXN_OPS = 128


@dataclass(frozen=True)
class Shape:
    """The contents of a store. The sizes of the values are spread evenly on a logarithmic scale."""

    title: str
    keys: int
    least_bytes: int
    most_bytes: int

    @cached_property
    def values(self) -> list[bytes]:
        draw, spread = random.Random(1), self.most_bytes / self.least_bytes
        sizes = (round(self.least_bytes * spread ** draw.random()) for _ in range(VALUES))
        return [draw.randbytes(size) for size in sizes]


def key(number: int) -> bytes:
    """Return the key of an object. Keys are not written in their order."""
    return PREFIX + b"ns-%03d/web-%08x" % (number % NAMESPACES, number * 2654435761 % 2**32)


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise BenchFailed(f"{what}: expected {expected}, found {found}")


class Store:
    """A cluster that holds a shape."""

    def __init__(self, cluster: Cluster, shape: Shape) -> None:
        self.cluster = cluster
        self.shape = shape
        self._random = random.Random(2)
        self._written: dict[int, int] = {}
        """The revision of each object."""
        self._old_revision = 0
        self._client = cluster.client(cluster.leader())

    def _call(self, method: str, request):
        return self._client.call(method, request, PATIENCE_S)

    def _write(self, batches: Iterable[range], *, compared: bool) -> None:
        values, sent = self.shape.values, deque()

        def finish_oldest() -> None:
            numbers, call = sent.popleft()
            expect("the compare held", call.result().succeeded, True)
            self._written.update(dict.fromkeys(numbers, call.result().header.revision))

        for numbers in batches:
            txn = rpc_pb2.TxnRequest(success=[put_op(key(n), values[n % VALUES]) for n in numbers])
            for n in numbers if compared else ():
                txn.compare.add(key=key(n), target="MOD", mod_revision=self._written[n])
                txn.failure.add().request_range.key = key(n)
            sent.append((numbers, self._client.rpcs["KV/Txn"].future(txn, timeout=PATIENCE_S)))
            if len(sent) == OUTSTANDING:
                finish_oldest()
        while sent:
            finish_oldest()

    def _pages(self, limit: int, **fields) -> Iterator[rpc_pb2.RangeResponse]:
        """List all objects as kube-apiserver does: later pages name the revision of the first."""
        request = rpc_pb2.RangeRequest(key=PREFIX, range_end=END, limit=limit, **fields)
        left = self.shape.keys
        while left:
            page = self._call("KV/Range", request)
            expect("keys and count", (len(page.kvs), page.count), (min(limit, left), left))
            left -= len(page.kvs)
            request.key = page.kvs[-1].key + b"\0"
            request.revision = request.revision or page.header.revision
            yield page

    def fill(self) -> None:
        keys, mean = self.shape.keys, sum(map(len, self.shape.values)) // VALUES
        each = min(TXN_BYTES // mean, TXN_OPS)
        self._write((range(n, min(n + each, keys)) for n in range(0, keys, each)), compared=False)
        self._old_revision = max(self._written.values())

    def update(self) -> None:
        chosen = self._random.sample(range(self.shape.keys), min(UPDATES, self.shape.keys))
        self._write((range(n, n + 1) for n in chosen), compared=True)

    def list_in_pages(self) -> None:
        deque(self._pages(PAGE_KEYS), maxlen=0)

    def list_keys(self) -> None:
        """Ask for all keys in one call."""
        [page] = self._pages(self.shape.keys, keys_only=True)
        expect("values", any(kv.value for kv in page.kvs), False)

    def restart(self) -> None:
        for number in self.cluster.numbers:
            self.cluster.stop(number, PATIENCE_S)
        self.cluster.start(*range(len(self.cluster.members)), timeout_s=PATIENCE_S)
        self._client = self.cluster.client(self.cluster.leader())

    def list_before_restart(self) -> None:
        deque(self._pages(PAGE_KEYS, revision=self._old_revision), maxlen=0)

    def compact(self) -> None:
        """Compact, and wait until every member has the hash and has removed the old revisions."""
        revision = max(self._written.values())
        finished = "finished scheduled compaction"
        logs = [member.log_path for member in self.cluster.members]
        before = [log.read_text().count(finished) for log in logs]
        self._call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True))
        wait_until(
            lambda: all(
                log.read_text().count(finished) > n for log, n in zip(logs, before, strict=True)
            ),
            PATIENCE_S,
            "all members have compacted",
        )

    def back_up(self) -> None:
        save = self._client.rpcs["Maintenance/Snapshot"]
        size = sum(len(part.blob) for part in save(rpc_pb2.SnapshotRequest(), timeout=PATIENCE_S))
        expect("a whole backup", size > self.shape.keys * self.shape.least_bytes, True)

    def defragment(self) -> None:
        self._call("Maintenance/Defragment", rpc_pb2.DefragmentRequest())


@dataclass(frozen=True)
class Step:
    """One row of the table."""

    title: str
    run: Callable[[Store], None]
    observed: bool = False
    """Whether another client reads meanwhile."""
    repeatable: bool = False


STEPS = (
    Step("write all objects", Store.fill),
    Step(f"update {UPDATES:,} of them", Store.update),
    Step(f"list them in pages of {PAGE_KEYS}", Store.list_in_pages, repeatable=True),
    Step("list only their keys", Store.list_keys, repeatable=True),
    Step("restart", Store.restart),
    Step("list at a revision before the restart", Store.list_before_restart, repeatable=True),
    Step("compact", Store.compact, observed=True),
    Step("back up", Store.back_up, observed=True),
    Step("defragment", Store.defragment, observed=True),
)
