"""Speed as real clients see it, beside etcd: ``make bench``.

Most loads come from etcd's own `benchmark` program (``tools/benchmark`` in etcd's source), which
the environment variable ETCD_BENCHMARK names. Each load runs on fresh members, for one server and
then for the other. A ratio is the median of the rounds' ratios.

Trade-off: each load does a fixed amount of work, so both servers end with the same data, but the
faster one is measured for a shorter time.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

import grpc

from kvstore.pb import rpc_pb2
from kvstore.server.client_port.messages import Splitter
from tests.bench import json_loads, profiles
from tests.bench.frames import Connection, message, open_connections, run_load
from tests.bench.loads import PREFIX, Load, Work
from tests.bench.options import add_members, add_selection, positive
from tests.bench.servers import BUILD, alternating, etcd_version, fresh_cluster, machine, programs
from tests.bench.workloads import KEYS, VALUE, BenchFailed, Meter, fill, put_bodies
from tests.harness.client import AsyncClient, prefix_end, put_op
from tests.harness.cluster import Cluster

ROUNDS = 5
QUICK = ("put-1", "put-256", "get-1", "put-frames", "get-frames", "watch-grpcio", "txn-failing")
PATIENCE_S = 300.0
"""Time allowed for one load on one server, seconds."""
WATCHERS = 200
WATCH_CHANNELS = 10
WATCH_OUTSTANDING = 16
FRAMES_OUTSTANDING = 64
PAST_EVENTS = 8
LATENCY_WATCHERS = 4
RESUMED_KEYS = 5_000
RESUMING_STREAMS = 4
STEADY_PUTS_PER_S = 200


@dataclass(frozen=True, slots=True)
class Sample:
    """One load on one server: operations a second, and all members' CPU time for each."""

    rate: float
    cpu_us: float


def parse_report(report: str, operations: int | None) -> Work:
    """Read what etcd's program printed. Raises BenchFailed unless all `operations` succeeded.

    Args:
        operations: None if the program decides how many there are; then there must be some.
    """
    # The program exits with 0 even if every call failed.
    if "Error distribution:" in report:
        raise BenchFailed(f"calls failed:{report.partition('Error distribution:')[2]}")
    # `watch` reports on creating its watches first; `txn-mixed` reports reads and writes apart.
    measured = report.rpartition("Watch events received summary:")[2]
    seconds = [float(text) for text in re.findall(r"Total:\s+(\S+) secs", measured)]
    succeeded = sum(map(int, re.findall(r"^\s+\S+ \[(\d+)\]\t\|", measured, re.MULTILINE)))
    if not succeeded or operations not in (None, succeeded):
        wanted = "some" if operations is None else f"{operations:,}"
        raise BenchFailed(f"{succeeded:,} operations were reported, not {wanted}:\n{report}")
    return Work(succeeded, max(seconds))


