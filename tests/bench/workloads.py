"""What the bench measures on a running cluster: one function for each measure.

Each gives a rate, the CPU time that all members together spent on a call, and for calls that
wait for each other the 99th percentile. The CPU time hardly varies from run to run; rates do.

Gets come from h2load, whose own cost is lowest, but which repeats one body. All others come from
`frames`, with as many different requests as one likes. Requests go to all three endpoints evenly,
as those of clients with a list of endpoints do.

Trade-off: client and servers share the machine, so every rate includes the client's cost; it is the
same for both servers.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import re
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import grpc

from kvstore.pb import rpc_pb2
from tests.bench.frames import Load, OnData, message, open_connections, run_load
from tests.harness.client import Client, prefix_end
from tests.harness.cluster import Cluster

KEYS = 10_000
VALUE = b"v" * 256
LARGE_VALUE = b"V" * (1 << 20)
WARM_UP_SECONDS = 1  # h2load takes whole seconds
RANGE_KEYS = 1_000
RANGE_OUTSTANDING = 16
RANGE_FILL = 100_000
RANGE_STEP = 100
"""Ranges that are read for the first time begin so many keys apart."""
WATCHERS = 1000
WATCH_CONNECTIONS = 10
WATCH_WRITES = 2_000
WATCH_OUTSTANDING = 64
WATCH_SINGLE_WRITES = 50
LEASES = 256
RESTART_DEADLINE_SECONDS = 120.0
_PUTS_PER_TXN = 50
FILL_S = 600.0
"""Time allowed for writing many keys, seconds."""
_H2LOAD_CONNECTIONS = 4
_HANDLED = re.compile(rb"^grpc_server_handled_total\{[^}]*\} (\S+)$", re.MULTILINE)

COST, P99 = ": processor time", ": p99"
"""Name suffixes of the secondary figures of a measurement."""


@dataclass(frozen=True, slots=True)
class Figure:
    """One measured value; `better` says which direction is good."""

    name: str
    value: float
    unit: str
    better: str = "higher"


class BenchFailed(Exception):
    """A server answered wrongly, so its figures would mean nothing."""


class Meter:
    """Counts all members' CPU time and calls since this object was created."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._began = self._read()

    def _read(self) -> tuple[float, float]:
        """Processor seconds, and calls that were answered."""
        seconds = calls = 0.0
        for member in self._cluster.members:
            if member.process is None:
                continue
            fields = Path(f"/proc/{member.process.pid}/stat").read_text().rpartition(")")[2].split()
            seconds += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
            with urllib.request.urlopen(f"http://{member.endpoint}/metrics") as response:
                calls += sum(map(float, _HANDLED.findall(response.read())))
        return seconds, calls

    def cost(self, name: str, calls: float = 0.0) -> Figure:
        """The CPU time of a call; `calls` are counted by the members unless given."""
        seconds, handled = (now - then for now, then in zip(self._read(), self._began, strict=True))
        return Figure(name + COST, seconds / (calls or handled) * 1e6, "µs", "lower")


def _key(number: int) -> bytes:
    return b"bench/key/%08d" % number


def put_bodies(seed: int, keys: int = KEYS) -> Iterator[bytes]:
    """Puts to many keys in random order, without end."""
    order = random.Random(seed).sample(range(keys), keys)
    puts = (rpc_pb2.PutRequest(key=_key(i), value=VALUE) for i in order)
    return itertools.cycle([message(put.SerializeToString()) for put in puts])


def txn_bodies(seed: int) -> Iterator[bytes]:
    """What a kube-apiserver sends to change an object: compare, put, else get."""
    bodies = []
    for i in random.Random(seed).sample(range(KEYS), KEYS):
        txn = rpc_pb2.TxnRequest()
        txn.compare.add(
            key=_key(i), target=rpc_pb2.Compare.MOD, result=rpc_pb2.Compare.GREATER, mod_revision=0
        )
        put = txn.success.add().request_put
        put.key, put.value = _key(i), VALUE
        txn.failure.add().request_range.key = _key(i)
        bodies.append(message(txn.SerializeToString()))
    return itertools.cycle(bodies)


def calls(
    cluster: Cluster,
    name: str,
    path: str,
    bodies: Iterator[bytes],
    outstanding: int,
    seconds: float | None,
    *,
    endpoints: Sequence[str] = (),
    new_headers: bool = False,
) -> Iterator[Figure]:
    """Unary calls, for some seconds or until there are no more bodies."""
    meter = Meter(cluster)
    load = asyncio.run(
        run_load(
            endpoints or cluster.endpoints,
            path,
            bodies,
            outstanding,
            seconds=seconds,
            warm_up=WARM_UP_SECONDS if seconds else 0.0,
            new_headers=new_headers,
        )
    )
    if load.failed or not load.answered:
        raise BenchFailed(f"{name}: {load.failed} calls failed, {load.answered} were answered")
    yield Figure(name, load.rate, "/s")
    yield meter.cost(name)
    yield Figure(name + P99, load.percentile(0.99) * 1000, "ms", "lower")


