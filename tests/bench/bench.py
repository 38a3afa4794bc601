"""`make bench`: this project and real etcd, three nodes each, in turn on one machine in one go.

This module orders the runs and writes the table and the JSON file; `workloads` measures. Every
round starts both clusters afresh, one after the other, in alternating order, so that a slow drift
of the machine affects both alike. The loads of real clients (`etcd_loads`) get a second table.

Trade-off: the data lies under ``build/`` in the working tree and not in /tmp, which may be memory
and would make every fsync free.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import shutil
import statistics
import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from kvstore.pb.rpc_pb2 import LeaseGrantRequest
from tests.bench import etcd_loads, tls, workloads
from tests.bench.page import page
from tests.bench.servers import BUILD, alternating, etcd_version, machine, programs
from tests.bench.workloads import COST, P99, BenchFailed, Figure
from tests.harness.cluster import Cluster

ROUNDS = 3
SECONDS = 3.0
"""The duration of each measurement. h2load needs whole seconds, also for a third of this."""
KEYS = 1_000_000


def measure(cluster: Cluster, seconds: float, *, quick: bool) -> Iterator[Figure]:
    """Take all measurements except `workloads.restart`, in the order of the table."""
    put, txn = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn"
    calls, gets = workloads.calls, workloads.gets
    follower = [cluster.endpoints[cluster.followers()[0]]]
    for outstanding in (1, 256) if quick else (1, 64, 256, 1024):
        name = f"put, {outstanding} outstanding"
        yield from calls(
            cluster, name, put, workloads.put_bodies(outstanding), outstanding, seconds
        )
    for outstanding in (1, 256) if quick else (1, 64, 256, 1024):
        yield from gets(cluster, f"get, {outstanding} outstanding", outstanding, seconds)
    bodies = workloads.txn_bodies(1)
    yield from calls(cluster, "kube-shaped transaction, 64 outstanding", txn, bodies, 64, seconds)
    if quick:
        return
    bodies = workloads.put_bodies(2)
    name = "put through a follower, 64 outstanding"
    yield from calls(cluster, name, put, bodies, 64, seconds, endpoints=follower)
    name = "put, 256 outstanding, new headers in each call"
    yield from calls(cluster, name, put, bodies, 256, seconds, new_headers=True)
    yield from gets(cluster, "get at a follower, 64 outstanding", 64, seconds, endpoints=follower)
    yield from gets(cluster, "serializable get, 256 outstanding", 256, seconds, serializable=True)
    yield from workloads.ranges(cluster, seconds)
    yield from workloads.large_values(cluster, seconds)
    yield from workloads.keep_alives(cluster, seconds)
    grants = itertools.repeat(workloads.message(LeaseGrantRequest(TTL=600).SerializeToString()))
    path = "/etcdserverpb.Lease/LeaseGrant"
    yield from calls(cluster, "lease grants, 64 outstanding", path, grants, 64, seconds)
    yield from workloads.watch_fan_out(cluster)


def run_one(name: str, program: Sequence[str], options: argparse.Namespace) -> list[Figure]:
    """Run one round of one server. Measurements that depend on the number of keys use fresh
    members, because a faster server would have written more keys by then."""
    folder = BUILD / "bench" / name
    parts: list[Callable[[Cluster], Iterator[Figure]]]
    parts = [partial(measure, seconds=SECONDS, quick=options.quick)]
    if options.tls:
        parts = [partial(tls.measure, seconds=SECONDS)]
    elif options.keys and not options.quick:
        parts.append(partial(workloads.restart, keys=options.keys))
    kind = tls.TlsCluster if options.tls else Cluster
    figures = []
    for part in parts:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        with kind(3, folder, program) as cluster:
            cluster.start()
            for figure in part(cluster):
                figures.append(figure)
                print(f"  {name:8} {figure.name:65} {number(figure)}", file=sys.stderr, flush=True)
    shutil.rmtree(folder)
    return figures


def number(figure: Figure) -> str:
    """Format a value for the table, without false precision."""
    digits = 0 if figure.value >= 100 else 1 if figure.value >= 10 else 2
    return f"{figure.value:,.{digits}f} {figure.unit}"


def medians(rounds: list[list[Figure]]) -> dict[str, Figure]:
    """The median of each measure over the rounds."""
    by_name: dict[str, list[Figure]] = {}
    for figures in rounds:
        for figure in figures:
            by_name.setdefault(figure.name, []).append(figure)
    return {
        name: Figure(name, statistics.median(f.value for f in same), same[0].unit, same[0].better)
        for name, same in by_name.items()
    }


def table(ours: dict[str, Figure], etcd: dict[str, Figure]) -> str:
    """A Markdown table of medians; the ratio is always ours/etcd."""
    compared = bool(ours and etcd)
    head = ["kvstore", "etcd", "kvstore/etcd"] if compared else ["kvstore" if ours else "etcd"]
    lines = [f"| | {' | '.join(head)} |", "|:--" + "|--:" * len(head) + "|"]
    for name in ours or etcd:
        cells = [number(side[name]) if name in side else "-" for side in (ours, etcd)]
        both = name in ours and name in etcd and etcd[name].value
        ratio = f"{ours[name].value / etcd[name].value:.2f}" if both else "-"
        note = " (less is better)" if (ours or etcd)[name].better == "lower" else ""
        shown = [*cells, ratio] if compared else [number((ours or etcd)[name])]
        lines.append(f"| {name}{note} | {' | '.join(shown)} |")
    return "\n".join(lines)


def overview(ours: dict[str, Figure], etcd: dict[str, Figure]) -> str:
    """A Markdown table with one row for each kind of work: its rate (or whatever it is measured
    in), the members' CPU time for a call, and the 99th percentile of latency."""
    lines = [
        "| | kvstore | etcd | ratio | processor time of a call | etcd | ratio | p99 | etcd |",
        "|:--" + "|--:" * 8 + "|",
    ]
    for name in ours or etcd:
        if name.endswith((COST, P99)):
            continue
        cells = [name]
        for part in ("", COST, P99):
            pair = [side.get(name + part) for side in (ours, etcd)]
            cells += [number(figure) if figure else "" for figure in pair]
            if part != P99:
                first, second = pair
                cells.append(f"{first.value / second.value:.2f}" if first and second else "")
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="bench", description=__doc__.splitlines()[0])
    parser.add_argument("--quick", action="store_true", help="one short round, fewer loads")
    parser.add_argument("--tls", action="store_true", help="measure the main loads over TLS")
    parser.add_argument(
        "--rounds",
        type=int,
        default=os.environ.get("ROUNDS"),
        help=f"default {ROUNDS}, and {etcd_loads.ROUNDS} for the loads of real clients",
    )
    parser.add_argument("--only", choices=["kvstore", "etcd"], help="measure one server alone")
    parser.add_argument(
        "--keys", type=int, default=KEYS, help="for memory and restart, default %(default)s"
    )
    parser.add_argument("--json", type=Path, default=BUILD / "bench.json", help="%(default)s")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the bench; 1 when a server fails, 2 when a tool is missing."""
    options = parse(arguments)
    if shutil.which("h2load") is None:
        print("bench: h2load is missing; Debian has it in nghttp2-client", file=sys.stderr)
        return 2
    servers = programs(options.only)
    rounds: dict[str, list[list[Figure]]] = {name: [] for name in servers}
    count = 1 if options.quick else options.rounds or ROUNDS
    try:
        for round_ in range(count):
            for name in alternating(list(servers), round_):
                print(f"round {round_ + 1} of {count}: {name}", file=sys.stderr, flush=True)
                figures = run_one(name, servers[name], options)
                rounds[name].append(figures)
    except (BenchFailed, AssertionError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    ours, etcd = (medians(rounds.get(name, [])) for name in ("kvstore", "etcd"))
    about = machine()
    if "etcd" in servers:
        about["etcd"] = etcd_version(servers["etcd"])
    rows = overview(ours, etcd)
    print(f"{about}\n\n{rows}")
    write_json(options.json, about, count, SECONDS, rounds)
    html = options.json.with_suffix(".html")
    html.write_text(page(about, {"kvstore": ours, "etcd": etcd}, rows))
    print(f"written: {html}", file=sys.stderr)
    if options.tls:
        return 0
    count = 1 if options.quick else options.rounds or etcd_loads.ROUNDS
    only = [f"--server={options.only}"] if options.only else []
    path = options.json.with_stem(f"{options.json.stem}-clients")
    return etcd_loads.main([f"--rounds={count}", f"--json={path}", *only])


def write_json(
    path: Path,
    about: dict[str, str | int],
    count: int,
    seconds: float,
    rounds: dict[str, list[list[Figure]]],
) -> None:
    """Save every single figure, so that the medians can be checked."""
    result = {
        "machine": about,
        "rounds": count,
        "seconds": seconds,
        "value_bytes": len(workloads.VALUE),
        "keys": workloads.KEYS,
        "figures": {
            server: {
                name: {
                    "unit": middle.unit,
                    "better": middle.better,
                    "median": middle.value,
                    "rounds": [f.value for run in runs for f in run if f.name == name],
                }
                for name, middle in medians(runs).items()
            }
            for server, runs in rounds.items()
        },
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(result, indent=2) + "\n")
    print(f"\nwritten: {path}", file=sys.stderr)


if __name__ == "__main__":
    sys.exit(main())