def _run_program(cluster: Cluster, arguments: str, operations: int | None) -> Work:
    endpoints = f"--endpoints={','.join(cluster.endpoints)}"
    command = [os.environ["ETCD_BENCHMARK"], endpoints, "--precise", *arguments.split()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    if done.returncode:
        raise BenchFailed(f"{command[0]} exited with {done.returncode}:\n{done.stderr[-2000:]}")
    return parse_report(done.stdout, operations)


def _go_calls(arguments: str, cluster: Cluster, requests: int) -> Work:
    return _run_program(cluster, f"{arguments} --total={requests}", requests)


def _go_watchers(streams: int, each: int, cluster: Cluster, puts: int) -> Work:
    arguments = (
        f"--conns={streams} --clients={streams} watch --streams={streams}"
        f" --watch-per-stream={each} --put-total={puts} --put-rate=100000"
    )
    return _run_program(cluster, arguments, puts * streams * each)


def _gets_beside_late_watchers(cluster: Cluster, watchers: int) -> Work:
    """Run `watch-get`, which reports one client's gets while watchers start in the past."""
    arguments = f"--conns=2 --clients=4 watch-get --streams=4 --events={PAST_EVENTS}"
    return _run_program(cluster, f"{arguments} --watchers={watchers}", None)


def _late_watchers(cluster: Cluster, watchers: int) -> Work:
    """Time `watch-get` as a whole: it ends when every watcher has all events."""
    return Work(watchers, _gets_beside_late_watchers(cluster, watchers).seconds)


def _beside_puts(run: Callable[[Cluster, int], Work], cluster: Cluster, requests: int) -> Work:
    """Run a load while one client puts keys under `PREFIX` at a steady rate."""
    client, stopped = cluster.client(0), threading.Event()

    def write() -> None:
        begin = time.perf_counter()
        for number in itertools.count(1):
            client.put(PREFIX + b"%08d" % (number % RESUMED_KEYS), VALUE)
            if stopped.wait(begin + number / STEADY_PUTS_PER_S - time.perf_counter()):
                return

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            return run(cluster, requests)
        finally:
            stopped.set()
            writing.result()


def _write_histories(cluster: Cluster) -> None:
    for _ in range(PAST_EVENTS):
        fill(cluster, PREFIX, RESUMED_KEYS)


def _resumed_watchers(cluster: Cluster, watchers: int) -> Work:
    return asyncio.run(asyncio.wait_for(_resume(cluster.endpoints, watchers), PATIENCE_S))


async def _resume(endpoints: Sequence[str], watchers: int) -> Work:
    """Watch different keys from their first revision, and wait for all their past events.

    Like Go's client, a stream creates its next watch once the last is confirmed.
    """
    keys = (PREFIX + b"%08d" % (number % RESUMED_KEYS) for number in range(watchers))
    creates = (rpc_pb2.WatchCreateRequest(key=key, start_revision=1) for key in keys)
    unsent = [message(rpc_pb2.WatchRequest(create_request=c).SerializeToString()) for c in creates]
    ended, missing = asyncio.Event(), watchers * PAST_EVENTS

    def receive(connection: Connection, splitter: Splitter, stream: int, data: memoryview) -> None:
        nonlocal missing
        splitter.feed(bytes(data))
        for response in map(rpc_pb2.WatchResponse.FromString, iter(splitter.next, None)):
            missing -= sum(event.kv.version <= PAST_EVENTS for event in response.events)
            if response.canceled or missing <= 0:
                ended.set()
            elif response.created and unsent:
                connection.more(stream, unsent.pop())

    path = "/etcdserverpb.Watch/Watch"
    connections = await open_connections(endpoints, path, RESUMING_STREAMS, lambda *_: ended.set())
    begin = time.perf_counter()
    for connection in connections[:watchers]:
        connection.on_data = partial(receive, connection, Splitter(sys.maxsize, b""))
        connection.request(unsent.pop(), end=False)
        connection.flush()
    await ended.wait()
    for connection in connections:
        connection.transport.abort()
    if missing:
        raise BenchFailed(f"{missing:,} of {watchers * PAST_EVENTS:,} past events are missing")
    return Work(watchers, time.perf_counter() - begin)


def _watch_latency(cluster: Cluster, puts: int) -> Work:
    """Run `watch-latency` without pauses: each put follows the events of the last."""
    arguments = f"--conns={LATENCY_WATCHERS} --clients={LATENCY_WATCHERS} watch-latency"
    arguments += f" --put-rate=100000 --total={puts}"
    return _run_program(cluster, arguments, puts * LATENCY_WATCHERS)


def _grpcio_watchers(streams: int, cluster: Cluster, puts: int) -> Work:
    return asyncio.run(_watch_puts(cluster.endpoints, streams, puts))


async def _watch_puts(endpoints: Sequence[str], streams: int, puts: int) -> Work:
    """Put keys under a watched prefix, and wait until every watcher has received every put."""
    clients = [AsyncClient(endpoints[i % len(endpoints)]) for i in range(WATCH_CHANNELS)]
    writers = [AsyncClient(endpoint) for endpoint in endpoints]
    numbers = iter(range(puts))
    watchers = WATCHERS // streams
    create = rpc_pb2.WatchCreateRequest(key=PREFIX, range_end=prefix_end(PREFIX))

    async def watch(client: AsyncClient) -> grpc.aio.StreamStreamCall:
        stream = client.rpcs["Watch/Watch"]()
        for _ in range(watchers):
            await stream.write(rpc_pb2.WatchRequest(create_request=create))
            await stream.read()
        return stream

    async def write(client: AsyncClient) -> None:
        for number in numbers:
            await client.put(PREFIX + b"%08d" % number, VALUE, timeout=PATIENCE_S)

    async def receive(stream: grpc.aio.StreamStreamCall) -> None:
        received = 0
        while received < puts * watchers:
            response = await stream.read()
            if response is grpc.aio.EOF or response.canceled:
                break
            received += len(response.events)
        if received != puts * watchers:
            raise BenchFailed(f"a stream received {received:,} of {puts * watchers:,} events")

    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(PATIENCE_S):
        for client in (*clients, *writers):
            stack.push_async_callback(client.close)
            await client.get(PREFIX)
        opened = await asyncio.gather(*(watch(clients[i % len(clients)]) for i in range(streams)))
        begin = time.perf_counter()
        writing = (write(writers[i % len(writers)]) for i in range(WATCH_OUTSTANDING))
        await asyncio.gather(*writing, *map(receive, opened))
        return Work(puts * WATCHERS, time.perf_counter() - begin)


def _stale_update(number: int) -> rpc_pb2.TxnRequest:
    """Return kube-apiserver's update of an object that has changed since it was read."""
    key = PREFIX + b"%08d" % number
    return rpc_pb2.TxnRequest(
        compare=[rpc_pb2.Compare(key=key, target="MOD", result="EQUAL", mod_revision=1)],
        success=[put_op(key, VALUE)],
        failure=[rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))],
    )


