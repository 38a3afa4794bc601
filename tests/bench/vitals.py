"""What a cluster's other clients notice while it does something large.

`observe` reports elections, the fate of a short lease that is renewed throughout, the longest wait
for a cheap read, and the longest iteration of the members' event loops. The reads and renewals come
from a process of their own, so that the scenario's client cannot delay them by holding the
interpreter's lock.
"""

import contextlib
import itertools
import math
import multiprocessing
import re
import time
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from multiprocessing.connection import Connection

import grpc

from kvstore.cluster.processes.launch import START_S, wait_until
from tests.bench.workloads import BenchFailed
from tests.harness.client import Client
from tests.harness.cluster import Cluster

PATIENCE_S = 180.0
"""Time allowed for any one step of a scenario, seconds."""
SETTLE_S = 2.0
"""Time for what follows a large write: its commit to the backend, or an election."""
LEASE_TTL_S = 3
RENEW_EVERY_S = 0.5
PROBE_EVERY_S = 0.02
LEASED_KEY = b"leased"
ITERATIONS = "kvstore_loop_iteration_duration_seconds"
_BUCKET = re.compile(rf'^{ITERATIONS}_bucket\{{[^}}]*le="([^"]+)"[^}}]*\}} (\S+)$', re.MULTILINE)


@dataclass(slots=True)
class Vitals:
    """The result of `observe`. Times are in seconds."""

    seconds: float = 0.0
    elections: int = 0
    """Growth of the term."""
    lease_lost: bool = False
    renewal_gap_s: float = 0.0
    """Longest time between two answered renewals."""
    probe_s: float = 0.0
    """Longest wait for a serializable get at any member; infinite if one failed."""
    iteration_s: float | None = None
    """Upper bound of the longest iteration; None unless every member has the histogram."""


def buckets(metrics: str) -> dict[float, float]:
    """Return the cumulative counts of the histogram of iterations, by upper bound."""
    return {float(bound): float(count) for bound, count in _BUCKET.findall(metrics)}


def highest_grown(before: dict[float, float], after: dict[float, float]) -> float | None:
    """Return the bound of the highest bucket that grew, or None if none did."""
    grown = {bound: count - before.get(bound, 0) for bound, count in after.items()}
    # Counts are cumulative: the lowest bound that has all new iterations has the longest one.
    total = max(grown.values(), default=0)
    return min(bound for bound in grown if grown[bound] == total) if total else None


def _scrape(cluster: Cluster) -> list[dict[float, float]]:
    found = []
    for endpoint in cluster.endpoints:
        with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=PATIENCE_S) as response:
            found.append(buckets(response.read().decode()))
    return found


def term(cluster: Cluster) -> int:
    """Return the highest term of any member."""
    return max(cluster.status(number, PATIENCE_S).raftTerm for number in cluster.numbers)


def _wait_applied(cluster: Cluster) -> None:
    cluster.wait_ready(timeout_s=PATIENCE_S)  # a linearizable read at every member


def _probe(client: Client, parent: Connection) -> float:
    longest = 0.0
    while not parent.poll(PROBE_EVERY_S):
        begin = time.perf_counter()
        try:
            client.get(LEASED_KEY, serializable=True, timeout=PATIENCE_S)
        except grpc.RpcError:
            return math.inf
        longest = max(longest, time.perf_counter() - begin)
    return longest


def _renew(client: Client, lease: int, parent: Connection) -> float:
    """Return the longest gap between answered renewals."""
    answered = [time.perf_counter()]
    while not parent.poll(RENEW_EVERY_S):
        with contextlib.suppress(grpc.RpcError, StopIteration):
            client.keep_alive_once(lease)
            answered.append(time.perf_counter())
    answered.append(time.perf_counter())
    return max(later - earlier for earlier, later in itertools.pairwise(answered))


def _lease_survived(client: Client, lease: int) -> bool:
    def response() -> tuple[bool] | None:
        with contextlib.suppress(grpc.RpcError, StopIteration):
            return (client.keep_alive_once(lease).TTL > 0 and client.get(LEASED_KEY).count == 1,)
        return None

    return wait_until(response, PATIENCE_S, "a renewal is answered")[0]


def _bystander(endpoints: Sequence[str], follower: int, parent: Connection) -> None:
    """Probe every member and renew a lease through a follower, until `parent` sends or closes."""
    clients = [Client(endpoint) for endpoint in endpoints]
    for client in clients:
        client.get(LEASED_KEY)
    holder = Client(endpoints[follower])
    lease = holder.grant(LEASE_TTL_S).ID
    holder.put(LEASED_KEY, lease=lease)
    with ThreadPoolExecutor(len(clients)) as threads:
        probes = [threads.submit(_probe, client, parent) for client in clients]
        parent.send("ready")
        gap_s = _renew(holder, lease, parent)
        lost = not _lease_survived(holder, lease)
        parent.send((lost, gap_s, max(probe.result() for probe in probes)))


def _receive(pipe: Connection, timeout_s: float) -> object:
    with contextlib.suppress(EOFError):
        if pipe.poll(timeout_s):
            return pipe.recv()
    raise BenchFailed("the process that probes the members did not report")


@contextlib.contextmanager
def observe(cluster: Cluster, vitals: Vitals) -> Iterator[None]:
    """Fill in `vitals` for the time from entering until shortly after all members have applied."""
    _wait_applied(cluster)
    time.sleep(SETTLE_S)
    spawn = multiprocessing.get_context("spawn")
    pipe, other_end = spawn.Pipe()
    arguments = (cluster.endpoints, (cluster.followers() or cluster.numbers)[0], other_end)
    process = spawn.Process(target=_bystander, args=arguments, daemon=True)
    process.start()
    other_end.close()
    try:
        _receive(pipe, START_S)
        first_term, before = term(cluster), _scrape(cluster)
        begin = time.perf_counter()
        yield
        vitals.seconds = time.perf_counter() - begin
        _wait_applied(cluster)
        time.sleep(SETTLE_S)
        bounds = list(map(highest_grown, before, _scrape(cluster), strict=True))
        vitals.iteration_s = None if None in bounds else max(bounds)
        vitals.elections = term(cluster) - first_term
        pipe.send("stop")
        vitals.lease_lost, vitals.renewal_gap_s, vitals.probe_s = _receive(pipe, PATIENCE_S)
    finally:
        process.kill()
        process.join()
        pipe.close()
