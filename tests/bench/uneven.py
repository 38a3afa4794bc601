"""One client's latency among unequal members and clients: ``python -m tests.bench.uneven``.

A leader gathers writers and asks only a quorum at once. These are the conditions in which either
could cost time. The client puts and gets in turn through the leader, and the members are connected
by proxies, whose own delay is part of every figure.
"""

import argparse
import contextlib
import statistics
import sys
import tempfile
import threading
import time
from functools import partial
from itertools import permutations
from pathlib import Path

from kvstore.nemesis.faults import shim
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster
from tests.bench.options import positive
from tests.bench.servers import BUILD, machine, programs
from tests.harness.client import Client

DELAY_S = 0.02
SLOW_WRITER_S = 0.002
STALL_S = 0.2
STALLS = 10


class Unavailable(Exception):
    """A condition cannot be made for this server."""


def timed(call):
    began = time.perf_counter()
    call()
    return time.perf_counter() - began


def exchange(client, seconds):
    """Put and get in turn for a while. Return the durations of the puts and of the gets."""
    puts, gets, end = [], [], time.monotonic() + seconds
    while time.monotonic() < end:
        puts.append(timed(partial(client.put, b"k", b"v")))
        gets.append(timed(partial(client.get, b"k")))
    return puts, gets


def healthy(cluster, client, seconds):
    return exchange(client, seconds)


def beside_slow_writer(cluster, client, seconds):
    ended = threading.Event()

    def write():
        while not ended.wait(SLOW_WRITER_S):
            client.put(b"slow", b"v")

    writer = threading.Thread(target=write)
    writer.start()
    try:
        puts, end = [], time.monotonic() + seconds
        while time.monotonic() < end:
            puts.append(timed(partial(client.put, b"k", b"v")))
        return puts, []
    finally:
        ended.set()
        writer.join()


def stalled_followers(cluster, client, seconds):
    """Return only the longest call of each stall. The followers stall in turn."""
    longest_puts, longest_gets, others = [], [], cluster.followers()
    for round_ in range(STALLS):
        exchange(client, STALL_S)
        with cluster.paused(others[round_ % len(others)]):
            puts, gets = exchange(client, STALL_S)
        longest_puts.append(max(puts))
        longest_gets.append(max(gets))
    return longest_puts, longest_gets


def delayed(cluster, client, seconds, *, only_one):
    pairs = permutations(range(len(cluster.members)), 2)
    far = cluster.followers()[0]
    chosen = [pair for pair in pairs if far in pair or not only_one]
    cluster.links.change(chosen, lambda link: setattr(link, "delay_s", DELAY_S))
    try:
        return exchange(client, seconds)
    finally:
        cluster.links.heal()


def slow_disk(cluster, client, seconds, *, of_leader):
    if why := shim.missing(cluster):
        raise Unavailable(why)
    disk = shim.Shim(cluster.members[cluster.leader() if of_leader else cluster.followers()[0]])
    before = disk.sync_hits
    disk.syncs(delay_s=DELAY_S)
    try:
        durations = exchange(client, seconds)
    finally:
        disk.syncs()
    if disk.sync_hits == before:
        raise Unavailable("no sync was delayed")
    return durations


def follower_lag(cluster, client, seconds):
    """Return the delay from each put's response until all idle followers have applied it."""
    lags, end = [], time.monotonic() + seconds
    with contextlib.ExitStack() as stack:
        others = [connect(stack, cluster, number) for number in cluster.followers()]

        def wait_for(revision):
            for other in others:
                status = partial(other.call, "Maintenance/Status", rpc_pb2.StatusRequest())
                while status().header.revision < revision:
                    pass

        while time.monotonic() < end:
            lags.append(timed(partial(wait_for, client.put(b"k", b"v").header.revision)))
    return lags, []


CONDITIONS = {
    "healthy": healthy,
    "beside a writer that pauses for 2 ms": beside_slow_writer,
    "longest call when a follower freezes": stalled_followers,
    "one follower is 20 ms away": partial(delayed, only_one=True),
    "all members are 20 ms apart": partial(delayed, only_one=False),
    "a follower's syncs take 20 ms": partial(slow_disk, of_leader=False),
    "the leader's syncs take 20 ms": partial(slow_disk, of_leader=True),
    "until quiet followers have a put": follower_lag,
}


def connect(stack, cluster, number):
    return stack.enter_context(contextlib.closing(Client(cluster.members[number].endpoint)))


def cell(durations):
    if not durations:
        return "-"
    p99 = sorted(durations)[int(len(durations) * 0.99)]
    return f"{statistics.median(durations) * 1000:.1f} ({p99 * 1000:.1f})"


def main():
    parser = argparse.ArgumentParser(prog="uneven", description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=positive(float), default=2.0, help="of each condition")
    parser.add_argument("--size", type=int, choices=[3, 5], default=3, help="members")
    parser.add_argument("--server", choices=["kvstore", "etcd"], help="measure one server alone")
    options = parser.parse_args()
    BUILD.mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        clusters = {}
        for name, program in programs(options.server).items():
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=BUILD)))
            clusters[name] = stack.enter_context(Cluster(options.size, folder, program=program))
            shim.install(clusters[name])
            clusters[name].start()
        heads = [f"{name}: {call}" for name in clusters for call in ("put", "get")]
        print(f"{machine()}\n\n| Median (p99), ms | {' | '.join(heads)} |")
        print("|:--" + "|--:" * len(heads) + "|")
        for title, condition in CONDITIONS.items():
            cells = []
            for name, cluster in clusters.items():
                client = connect(stack, cluster, cluster.leader())
                exchange(client, 0.5)  # the followers catch up and become idle
                try:
                    cells += map(cell, condition(cluster, client, options.seconds))
                except Unavailable as error:
                    print(f"{name}, {title}: {error}", file=sys.stderr)
                    cells += ["-", "-"]
            print(f"| {title} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
