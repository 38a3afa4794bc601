"""`make failover`: what clients notice when the leader is killed, here and with real etcd.

Each kill measures one of three things:

- Whether an `etcdctl put` to all three members succeeds right after it.
- The longest gap in acknowledgements for a client that writes to the two followers. That client
  starts a put every `INTERVAL_S` without waiting, because a put in flight at the kill may hang
  until its timeout.
- Which streams end and which calls fail, for clients that require a leader (`failover_clients`).

The clusters run all the time and alternate, so a busy moment of the machine hits all alike.
"""

import argparse
import asyncio
import contextlib
import shutil
import signal
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise

import grpc

from kvstore.cluster.processes.launch import PROGRAM
from tests.bench.failover_clients import OK, Clients, Outcomes
from tests.bench.servers import BUILD, etcd_version, machine
from tests.harness.client import AsyncClient
from tests.harness.cluster import Cluster
from tests.harness.etcd_programs import etcd_binary
from tests.upgrade.versions import RELEASES, unpack

PUTS = 20
KILLS = 50
ERRORS = 20
INTERVAL_S = 0.01
"""Time between the starts of two writes, and so the resolution of an outage."""
PUT_TIMEOUT_S = 10.0
STEADY = 50
"""The number of writes that must be acknowledged before a kill, and again after it."""
SETTLED_S = 1.5
"""Time between a member's start and the next kill: connections of members need a second to settle,
and a leader that has just been elected is killed less often than one that has led for long."""


@dataclass(slots=True)
class Results:
    """The results of killing one server's leaders."""

    puts: list[bool] = field(default_factory=list)
    """Whether each `etcdctl put` succeeded."""
    outages_s: list[float] = field(default_factory=list)
    """The longest time without an acknowledged write at each kill."""
    outcomes: Outcomes = field(default_factory=Counter)
    """How the streams and calls that require a leader ended."""


class Writer:
    """A client that begins a put every `INTERVAL_S`, each through the next member."""

    def __init__(self, clients: Sequence[AsyncClient]) -> None:
        self.acknowledged: list[tuple[float, float]] = []
        """(begin, end) of each acknowledged put, in the order of the ends."""
        self.failed = 0
        self._clients = clients
        self._puts: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Writer:
        self._task = asyncio.create_task(self._write())
        return self

    async def __aexit__(self, *error: object) -> None:
        for task in (self._task, *self._puts):
            task.cancel()
        await asyncio.gather(self._task, *self._puts, return_exceptions=True)

    async def _write(self) -> None:
        number = 0
        while True:
            put = asyncio.create_task(self._put(self._clients[number % len(self._clients)]))
            self._puts.add(put)
            put.add_done_callback(self._puts.discard)
            number += 1
            await asyncio.sleep(INTERVAL_S)

    async def _put(self, client: AsyncClient) -> None:
        began = time.monotonic()
        try:
            await client.put(b"failover", b"x" * 100, timeout=PUT_TIMEOUT_S)
        except grpc.RpcError:
            self.failed += 1
        else:
            self.acknowledged.append((began, time.monotonic()))

    async def steady(self, since: float) -> None:
        """Wait for `STEADY` acknowledged puts that began after a point in time."""
        while sum(began > since for began, _ in self.acknowledged[-2 * STEADY :]) < STEADY:
            await asyncio.sleep(INTERVAL_S)

    def longest_pause(self, since: float) -> float:
        """Return the longest time without an acknowledgement after a point in time, seconds."""
        ends = [since, *(end for _, end in self.acknowledged if end > since)]
        return max(after - before for before, after in pairwise(ends))


async def outage(cluster: Cluster, leader: int) -> float:
    """Kill the leader; return the longest time without an acknowledged write, seconds."""
    endpoints = [m.endpoint for i, m in enumerate(cluster.members) if i != leader]
    clients = [AsyncClient(endpoint) for endpoint in endpoints]
    try:
        async with Writer(clients) as writer:
            await writer.steady(time.monotonic())
            killed = time.monotonic()
            await asyncio.to_thread(cluster.kill, leader)
            await writer.steady(killed)
            return writer.longest_pause(killed)
    finally:
        for client in clients:
            await client.close()


def put_at_once(cluster: Cluster, leader: int) -> bool:
    """Kill the leader; return whether an `etcdctl put` to all members succeeds right after."""
    cluster.members[leader].signal(signal.SIGKILL)
    return cluster.etcdctl("put", "failover", "x").returncode == 0


def measure_outage(cluster: Cluster, results: Results) -> str:
    """Kill the leader under writes."""
    results.outages_s.append(asyncio.run(outage(cluster, cluster.leader())))
    return f"{results.outages_s[-1]:.2f} s without a write"


