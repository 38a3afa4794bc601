"""The scenarios of `bulk`: each fills a cluster, does one large thing and checks the responses.

All requests go to the leader, because that is where a stall causes an election.
"""

import asyncio
import contextlib
import math
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import grpc

from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2
from tests.bench.frames import Load, message, open_connections, run_load
from tests.bench.vitals import PATIENCE_S, SETTLE_S, Vitals, observe, term
from tests.bench.workloads import BenchFailed, fill
from tests.harness.client import Client, prefix_end
from tests.harness.cluster import Cluster

PREFIX = b"bulk/"
END = prefix_end(PREFIX)
SMALL_VALUE = b"v" * 16
GRANTS_OUTSTANDING = 256
GRANTS_TIMED = 2_000
STREAM_CONNECTIONS = 20
STREAM_PUTS = 100
READERS = 10
READING_S = 6.0
PUT_EVERY_S = 0.05


@dataclass(slots=True)
class Outcome:
    """What one scenario did to one server."""

    vitals: Vitals = field(default_factory=Vitals)
    error: str = ""
    """The error of a large write that took effect nevertheless."""
    note: str = ""
    delay_s: float | None = None
    """Median time from a put to its event, where that is measured."""


@dataclass(slots=True)
class Trial:
    """One run of a scenario."""

    cluster: Cluster
    scale: float
    recording: contextlib.AbstractContextManager[None]
    """Entered around the observed part, for a profile."""
    outcome: Outcome = field(default_factory=Outcome)

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def leader(self) -> Client:
        return self.cluster.client(self.cluster.leader())

    def leader_endpoint(self) -> str:
        return self.cluster.endpoints[self.cluster.leader()]

    @contextlib.contextmanager
    def observed(self) -> Iterator[None]:
        with self.recording, observe(self.cluster, self.outcome.vitals):
            yield


def _expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise BenchFailed(f"{what}: expected {expected!r:.200}, found {found!r:.200}")


def _key(number: int) -> bytes:
    return PREFIX + b"%08d" % number


def _fill_small(trial: Trial, keys: int, lease_of: Callable[[int], int] | None = None) -> None:
    fill(trial.cluster, PREFIX, keys, value=SMALL_VALUE, per_txn=128, lease_of=lease_of)
    _expect("keys after filling", _count(trial.leader()), keys)


def _count(client: Client) -> int:
    return client.prefix(PREFIX, count_only=True, timeout=PATIENCE_S).count


def _remove_all(trial: Trial, client: Client, method: str, request: Any) -> Any | None:
    """Send a write that removes all keys, and return its response.

    A server may time out and still apply the write. Then wait for that, and return None.
    """
    try:
        return client.call(method, request, PATIENCE_S)
    except grpc.RpcError as error:
        trial.outcome.error = error.details()

    def applied() -> bool:
        with contextlib.suppress(grpc.RpcError):
            return not client.get(_key(0)).kvs
        return False

    wait_until(applied, PATIENCE_S, f"{method} takes effect after {trial.outcome.error!r}")
    return None


def _delete_all(trial: Trial, client: Client, keys: int) -> None:
    request = rpc_pb2.DeleteRangeRequest(key=PREFIX, range_end=END)
    response = _remove_all(trial, client, "KV/DeleteRange", request)
    if response is not None:
        _expect("deleted keys", response.deleted, keys)


def _expect_no_keys(cluster: Cluster) -> None:
    for number in cluster.numbers:
        _expect(f"keys left on member {number}", _count(cluster.client(number)), 0)


@contextlib.contextmanager
def _watching(client: Client, ranges: list[tuple[bytes, bytes]]) -> Iterator[Iterator[Any]]:
    """Create watches on one stream, and yield its further responses."""
    creates = (rpc_pb2.WatchRequest(create_request={"key": a, "range_end": b}) for a, b in ranges)
    stream = client.rpcs["Watch/Watch"](creates, timeout=2 * PATIENCE_S)
    try:
        replies = (next(stream) for _ in ranges)
        _expect("watches", sum(r.created and not r.canceled for r in replies), len(ranges))
        yield stream
    finally:
        stream.cancel()


def delete_prefix(trial: Trial, keys: int) -> None:
    _fill_small(trial, keys)
    leader = trial.leader()
    with trial.observed():
        _delete_all(trial, leader, keys)
    _expect_no_keys(trial.cluster)