def _unary_calls(method: str, bodies: Iterable[bytes], cluster: Cluster, requests: int) -> Work:
    """Send framed requests with the client of `frames`, which needs no other program."""
    sent = itertools.islice(bodies, requests)
    running = run_load(cluster.endpoints, f"/etcdserverpb.KV/{method}", sent, FRAMES_OUTSTANDING)
    load = asyncio.run(asyncio.wait_for(running, PATIENCE_S))
    if load.answered != requests:
        raise BenchFailed(f"{load.answered:,} of {requests:,} calls of {method} were answered")
    return Work(requests, load.seconds)


def _puts(cluster: Cluster, requests: int) -> Work:
    return _unary_calls("Put", put_bodies(seed=0), cluster, requests)


def _gets(cluster: Cluster, requests: int) -> Work:
    body = message(rpc_pb2.RangeRequest(key=b"foo").SerializeToString())
    return _unary_calls("Range", itertools.repeat(body), cluster, requests)


def _failing_compares(cluster: Cluster, requests: int) -> Work:
    bodies = [message(_stale_update(number).SerializeToString()) for number in range(KEYS)]
    revision = cluster.client(0).get(PREFIX).header.revision
    work = _unary_calls("Txn", itertools.cycle(bodies), cluster, requests)
    last = cluster.client(0).call("KV/Txn", _stale_update(0))
    if last.header.revision != revision or last.responses[0].response_range.count != 1:
        raise BenchFailed(f"a transaction did not take its failure branch:\n{last}")
    return work


def _put_foo(cluster: Cluster) -> None:
    cluster.client(0).put(b"foo", VALUE)


def _go(title: str, requests: int, arguments: str, **more: Any) -> Load:
    return Load(title, requests, partial(_go_calls, arguments), **more)


