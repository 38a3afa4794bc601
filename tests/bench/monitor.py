"""Measures the cost of ``kvstore monitor`` to a member: ``make bench-monitor``.

By default, a round saturates one member once for each of `MODES`, in shuffled order, and divides
the figures by those of the mode "none". Each turn has a new monitor, and measures its second load,
by which time a slow monitor's buffer is full. A member only counts the calls that a monitor loses,
so the mode "filtered" shows the full cost: that monitor keeps up best.

The member has one core, and the load and the monitor share another, so that the member limits the
rate. For the same reason, the monitor has a lower priority than the load, and fsync is off.

With ``--against CHECKOUT``, callgrind counts the instructions of a member that nobody monitors,
in this tree and in the other. The counter is read before and after a load, so the start cancels.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import os
import random
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from kvstore.cluster.processes.launch import PROGRAM
from kvstore.pb import rpc_pb2
from tests.bench import etcd_loads, json_loads
from tests.bench.frames import message, run_load
from tests.bench.loads import PREFIX, Load, Work
from tests.bench.memory import private_bytes
from tests.bench.options import positive
from tests.bench.servers import fresh_cluster, machine
from tests.bench.workloads import KEYS, VALUE, BenchFailed, fill
from tests.harness.client import prefix_end
from tests.harness.cluster import Cluster

MODES = {
    "none": None,
    "control": None,
    "lines": (),
    "summary": ("--summary",),
    "filtered": ("--method=Defragment",),
    "stopped": (),
}
FLAGS = (
    "--unsafe-no-fsync",
    "--quota-backend-bytes=8000000000",
    "--warning-unary-request-duration=1h",  # under callgrind, most calls would be logged
    "--warning-apply-duration=1h",
)
CALLGRIND = ("valgrind", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file=/dev/null")
UNHURRIED = (
    sys.executable,
    "-Pc",
    "from kvstore.server.scheduling import scheduler as s;"
    "s.BUDGET_S = s.MIN_JOBS_S = s.FLOODED_S = s.TIME_SLICE_S = 10;"
    "from kvstore.server.main import collector; collector.INTERVAL_S *= 1000;"
    "from kvstore.__main__ import main; main()",
    "server",
    "--heartbeat-interval=2000",
    "--election-timeout=20000",
)
"""A member with slower timers. Under callgrind, their work would vary more than that of a call."""
CALLGRIND_SHARE = 1 / 8
"""The share of a load's requests that is sent to a member under callgrind."""
MONITOR = ("nice", "-n", "5", sys.executable, "-m", "kvstore", "monitor")
OUTSTANDING = 256
LARGE_CLIENTS = 4
LARGE_TIMEOUT_S = 600

_GET = rpc_pb2.RangeRequest(key=PREFIX + b"%08d" % 0)
_PUT = rpc_pb2.PutRequest(key=b"small", value=VALUE)
_RENEW = rpc_pb2.LeaseKeepAliveRequest(ID=json_loads.LEASE)
_LARGE_PUT = rpc_pb2.PutRequest(key=b"large", value=b"v" * 1_000_000)
_LARGE_GET = rpc_pb2.RangeRequest(key=b"large")
_RANGE = rpc_pb2.RangeRequest(key=PREFIX, range_end=prefix_end(PREFIX))


def _prepare(cluster: Cluster) -> None:
    fill(cluster, PREFIX, KEYS)
    client = cluster.client(0)
    client.call("KV/Put", _LARGE_PUT)
    client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=_RENEW.ID, TTL=86_400))


