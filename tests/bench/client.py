"""The Python client beside raw grpcio and aetcd: ``python -m tests.bench.client``.

All use one member, in short alternating rounds. A ratio is the median of the rounds' ratios.
``--release 0.10.0`` adds the clients of that release.
``--faults`` measures instead how long calls, a watch and a lease stall when their member fails,
with all endpoints listed and behind a balancer that picks members at random.
"""

import argparse
import asyncio
import contextlib
import importlib
import itertools
import random
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from unittest import mock

import aetcd
import grpc

import kvstore.client
from kvstore.client import Client, ClientError, Rpcs
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.pb.rpc_pb2 import PutRequest, RangeRequest
from kvstore.testing import Cluster
from tests.client.balancer import Balancer
from tests.client.peers import starting_at
from tests.upgrade import versions

KEY, VALUE = b"key", bytes(256)
ROUND_S = 0.25


class Raw:
    """A bare stub on a default channel: no deadline and no metadata."""

    def __init__(self, channel):
        rpcs = Rpcs(channel)
        self._put, self._range = rpcs["KV/Put"], rpcs["KV/Range"]

    def put(self, key, value):
        return self._put(PutRequest(key=key, value=value))

    def get(self, key):
        return self._range(RangeRequest(key=key))


def on_this_thread(call, _, end):
    done = 0
    while time.monotonic() < end:
        call()
        done += 1
    return done


def on_threads(call, callers, end):
    with ThreadPoolExecutor(callers) as threads:
        return sum(threads.map(partial(on_this_thread, call, end=end), range(callers)))


async def on_tasks(call, callers, end):
    async def caller():
        done = 0
        while time.monotonic() < end:
            await call()
            done += 1
        return done

    return sum(await asyncio.gather(*(caller() for _ in range(callers))))


def compare(title, clients, run, callers, rounds):
    for method, arguments in (("put", (KEY, VALUE)), ("get", (KEY,))):
        rates = {name: [] for name in clients}
        for number in range(rounds):
            for name in list(clients)[:: 1 if number % 2 else -1]:
                call, start = partial(getattr(clients[name], method), *arguments), time.monotonic()
                rates[name].append(run(call, callers, start + ROUND_S) / (time.monotonic() - start))
        ours = rates.pop("ours")
        ratios = ", ".join(
            f"{statistics.median(a / b for a, b in zip(ours, theirs, strict=True)):.2f} of {name}"
            for name, theirs in rates.items()
        )
        print(f"{title} {method}, {callers} at once: {statistics.median(ours):.0f}/s, {ratios}")


def client_package_of(release, folder):
    """Import a release's `kvstore.client` beside ours. It shares the rest of `kvstore`."""
    versions.unpack(release, folder)
    ours = [name for name in sys.modules if name.startswith("kvstore.client")]
    with (
        mock.patch.dict(sys.modules),
        mock.patch.object(kvstore, "__path__", [str(folder / "kvstore")]),
        mock.patch.object(kvstore, "client"),
    ):
        for name in ours:
            del sys.modules[name]
        return importlib.import_module("kvstore.client")


def throughput(cluster, rounds, releases):
    endpoint = cluster.endpoints[0]
    packages = {"ours": kvstore.client, **releases}
    with contextlib.ExitStack() as stack:
        clients = {
            name: stack.enter_context(each.Client(endpoint)) for name, each in packages.items()
        }
        clients["grpcio"] = Raw(stack.enter_context(grpc.insecure_channel(endpoint)))
        compare("Client in the main thread", clients, on_this_thread, 1, rounds)
        for callers in (1, 16):
            compare("Client", clients, on_threads, callers, rounds)
    with asyncio.Runner() as runner:
        host, port = endpoint.split(":")
        channel = grpc.aio.insecure_channel(endpoint)
        clients = {name: each.AsyncClient(endpoint) for name, each in packages.items()}
        clients["aetcd"] = aetcd.Client(host, int(port))
        compared = {**clients, "grpcio": Raw(channel)}
        for callers in (1, 64):
            compare("AsyncClient", compared, lambda *a: runner.run(on_tasks(*a)), callers, rounds)
        for opened in (*clients.values(), channel):
            runner.run(opened.close())


def stalls(cluster, rounds):
    def timed(call):
        start = time.monotonic()
        assert call()
        return time.monotonic() - start

    faults = {
        "kill": (cluster.kill, cluster.start),
        "pause": (cluster.pause, cluster.resume),
        "partition": (lambda number: cluster.partition([number]), lambda _: cluster.heal()),
    }
    for balanced, (name, (inject, undo)) in itertools.product((False, True), faults.items()):
        times = {"read": [], "write": [], "watch": [], "renewal": []}
        for number in range(rounds):
            cluster.wait_ready()
            victim = cluster.followers()[0] if number % 2 else cluster.leader()
            with (
                Balancer(cluster.endpoints[victim]) as balancer,
                Client(balancer.endpoint if balanced else starting_at(cluster, victim)) as client,
                Client(cluster.endpoints[:victim] + cluster.endpoints[victim + 1 :]) as other,
                ThreadPoolExecutor(4) as threads,
            ):
                events, lock = client.events(KEY), client.lock(f"job{number}")
                balancer.send_to(*random.choices(cluster.endpoints, k=100))
                inject(victim)
                calls = {
                    "read": partial(client.get, KEY),
                    "write": partial(write, client, b"other"),
                    "watch": partial(events.poll, 60),
                    "renewal": lambda lease=lock.lease: not lease.renew(),
                }
                running = {kind: threads.submit(timed, call) for kind, call in calls.items()}
                write(other, KEY)
                for kind, future in running.items():
                    times[kind].append(future.result())
                assert not lock.lost
            undo(victim)
        longest = ", ".join(f"{kind} {max(found):.1f} s" for kind, found in times.items())
        print(f"{'balanced' if balanced else 'listed'}, {name}: longest {longest}")


def write(client, key):
    for _ in range(10):
        with contextlib.suppress(ClientError):
            return client.put(key)
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, help="default: 21, or 6 with --faults")
    parser.add_argument("--faults", action="store_true")
    parser.add_argument("--binary", help="an etcd to use instead of kvstore")
    parser.add_argument("--release", action="append", default=[], choices=versions.RELEASES)
    options = parser.parse_args()
    program = [options.binary] if options.binary else PROGRAM
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with Cluster(3 if options.faults else 1, folder / "cluster", program=program) as cluster:
            cluster.start()
            if options.faults:
                stalls(cluster, options.rounds or 6)
            else:
                releases = {
                    each: client_package_of(each, folder / each) for each in options.release
                }
                throughput(cluster, options.rounds or 21, releases)


if __name__ == "__main__":
    main()