def measure_put(cluster: Cluster, results: Results) -> str:
    """Kill the leader and put."""
    results.puts.append(put_at_once(cluster, cluster.leader()))
    return "etcdctl put succeeded" if results.puts[-1] else "etcdctl put failed"


def measure_errors(cluster: Cluster, results: Results) -> str:
    """Kill the leader under streams and calls that require a leader."""
    leader = cluster.leader()

    async def kill() -> Outcomes:
        return await Clients(cluster.endpoints, leader).outcomes(lambda: cluster.kill(leader))

    outcomes = asyncio.run(kill())
    results.outcomes += outcomes
    return f"{sum(count for (_, error), count in outcomes.items() if error != OK)} errors"


def kill_alternately(
    clusters: dict[str, Cluster],
    results: dict[str, Results],
    count: int,
    measure: Callable[[Cluster, Results], str],
) -> None:
    """Kill each server's leader `count` times, and start it again each time."""
    for round_ in range(count):
        for name, cluster in clusters.items():
            outcome = measure(cluster, results[name])
            print(f"kill {round_ + 1} of {count}: {name:8} {outcome}", file=sys.stderr, flush=True)
            cluster.start()
            time.sleep(SETTLED_S)


def table(results: dict[str, Results]) -> str:
    """A Markdown table with a column for each server."""
    rows: dict[str, Callable[[Results], str]] = {
        "`etcdctl put` right after the kill": lambda r: f"{sum(r.puts)} of {len(r.puts)}",
        "without an acknowledged write, median": lambda r: _seconds(r, statistics.median),
        "without an acknowledged write, worst": lambda r: _seconds(r, max),
    }
    outcomes = sum((each.outcomes for each in results.values()), Counter())
    for kind in dict.fromkeys(kind for kind, _ in outcomes):
        rows[f"{kind} that failed"] = partial(_failed, kind=kind)
        for error in sorted(error for each, error in outcomes if each == kind and error != OK):
            rows[f'{kind}: "{error}"'] = lambda r, key=(kind, error): str(r.outcomes[key])
    lines = [f"| | {' | '.join(results)} |", f"|:--|{'--:|' * len(results)}"]
    for name, cell in rows.items():
        lines.append(f"| {name} | {' | '.join(cell(each) for each in results.values())} |")
    return "\n".join(lines)


def _seconds(results: Results, of: Callable[[Sequence[float]], float]) -> str:
    return f"{of(results.outages_s):.2f} s" if results.outages_s else "-"


def _failed(results: Results, kind: str) -> str:
    total = sum(count for (each, _), count in results.outcomes.items() if each == kind)
    return f"{total - results.outcomes[kind, OK]} of {total}"


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="failover", description=__doc__.splitlines()[0])
    parser.add_argument("--puts", type=int, default=PUTS, help="kills with a put (%(default)s)")
    parser.add_argument("--kills", type=int, default=KILLS, help="under writes (%(default)s)")
    parser.add_argument("--errors", type=int, default=ERRORS, help="under streams (%(default)s)")
    parser.add_argument("--release", choices=RELEASES, help="also measure this release of kvstore")
    parser.add_argument("--only", choices=["kvstore", "etcd"], help="measure one server alone")
    parser.add_argument("--etcd", default=etcd_binary("etcd"), help="path of etcd's program")
    return parser.parse_args(arguments)


def main(arguments: Sequence[str] | None = None) -> int:
    """Kill leaders and print the table."""
    options = parse(arguments)
    programs = {"kvstore": PROGRAM, "etcd": (options.etcd,)}
    if options.only:
        programs = {options.only: programs[options.only]}
    if options.release:
        programs[options.release] = PROGRAM
    folder = BUILD / "failover"
    shutil.rmtree(folder, ignore_errors=True)
    with contextlib.ExitStack() as stack:
        clusters = {
            name: stack.enter_context(Cluster(3, folder / name, program, token="failover"))
            for name, program in programs.items()
        }
        if options.release:
            release = unpack(options.release, folder.absolute() / "release")
            for member in clusters[options.release].members:
                release.give_to(member)
        for cluster in clusters.values():
            cluster.start()
        results = {name: Results() for name in clusters}
        kill_alternately(clusters, results, options.puts, measure_put)
        kill_alternately(clusters, results, options.kills, measure_outage)
        kill_alternately(clusters, results, options.errors, measure_errors)
    about = machine()
    if "etcd" in programs:
        about["etcd"] = etcd_version(programs["etcd"])
    print(f"{about}\n\n{table(results)}")
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