def gets(
    cluster: Cluster,
    name: str,
    outstanding: int,
    seconds: float,
    *,
    serializable: bool = False,
    endpoints: Sequence[str] = (),
) -> Iterator[Figure]:
    """Gets of one key."""
    client = cluster.client(0)
    client.put(_key(0), VALUE)
    client.get(_key(0))
    request = rpc_pb2.RangeRequest(key=_key(0), serializable=serializable)
    yield from _h2load_all(
        cluster, name, "Range", request, len(VALUE), outstanding, seconds, endpoints
    )


def ranges(cluster: Cluster, seconds: float) -> Iterator[Figure]:
    """Linearizable ranges of 1,000 keys: each for the first time, one again and again, its keys."""
    fill(cluster, b"bench/range/", RANGE_FILL)
    requests = [
        rpc_pb2.RangeRequest(
            key=b"bench/range/%08d" % start, range_end=b"bench/range/%08d" % (start + RANGE_KEYS)
        )
        for start in range(0, RANGE_FILL - RANGE_KEYS + 1, RANGE_STEP)
    ]
    name = f"range of {RANGE_KEYS:,} keys"
    first = (message(request.SerializeToString()) for request in requests)
    path = "/etcdserverpb.KV/Range"
    leader = [cluster.endpoints[cluster.leader()]]
    yield from calls(
        cluster, f"{name}, first", path, first, RANGE_OUTSTANDING, None, endpoints=leader
    )
    least = RANGE_KEYS * len(VALUE)
    request = requests[0]
    yield from _h2load_all(
        cluster, f"{name}, repeated", "Range", request, least, RANGE_OUTSTANDING, seconds
    )
    pages = itertools.cycle(
        message(
            rpc_pb2.RangeRequest(
                key=request.key, range_end=b"bench/range0", limit=RANGE_KEYS
            ).SerializeToString()
        )
        for request in requests[: len(requests) // 2]
    )
    name_of_page = f"page of {RANGE_KEYS:,} keys out of {RANGE_FILL:,}"
    yield from calls(
        cluster, name_of_page, path, pages, RANGE_OUTSTANDING, seconds, endpoints=leader
    )
    request.keys_only = True
    yield from _h2load_all(
        cluster, f"{name}, keys only", "Range", request, RANGE_KEYS, RANGE_OUTSTANDING, seconds
    )


def large_values(cluster: Cluster, seconds: float) -> Iterator[Figure]:
    """Puts and gets of 1 MiB."""
    put = rpc_pb2.PutRequest(key=b"bench/large", value=LARGE_VALUE)
    yield from _h2load_all(cluster, "put of 1 MiB", "Put", put, 1, 6, seconds)
    get = rpc_pb2.RangeRequest(key=b"bench/large")
    yield from _h2load_all(cluster, "get of 1 MiB", "Range", get, len(LARGE_VALUE), 6, seconds)


def _h2load_all(
    cluster: Cluster,
    name: str,
    method: str,
    request: rpc_pb2.RangeRequest | rpc_pb2.PutRequest,
    least_bytes: int,
    outstanding: int,
    seconds: float,
    endpoints: Sequence[str] = (),
) -> Iterator[Figure]:
    """Calls of all endpoints together.

    Fewer requests than endpoints: the endpoints are loaded in turn, each for its share of the time,
    and the harmonic mean is what a client that goes round would see.
    """
    endpoints = endpoints or cluster.endpoints
    meter = Meter(cluster)
    with tempfile.NamedTemporaryFile() as body:
        body.write(message(request.SerializeToString()))
        body.flush()
        share = outstanding // len(endpoints)
        if share == 0:
            part = max(seconds / len(endpoints), 1)
            rates = [
                _h2load_rate(_h2load(e, method, body.name, 1, part), least_bytes) for e in endpoints
            ]
            rate = len(rates) / sum(1 / rate for rate in rates)
        else:
            running = [_h2load(e, method, body.name, share, seconds) for e in endpoints]
            rate = sum(_h2load_rate(process, least_bytes) for process in running)
    yield Figure(name, rate, "/s")
    yield meter.cost(name)


def _h2load(
    endpoint: str, method: str, body: str, outstanding: int, seconds: float
) -> subprocess.Popen[str]:
    connections = _H2LOAD_CONNECTIONS if outstanding >= 16 * _H2LOAD_CONNECTIONS else 1
    url = endpoint if "://" in endpoint else f"http://{endpoint}"
    line = [
        "h2load",
        f"--clients={connections}",
        f"--max-concurrent-streams={outstanding // connections}",
        f"--duration={seconds:g}",
        f"--warm-up-time={WARM_UP_SECONDS}",
        "--window-bits=30",
        "--connection-window-bits=30",
        f"--data={body}",
        "--header=content-type: application/grpc",
        "--header=te: trailers",
        f"{url}/etcdserverpb.KV/{method}",
    ]
    return subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def _h2load_rate(process: subprocess.Popen[str], least_bytes: int) -> float:
    out, _ = process.communicate()
    rate = re.search(r"finished in [^,]+, ([\d.]+) req/s", out)
    answered = re.search(r"(\d+) succeeded, (\d+) failed, (\d+) errored", out)
    data = re.search(r"\((\d+)\) data", out)
    if not (rate and answered and data) or int(answered[2]) or int(answered[3]):
        raise BenchFailed(f"h2load failed:\n{out}")
    # An RPC error also has HTTP status 200, so only the size shows that the calls succeeded.
    if not int(answered[1]) or int(data[1]) < int(answered[1]) * least_bytes:
        raise BenchFailed(f"answers are too short to be answers:\n{out}")
    return float(rate[1])


def fill(
    cluster: Cluster,
    prefix: bytes,
    keys: int,
    *,
    value: bytes = VALUE,
    per_txn: int = _PUTS_PER_TXN,
    lease_of: Callable[[int], int] | None = None,
) -> None:
    """Put `keys` keys under `prefix`, `per_txn` in one transaction, which must fit one frame.

    `lease_of` returns the lease for the number of a key.
    """

    def bodies() -> Iterator[bytes]:
        for start in range(0, keys, per_txn):
            txn = rpc_pb2.TxnRequest()
            for i in range(start, min(start + per_txn, keys)):
                put = txn.success.add().request_put
                put.key, put.value = prefix + b"%08d" % i, value
                if lease_of is not None:
                    put.lease = lease_of(i)
            yield message(txn.SerializeToString())

    path = "/etcdserverpb.KV/Txn"

    async def write() -> Load:
        async with asyncio.timeout(FILL_S):  # without a majority, no call ever ends
            return await run_load(cluster.endpoints, path, bodies(), 24)

    try:
        load = asyncio.run(write())
    except TimeoutError:
        raise BenchFailed(f"{keys:,} keys were not written within {FILL_S:g} s") from None
    if load.failed:
        raise BenchFailed(f"{load.failed} transactions failed")


def watch_fan_out(cluster: Cluster) -> Iterator[Figure]:
    """One writer, 1,000 watchers: events delivered a second, and the delay of a single write."""
    meter = Meter(cluster)
    rate, delay = asyncio.run(_watch_fan_out(cluster))
    name = f"watch, events to {WATCHERS:,} watchers"
    events = (WATCH_WRITES + WATCH_SINGLE_WRITES) * WATCHERS
    yield Figure(name, rate, "/s")
    yield meter.cost(name, events)
    yield Figure(f"watch, one write seen by all {WATCHERS:,}", delay * 1000, "ms", "lower")


async def _watch_fan_out(cluster: Cluster) -> tuple[float, float]:
    fences = _Fences(WATCHERS)
    connections = await open_connections(
        cluster.endpoints,
        "/etcdserverpb.Watch/Watch",
        -(-WATCH_CONNECTIONS // len(cluster.endpoints)),
        lambda *_: None,
    )
    prefix = b"bench/watch/"
    create = rpc_pb2.WatchCreateRequest(key=prefix, range_end=prefix_end(prefix))
    framed = message(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
    for i, connection in enumerate(connections):
        connection.on_data = fences.reader(i)
    for watcher in range(WATCHERS):
        connections[watcher % len(connections)].request(framed, end=False)
    for connection in connections:
        connection.flush()
    await fences.all_started.wait()

    writer = cluster.endpoints[:1]
    path = "/etcdserverpb.KV/Put"

    async def write(count: int, outstanding: int) -> None:
        bodies = (
            message(rpc_pb2.PutRequest(key=prefix + b"%d" % i, value=VALUE).SerializeToString())
            for i in range(count)
        )
        await run_load(writer, path, bodies, outstanding, per_endpoint=1)

    async def fence(number: int) -> None:
        mark = fences.expect(number)
        request = rpc_pb2.PutRequest(key=prefix + mark)
        await run_load(writer, path, iter([message(request.SerializeToString())]), 1)
        await fences.all_seen.wait()

    begin = time.perf_counter()
    await write(WATCH_WRITES, WATCH_OUTSTANDING)
    await fence(0)
    rate = WATCH_WRITES * WATCHERS / (time.perf_counter() - begin)
    delays = []
    for number in range(1, WATCH_SINGLE_WRITES + 1):
        begin = time.perf_counter()
        await fence(number)
        delays.append(time.perf_counter() - begin)
    for connection in connections:
        if connection.transport is not None:
            connection.transport.abort()
    return rate, sorted(delays)[len(delays) // 2]


class _Fences:
    """Which watchers have received the write that was made last (events come in order)."""

    def __init__(self, watchers: int) -> None:
        self._watchers = watchers
        self._mark = b"fence-none"
        self._started: set[tuple[int, int]] = set()
        self._seen: set[tuple[int, int]] = set()
        self._tails: dict[tuple[int, int], bytes] = {}
        self.all_started = asyncio.Event()
        self.all_seen = asyncio.Event()

    def expect(self, number: int) -> bytes:
        """Return the next fence's value; `all_seen` is set when every watcher has received it."""
        self._mark = b"fence-%06d" % number
        self._seen.clear()
        self.all_seen.clear()
        return self._mark

    def reader(self, connection: int) -> OnData:
        """The data callback of one connection."""

        def on_data(stream: int, payload: memoryview) -> None:
            watcher = (connection, stream)
            data = self._tails.get(watcher, b"") + payload
            self._tails[watcher] = data[-len(self._mark) :]
            if not self.all_started.is_set():
                self._started.add(watcher)
                if len(self._started) == self._watchers:
                    self.all_started.set()
            elif self._mark in data:
                self._seen.add(watcher)
                if len(self._seen) == self._watchers:
                    self.all_seen.set()

        return on_data


def keep_alives(cluster: Cluster, seconds: float) -> Iterator[Figure]:
    """Renewals of many leases on one stream, each as soon as the last one is answered."""
    grant = rpc_pb2.LeaseGrantRequest(TTL=600)
    ids = [cluster.client(0).rpcs["Lease/LeaseGrant"](grant, timeout=5).ID for _ in range(LEASES)]
    meter = Meter(cluster)
    renewed = asyncio.run(_keep_alives(cluster.endpoints[cluster.leader()], ids, seconds))
    yield Figure("keep-alives on one stream", renewed / seconds, "/s")
    yield meter.cost("keep-alives on one stream", renewed)


async def _keep_alives(endpoint: str, ids: Sequence[int], seconds: float) -> int:
    path = "/etcdserverpb.Lease/LeaseKeepAlive"
    connection = (await open_connections([endpoint], path, 1, lambda *_: None))[0]
    requests = [rpc_pb2.LeaseKeepAliveRequest(ID=i).SerializeToString() for i in ids]
    framed = [message(request) for request in requests]
    # Double the requests, so that any run of them is one slice. The client must not be the limit.
    twice = b"".join(framed * 2)
    starts = [0, *itertools.accumulate(map(len, framed * 2))]
    renewed, rest = 0, b""

    def on_data(stream: int, payload: memoryview) -> None:
        """Ask again for as many as were answered."""
        nonlocal renewed, rest
        data = rest + payload
        answered = at = 0
        while at + 5 <= len(data) and (end := at + 5 + data[at + 4]) <= len(data):
            at = end
            answered += 1
        rest = data[at:]
        if answered:
            first = renewed % len(framed)
            renewed += answered
            connection.more(stream, twice[starts[first] : starts[first + answered]])

    connection.on_data = on_data
    connection.request(framed[0], end=False)
    connection.more(1, b"".join(framed[1:]))
    connection.flush()
    await asyncio.sleep(seconds)
    assert connection.transport is not None
    connection.transport.abort()
    return renewed


def restart(cluster: Cluster, keys: int) -> Iterator[Figure]:
    """Memory with many keys, and seconds from start to the first linearizable read."""
    fill(cluster, b"bench/restart/", keys)
    follower = cluster.followers()[0]
    for i in range(len(cluster.members)):
        cluster.client(i).get(b"x")  # a linearizable read: every member has applied all
    most = max(cluster.rss_kib(i) for i in range(len(cluster.members)))
    yield Figure(f"memory of a member, {keys:,} keys", most / 1024, "MiB", "lower")
    cluster.stop(follower)
    begin = time.perf_counter()
    cluster.launch(follower)
    count = _first_response(cluster, follower, begin + RESTART_DEADLINE_SECONDS)
    seconds = time.perf_counter() - begin
    if count != keys:
        raise BenchFailed(f"{count} of {keys} keys after the restart")
    yield Figure(f"restart with {keys:,} keys", seconds, "s", "lower")


def _first_response(cluster: Cluster, member: int, deadline: float) -> int:
    prefix = b"bench/restart/"
    while time.perf_counter() < deadline:
        client = Client(cluster.endpoints[member])  # fresh: no reconnection back-off
        try:
            response = client.get(
                prefix, range_end=prefix_end(prefix), count_only=True, timeout=5.0
            )
            return int(response.count)
        except grpc.RpcError:
            time.sleep(0.01)
        finally:
            client.close()
    raise BenchFailed(f"no answer after the restart:\n{cluster.members[member].log_tail()}")