_PUT = "put --val-size=256 --key-space-size=100000"
_MIXED = "--conns=8 --clients=64 txn-mixed --val-size=256 --limit=100 --key-space-size=10000"
_MIXED_KEYS = "--conns=8 --clients=16 txn-put --val-size=256 --txn-ops=100 --key-space-size=10000"
LOADS: dict[str, Load] = {
    "put-1": _go("one client puts", 1_500, f"--target-leader {_PUT}"),
    "put-256": _go("256 clients put", 20_000, f"--conns=16 --clients=256 {_PUT}"),
    "put-1000": _go("1,000 clients put", 20_000, f"--conns=100 --clients=1000 {_PUT}"),
    "put-conns": _go(
        "200 clients put, each on its own connection", 14_000, f"--conns=200 --clients=200 {_PUT}"
    ),
    "put-20k": _go(
        "32 clients put values of 20 kB",
        4_000,
        "--conns=4 --clients=32 put --key-size=140 --val-size=20000 --key-space-size=1000",
    ),
    "get-1": _go("one client gets a key", 4_000, "--target-leader range foo", prepare=_put_foo),
    "get-1000": _go(
        "1,000 clients get a key", 30_000, "--conns=100 --clients=1000 range foo", prepare=_put_foo
    ),
    "txn-put": _go(
        "64 clients put 16 keys per transaction",
        4_000,
        "--conns=8 --clients=64 txn-put --val-size=256 --txn-ops=16 --key-space-size=100000",
    ),
    "txn-mixed": _go(
        "64 clients mix puts with lists of 100 keys",
        2_400,
        _MIXED,
        prepare=partial(_go_calls, _MIXED_KEYS, requests=100),
    ),
    "stm": _go(
        "64 clients read and update four keys, retrying on conflicts",
        4_000,
        "--conns=8 --clients=64 stm --keys=10000 --keys-per-txn=4 --isolation=s",
    ),
    "lock": _go(
        "16 clients update keys under a lock",
        400,
        "--conns=8 --clients=16 stm --keys=100 --stm-locker=lock-client",
    ),
    "keep-alive": _go(
        "64 clients renew leases, with a new stream per renewal",
        16_000,
        "--conns=8 --clients=64 lease-keepalive",
    ),
    "keep-alive-few": _go(
        "four clients renew leases, with a new stream per renewal",
        6_000,
        "--conns=4 --clients=4 lease-keepalive",
    ),
    "watch": Load("500 watchers in Go receive every put", 800, partial(_go_watchers, 10, 50)),
    "watch-few": Load("12 watchers in Go receive every put", 4_000, partial(_go_watchers, 3, 4)),
    "watch-get": Load("5,000 watchers replay one key's history", 5_000, _late_watchers),
    "watch-get-gets": Load(
        "one client gets a key while 5,000 watchers replay history",
        5_000,
        _gets_beside_late_watchers,
    ),
    "watch-get-puts": Load(
        "5,000 watchers replay one key's history, during puts",
        5_000,
        partial(_beside_puts, _late_watchers),
    ),
    "watch-resume": Load(
        "5,000 watchers each replay a different key's history, during puts",
        RESUMED_KEYS,
        partial(_beside_puts, _resumed_watchers),
        prepare=_write_histories,
        needs_program=False,
        speaks_tls=True,
    ),
    "watch-latency": Load(
        "one client puts, and waits until four watchers have the event", 1_000, _watch_latency
    ),
    # etcd merges events only when a stream falls behind, so the number of streams matters.
    "watch-grpcio": Load(
        f"{WATCHERS} watchers in Python receive every put, on {WATCH_CHANNELS} streams",
        1_500,
        partial(_grpcio_watchers, WATCH_CHANNELS),
        needs_program=False,
    ),
    "watch-streams": Load(
        f"{WATCHERS} watchers in Python receive every put, on {WATCHERS} streams",
        350,
        partial(_grpcio_watchers, WATCHERS),
        needs_program=False,
    ),
    "txn-failing": Load(
        "updates like kube-apiserver's fail, because the key has changed",
        20_000,
        _failing_compares,
        prepare=partial(fill, prefix=PREFIX, keys=KEYS),
        needs_program=False,
        speaks_tls=True,
    ),
    "put-frames": Load(
        f"a client in Python keeps {FRAMES_OUTSTANDING} puts in flight",
        20_000,
        _puts,
        needs_program=False,
        speaks_tls=True,
    ),
    "get-frames": Load(
        f"a client in Python keeps {FRAMES_OUTSTANDING} gets in flight",
        30_000,
        _gets,
        prepare=_put_foo,
        needs_program=False,
        speaks_tls=True,
    ),
    **json_loads.LOADS,
}


def measure(
    load: Load, program: Sequence[str], options: argparse.Namespace, profile: Path | None
) -> Sample:
    """Run a load on fresh members. With `profile`, record the leader's stacks in that file."""
    with fresh_cluster(program, options.members, tls=options.tls) as cluster:
        if load.prepare is not None:
            load.prepare(cluster)
        with profiles.recording(cluster, profile) if profile else contextlib.nullcontext():
            meter = Meter(cluster)
            work = load.run(cluster, max(1, round(load.requests * options.scale)))
            cost = meter.cost(load.title, work.operations)
    return Sample(work.operations / work.seconds, cost.value)


def table(samples: dict[str, dict[str, list[Sample]]]) -> str:
    """Return a Markdown table of the samples, which are given by load and then by server."""
    servers = list(next(iter(samples.values())))
    head = ["Load"]
    for quantity in ("rate", "CPU"):
        head += [f"{quantity}, {server}" for server in servers] + ["ratio"] * (len(servers) - 1)
    lines = [f"| {' | '.join(head)} |", "|:--" + "|--:" * (len(head) - 1) + "|"]
    for name, sides in samples.items():
        rates = _cells([[s.rate for s in side] for side in sides.values()], "{:,.0f}/s")
        costs = _cells([[s.cpu_us for s in side] for side in sides.values()], "{:,.1f} µs")
        lines.append(f"| {' | '.join([LOADS[name].title, *rates, *costs])} |")
    return "\n".join(lines)