def _frames(method: str, request: Any, cluster: Cluster, count: int, per_call: int = 1) -> Work:
    bodies = itertools.repeat(message(request.SerializeToString()) * per_call, count // per_call)
    connections = 1 if "valgrind" in cluster.program else 4  # one makes the batches repeatable
    path = f"/etcdserverpb.{method}"
    load = asyncio.run(
        run_load(cluster.endpoints, path, bodies, OUTSTANDING, per_endpoint=connections)
    )
    if load.failed:
        raise BenchFailed(f"{load.failed:,} calls of {method} have failed")
    return Work(load.answered * per_call, load.seconds)


def _large(method: str, request: Any, cluster: Cluster, count: int) -> Work:
    """Make calls through grpcio, because `frames` is for messages that fit one frame."""
    path, body = f"/etcdserverpb.{method}", request.SerializeToString()
    call = partial(cluster.client(0).raw_unary, path, body, LARGE_TIMEOUT_S)
    with ThreadPoolExecutor(LARGE_CLIENTS) as pool:
        begin = time.perf_counter()
        list(pool.map(lambda _: len(call()), range(count)))
        return Work(count, time.perf_counter() - begin)


_txn = etcd_loads._stale_update(0)
_txn.compare[0].result = rpc_pb2.Compare.GREATER  # so that it succeeds each time
_renew = partial(_frames, "Lease/LeaseKeepAlive", _RENEW)
LOADS = {
    "get": Load("small gets", 30_000, partial(_frames, "KV/Range", _GET)),
    "put": Load("small puts", 12_000, partial(_frames, "KV/Put", _PUT)),
    "txn": Load("updates like Kubernetes's", 12_000, partial(_frames, "KV/Txn", _txn)),
    "renew": Load("renewals, one per stream", 8_000, _renew),
    "renew-100": Load("renewals, 100 per stream", 50_000, partial(_renew, per_call=100)),
    "json-get": Load("JSON gets", 2_500, json_loads.LOADS["json-get"].run),
    "watch": Load("events for 50 watchers", 500, json_loads.LOADS["json-watch"].run),
    "large-put": Load("puts of 1 MB", 24, partial(_large, "KV/Put", _LARGE_PUT)),
    "large-get": Load("gets of 1 MB", 100, partial(_large, "KV/Range", _LARGE_GET)),
    "range": Load(f"ranges of {KEYS:,} keys", 8, partial(_large, "KV/Range", _RANGE)),
}


def _pid(cluster: Cluster) -> int:
    process = cluster.members[0].process
    assert process is not None
    return process.pid


def _cpu_seconds(cluster: Cluster) -> float:
    """Return the members' CPU time. `workloads.Meter` is too coarse for a short turn."""
    processes = (Path(f"/proc/{each.process.pid}") for each in cluster.members if each.process)
    threads = (path for each in processes for path in each.glob("task/*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e9


class Turn(NamedTuple):
    rate: float
    cpu_s: float
    lost_share: float
    grown_bytes: int


def _take_turn(cluster: Cluster, mode: str, load: Load, count: int) -> Turn:
    with contextlib.ExitStack() as stack:
        monitor = None
        if (options := MODES[mode]) is not None:
            output = stack.enter_context(tempfile.TemporaryFile("w+"))
            command = [*MONITOR, f"--endpoints={cluster.endpoints[0]}", *options]
            monitor = subprocess.Popen(command, stdout=output, stderr=subprocess.PIPE, text=True)
            stack.enter_context(monitor)
            stack.callback(monitor.kill)
            assert monitor.stderr is not None
            if not (line := monitor.stderr.readline()).startswith("Monitoring"):
                raise BenchFailed(line)
            if mode == "stopped":
                monitor.send_signal(signal.SIGSTOP)
        memory = private_bytes(_pid(cluster))
        first = load.run(cluster, count)
        before = _cpu_seconds(cluster)
        work = load.run(cluster, count)
        cpu_s = (_cpu_seconds(cluster) - before) / work.operations
        grown = private_bytes(_pid(cluster)) - memory
        lost = 0
        if monitor is not None:
            monitor.terminate()
            monitor.send_signal(signal.SIGCONT)
            errors = monitor.communicate()[1]
            output.seek(0)
            totals = re.search(r"^[\d,]+ calls? in .*", output.read(), re.MULTILINE)
            if totals is None:
                raise BenchFailed(f"{errors}the monitor has ended with {monitor.returncode}")
            if found := re.search(r"lost ([\d,]+)", totals[0]):
                lost = int(found[1].replace(",", ""))
        lost_share = lost / (first.operations + work.operations)
        return Turn(work.operations / work.seconds, cpu_s, lost_share, grown)


def _ratio(ours: Sequence[float], theirs: Sequence[float], digits: int = 2) -> str:
    """Return the median of the paired ratios, and their quartiles."""
    ratios = [a / b for a, b in zip(ours, theirs, strict=True)]
    quartiles = statistics.quantiles(ratios, method="inclusive")
    return "{1} ({0}-{2})".format(*(f"{each:.{digits}f}" for each in quartiles))


def rates(options: argparse.Namespace) -> Iterator[Sequence[str]]:
    """Yield the rows of the table that compares each mode with no monitor."""
    yield "LOAD", "MODE", "PER S", "CPU µs", "RATE RATIO", "CPU RATIO", "LOST PER CALL", "GROWN MiB"
    cores = sorted(os.sched_getaffinity(0))
    program: Sequence[str] = PROGRAM
    if options.members == 1:
        program = ("taskset", "-c", str(cores[0]), *PROGRAM)
        os.sched_setaffinity(0, cores[-1:])
    for load in map(LOADS.__getitem__, options.only):
        count = round(load.requests * options.scale)
        turns: dict[str, list[Turn]] = {mode: [] for mode in ("none", *options.modes)}
        with fresh_cluster(program, options.members, FLAGS) as cluster:
            _prepare(cluster)
            for _ in range(options.rounds):
                for mode in random.sample(list(turns), len(turns)):
                    turns[mode].append(_take_turn(cluster, mode, load, count))
        base_rates, base_costs, _, _ = zip(*turns["none"], strict=True)
        for mode, own in turns.items():
            rates, costs, lost, grown = zip(*own, strict=True)
            yield (
                load.title,
                mode,
                f"{statistics.median(rates):,.0f}",
                f"{statistics.median(costs) * 1e6:,.1f}",
                _ratio(rates, base_rates),
                _ratio(costs, base_costs),
                f"{statistics.median(lost):.2f}",
                f"{max(grown) / 2**20:.1f}",
            )


def _callgrind(cluster: Cluster, *words: str) -> str:
    command = ["vgdb", f"--pid={_pid(cluster)}", "--max-invoke-ms=10", *words]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def _instructions(cluster: Cluster) -> int:
    status = _callgrind(cluster, "status", "internal")
    return sum(map(int, re.findall(r"^events-\d+: (\d+)", status, re.MULTILINE)))


def instructions(options: argparse.Namespace) -> Iterator[Sequence[str]]:
    """Yield the rows of the table that compares this tree with another, without a monitor."""
    yield "LOAD", "INSTRUCTIONS", "OTHER TREE", "RATIO"
    with contextlib.ExitStack() as stack:
        clusters = []
        for tree in (Path.cwd(), options.against.resolve()):
            program = ("env", f"PYTHONPATH={tree}", "PYTHONHASHSEED=0", *CALLGRIND, *UNHURRIED)
            clusters.append(cluster := stack.enter_context(fresh_cluster(program, 1, FLAGS)))
            _prepare(cluster)
            _callgrind(cluster, "instrumentation", "on")
        for load in map(LOADS.__getitem__, options.only):
            count = max(round(load.requests * options.scale * CALLGRIND_SHARE), 1)
            found: dict[Cluster, list[float]] = {cluster: [] for cluster in clusters}
            for _ in range(1 + options.rounds):  # the first round warms up
                for cluster in random.sample(clusters, 2):
                    before = _instructions(cluster)
                    operations = load.run(cluster, count).operations
                    found[cluster].append((_instructions(cluster) - before) / operations)
            ours, theirs = (each[1:] for each in found.values())
            medians = (f"{statistics.median(each):,.0f}" for each in (ours, theirs))
            yield load.title, *medians, _ratio(ours, theirs, 3)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--against", type=Path, metavar="CHECKOUT", help="count instructions, here and there")
    add("--only", nargs="+", choices=LOADS, default=LOADS, help="loads")
    add("--modes", nargs="+", choices=MODES, default=MODES)
    add("--rounds", type=positive(int), default=7)
    add("--scale", type=positive(float), default=1.0, help="factor for the amount of work")
    add("--members", type=int, choices=(1, 3), default=1, help="three are not pinned to cores")
    options = parser.parse_args()
    if options.against and not (options.against / "kvstore").is_dir():
        parser.error(f"{options.against} is not a checkout of kvstore")
    print(json.dumps(machine()))
    for title, *cells in instructions(options) if options.against else rates(options):
        print(f"{title:26}", *(f"{cell:>17}" for cell in cells), flush=True)


if __name__ == "__main__":
    main()