def revoke_lease(trial: Trial, keys: int) -> None:
    lease = trial.leader().grant(3600).ID
    _fill_small(trial, keys, lambda _: lease)
    leader = trial.leader()
    with trial.observed():
        _remove_all(trial, leader, "Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease))
    _expect_no_keys(trial.cluster)


def _grant(trial: Trial, ids: range, ttl_s: Callable[[], int]) -> Load:
    # Lazily, so that each TTL is computed just before it is sent.
    requests = (rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl_s()) for lease in ids)
    bodies = (message(request.SerializeToString()) for request in requests)
    path = "/etcdserverpb.Lease/LeaseGrant"
    granting = run_load([trial.leader_endpoint()], path, bodies, GRANTS_OUTSTANDING)
    load = asyncio.run(asyncio.wait_for(granting, PATIENCE_S))
    _expect("granted leases", load.answered, len(ids))
    return load


def expire_leases(trial: Trial, leases: int) -> None:
    """Each lease has a key. Later grants get shorter TTLs, so all fall due in the same second."""
    first_term = term(trial.cluster)
    timed = _grant(trial, range(leases + 1, leases + 1 + GRANTS_TIMED), lambda: 3600)
    due = time.monotonic() + 2.5 * leases / timed.rate + SETTLE_S + 4
    granted = _grant(trial, range(1, leases + 1), lambda: math.ceil(due - time.monotonic()))
    _fill_small(trial, leases, lambda number: number + 1)
    with _watching(trial.leader(), [(PREFIX, END)]) as responses, trial.observed():
        # A new leader starts all TTLs afresh.
        if time.monotonic() > due or term(trial.cluster) != first_term:
            raise BenchFailed("the leases were not ready in time. Retry on an idle machine.")
        deleted = []
        while len(deleted) < leases:
            deleted += [event.kv.key for event in next(responses).events if event.type]
            if time.monotonic() < due:
                raise BenchFailed("a lease expired early")
        seconds = time.monotonic() - due
    _expect("deleted keys", sorted(deleted), list(map(_key, range(leases))))
    _expect_no_keys(trial.cluster)
    trial.outcome.vitals.seconds = seconds
    trial.outcome.note = f"due within {1 + max(granted.latencies):.1f} s"


class _Streams:
    """Collects the bytes of many watch streams. Decoding them as they come would be too slow."""

    def __init__(self, count: int, last_value: bytes) -> None:
        self.received: dict[tuple[int, int], bytearray] = defaultdict(bytearray)
        self.created, self.complete = asyncio.Event(), asyncio.Event()
        self._count, self._last_value = count, last_value
        self._complete: set[tuple[int, int]] = set()

    def on_data(self, connection: int, stream: int, payload: memoryview) -> None:
        data = self.received[connection, stream]
        data += payload
        if len(self.received) == self._count:
            self.created.set()
        if self._last_value in data[-len(payload) - len(self._last_value) :]:
            self._complete.add((connection, stream))
            if len(self._complete) == self._count:
                self.complete.set()


def _event_values(data: bytes) -> list[bytes]:
    values, at = [], 0
    while at < len(data):
        end = at + 5 + int.from_bytes(data[at + 1 : at + 5], "big")
        values += [e.kv.value for e in rpc_pb2.WatchResponse.FromString(data[at + 5 : end]).events]
        at = end
    return values


def put_to_streams(trial: Trial, count: int) -> None:
    """Every stream watches the same key. Each put follows the response to the previous one."""
    values = [b"value-%06d" % number for number in range(STREAM_PUTS)]
    streams, leader = _Streams(count, values[-1]), trial.leader()
    create = message(rpc_pb2.WatchRequest(create_request={"key": PREFIX}).SerializeToString())

    async def write() -> None:
        await asyncio.to_thread(lambda: [leader.put(PREFIX, v, timeout=PATIENCE_S) for v in values])
        await streams.complete.wait()

    with asyncio.Runner() as runner, contextlib.ExitStack() as stack:
        endpoints, path = [trial.leader_endpoint()], "/etcdserverpb.Watch/Watch"
        opening = open_connections(endpoints, path, STREAM_CONNECTIONS, lambda *_: None)
        for number, connection in enumerate(runner.run(opening)):
            stack.callback(connection.transport.abort)
            connection.on_data = partial(streams.on_data, number)
            for _ in range(number, count, STREAM_CONNECTIONS):
                connection.request(create, end=False)
            connection.flush()
        runner.run(asyncio.wait_for(streams.created.wait(), PATIENCE_S))
        with trial.observed():
            runner.run(asyncio.wait_for(write(), PATIENCE_S))
    for data in set(map(bytes, streams.received.values())):
        _expect("events of a stream", _event_values(data), values)