def _cells(sides: list[list[float]], form: str) -> Iterator[str]:
    """Yield the median of each side, and for two sides their ratio with its range."""
    yield from (form.format(statistics.median(side)) for side in sides)
    if len(sides) == 2:
        ratios = [ours / etcd if etcd else float("inf") for ours, etcd in zip(*sides, strict=True)]
        spread = f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else ""
        yield f"{statistics.median(ratios):.2f}{spread}"


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(prog="bench", description=__doc__.splitlines()[0])
    add_selection(parser, list(LOADS))
    parser.set_defaults(only=[])
    add_members(parser)
    parser.add_argument("--quick", action="store_true", help="one round of the main loads")
    parser.add_argument(
        "--json-api",
        action="store_const",
        const=list(json_loads.LOADS),
        dest="only",
        help="run only the loads of the JSON API",
    )
    parser.add_argument(
        "--tls", action="store_true", help="run the loads that can use TLS, with it"
    )
    parser.add_argument("--unsafe-no-fsync", action="store_true", help="give both that flag")
    parser.add_argument(
        "--rounds",
        type=positive(int),
        default=os.environ.get("ROUNDS") or ROUNDS,
        help="default %(default)s",
    )
    parser.add_argument(
        "--json", type=Path, default=BUILD / "bench-clients.json", help="default %(default)s"
    )
    options = parser.parse_args(arguments)
    possible = [name for name, load in LOADS.items() if load.speaks_tls or not options.tls]
    if impossible := [name for name in options.only if name not in possible]:
        parser.error(f"{impossible[0]} cannot use --tls; these can: {', '.join(possible)}")
    if not options.only:
        options.only = [name for name in possible if name in QUICK or not options.quick]
    options.rounds = 1 if options.quick else options.rounds
    return options


def runnable(names: Sequence[str]) -> list[str]:
    """Return the loads that can run here, and say so if etcd's program is missing."""
    named = os.environ.get("ETCD_BENCHMARK", "")
    without = [name for name in names if not LOADS[name].needs_program]
    if shutil.which(named) or len(without) == len(names):
        return list(names)
    problem = f"names {named}, which is not a program" if named else "is not set"
    print(
        f"ETCD_BENCHMARK {problem}, so {len(names) - len(without)} of {len(names)} loads are"
        " skipped. Set it to a build of etcd's tools/benchmark."
    )
    return without


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the loads and print the table. Return 1 if a server fails, 2 if nothing can run."""
    options = parse(arguments)
    servers, members = programs(options.server), options.members
    flags = ["--unsafe-no-fsync"] if options.unsafe_no_fsync else []
    samples = {name: {server: [] for server in servers} for name in runnable(options.only)}
    if not samples:
        return 2
    for round_, name in itertools.product(range(options.rounds), samples):
        for server in alternating(list(servers), round_):
            profile = profiles.path(name) if options.profile and server == "kvstore" else None
            program = (*servers[server], *flags)
            try:
                sample = measure(LOADS[name], program, options, profile)
            except (BenchFailed, TimeoutError, subprocess.TimeoutExpired, grpc.RpcError) as error:
                print(f"{name} failed on {server}: {str(error) or 'timed out'}", file=sys.stderr)
                return 1
            samples[name][server].append(sample)
            figures = f"{sample.rate:9,.0f}/s {sample.cpu_us:9,.1f} µs"
            print(f"round {round_ + 1}: {name:14}{server:8}{figures}", file=sys.stderr, flush=True)
    about = machine()
    if "etcd" in servers:
        about["etcd"] = etcd_version(servers["etcd"])
    print(f"\n{about}\n\n{table(samples)}")
    options.json.parent.mkdir(parents=True, exist_ok=True)
    result = {
        "machine": about,
        "members": members,
        "flags": flags,
        "tls": options.tls,
        "scale": options.scale,
        "samples": samples,
    }
    options.json.write_text(json.dumps(result, indent=2, default=asdict) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