def write_beside_ranges(trial: Trial, watches: int) -> None:
    """The written keys lie between the watched ranges, so no bound on all ranges excludes them."""
    keys, puts = trial.scaled(5_000), trial.scaled(1_000)
    _fill_small(trial, keys)
    leader = trial.leader()
    ranges = [(_key(number) + b"/a", _key(number) + b"/m") for number in range(watches)]
    with _watching(leader, ranges) as responses:
        with trial.observed():
            begin = time.perf_counter()
            leader.put_many(list(map(_key, range(puts))), SMALL_VALUE)
            trial.outcome.note = f"{puts:,} puts took {time.perf_counter() - begin:.2f} s"
            _delete_all(trial, leader, keys)
        _expect_no_keys(trial.cluster)
        watched = _key(watches // 2) + b"/b"
        leader.put(watched)
        _expect("first events", [event.kv.key for event in next(responses).events], [watched])


def list_prefix(trial: Trial, mebibytes: int) -> None:
    keys, value = mebibytes * 1024, b"v" * 1024
    fill(trial.cluster, PREFIX, keys, value=value, per_txn=15)
    leader = trial.leader()
    with trial.observed():
        listed = leader.prefix(PREFIX, timeout=PATIENCE_S).kvs
    _expect("listed keys", [kv.key for kv in listed], list(map(_key, range(keys))))
    _expect("listed values", {kv.value for kv in listed}, {value})


def watch_beside_lists(trial: Trial, kilobytes: int) -> None:
    """Readers, watcher and writer share one connection, as in etcd's test of this delay."""
    leader = trial.leader()
    leader.put_many(list(map(_key, range(100))), b"v" * (10 * kilobytes))
    request = rpc_pb2.RangeRequest(key=PREFIX, range_end=END).SerializeToString()
    put, delays = rpc_pb2.PutRequest(key=b"watched"), []

    def read(until: float) -> int:
        lists = 0
        while time.monotonic() < until:
            if len(leader.raw_unary("/etcdserverpb.KV/Range", request)) < 1000 * kilobytes:
                raise BenchFailed("a list is too short")
            lists += 1
        return lists

    with (
        _watching(leader, [(put.key, b"")]) as responses,
        trial.observed(),
        ThreadPoolExecutor(READERS) as threads,
    ):
        until = time.monotonic() + READING_S
        readers = [threads.submit(read, until) for _ in range(READERS)]
        while time.monotonic() < until - PUT_EVERY_S:
            time.sleep(PUT_EVERY_S)
            sent, call = time.monotonic(), leader.rpcs["KV/Put"].future(put, timeout=PATIENCE_S)
            revisions = [event.kv.mod_revision for event in next(responses).events]
            delays.append(time.monotonic() - sent)
            _expect("revisions of the events", revisions, [call.result().header.revision])
        listed_mb = sum(reader.result() for reader in readers) * kilobytes / 1000
    trial.outcome.delay_s = statistics.median(delays)
    trial.outcome.note = (
        f"delay {trial.outcome.delay_s * 1000:.0f} ms, worst {max(delays) * 1000:.0f} ms;"
        f" lists {listed_mb / trial.outcome.vitals.seconds:.0f} MB/s"
    )


@dataclass(frozen=True, slots=True)
class Scenario:
    """`run` gets `size` after scaling, and `title` shows it."""

    title: str
    size: int
    run: Callable[[Trial, int], None]


SCENARIOS = {
    "delete": Scenario("delete {:,} keys", 1_000_000, delete_prefix),
    "revoke": Scenario("revoke a lease with {:,} keys", 300_000, revoke_lease),
    "expire": Scenario("expire {:,} leases at once", 50_000, expire_leases),
    "streams": Scenario(f"{STREAM_PUTS} puts to {{:,}} watch streams", 10_000, put_to_streams),
    "ranges": Scenario("write beside {:,} range watches", 10_000, write_beside_ranges),
    "list": Scenario("list {:,} MiB", 128, list_prefix),
    "watch-delay": Scenario(
        f"watch beside {READERS} readers of {{:,}} kB", 5_000, watch_beside_lists
    ),
}
