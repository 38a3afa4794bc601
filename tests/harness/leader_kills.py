"""Kills leader after leader under a real client, each time the one that serves its watches.

On loopback, a client usually resumes its watch before the followers notice the kill. So the
clients' links are delayed, and the client arrives during the election.
"""

import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import grpc
import pytest

from kvstore.cluster.members import probes
from kvstore.cluster.proxies.links.proxy import CLIENTS, Link
from kvstore.testing import Cluster, wait_until
from tests.harness.prometheus import Scrape, parse
from tests.upgrade.versions import PRESENT, Version

KILLS = 30
PATIENCE_S = 90.0
DELAYS_S = (0.005, 0.01, 0.02, 0.04)
"""The delay of the clients' links in each direction. Each kill takes the next one."""
WRITE_PAUSE_S = 0.05
FLAGS = (
    # After an election timeout, "no leader" is the right answer. A busy machine must not get there.
    "--election-timeout=5000",
    "--heartbeat-interval=200",
    "--unsafe-no-fsync",
)
CERTIFICATE_USER = "kvstore-test-client"
"""The common name in `Cluster.tls`."""
FAULTY_RELEASE = "0.10.0"
"""It refuses the clients that arrive during the election."""
PLAIN_AND_SECURE = pytest.mark.parametrize("secure", [False, True], ids=["plain", "secure"])


class WatchEnded(AssertionError):
    """A watch has ended for another reason than the death of its member."""


@contextmanager
def cluster_to_kill(
    directory: Path, user: str | None = None, version: Version = PRESENT
) -> Iterator[Cluster]:
    """Start three members. With `user`, whose password is "secret", all ports use mutual TLS."""
    security = {"tls": "mutual", "peer_tls": True, "users": {user: "secret"}} if user else {}
    with Cluster(3, directory, flags=FLAGS, links=False, client_links=True, **security) as cluster:
        if version is not PRESENT:
            for member in cluster.members:
                version.give_to(member)
        cluster.start(timeout_s=PATIENCE_S)
        yield cluster


def _scrape(cluster: Cluster, number: int) -> Scrape:
    text = wait_until(
        lambda: probes.metrics(cluster, number, PATIENCE_S) or None,
        PATIENCE_S,
        f"member {number} shows its metrics",
    )
    return parse(text.decode())


def _metric(cluster: Cluster, name: str, **labels: str) -> dict[int, int]:
    running = [number for number in cluster.numbers if cluster.members[number].running]
    return {number: int(_scrape(cluster, number).sum(name, **labels)) for number in running}


def watchers(cluster: Cluster) -> dict[int, int]:
    """Return the number of watchers on each running member."""
    return _metric(cluster, "etcd_debugging_mvcc_watcher_total")


def _ended_watches(cluster: Cluster) -> dict[int, int]:
    """Return how many Watch calls have ended on each running member, refused ones included."""
    return _metric(cluster, "grpc_server_handled_total", grpc_method="Watch")


def kill_leaders(cluster: Cluster) -> Iterator[None]:
    """Yield after each kill, for the caller to wait until its watches work again.

    Then raise WatchEnded if a watch has ended on another member, or else start the killed one.
    """
    expected = _ended_watches(cluster)  # kube-apiserver cancels one while it starts
    for delay_s in itertools.islice(itertools.cycle(DELAYS_S), KILLS):
        _delay_clients(cluster, delay_s)
        leader = wait_until(
            lambda: _make_the_most_watched_lead(cluster), PATIENCE_S, "the leader has watchers"
        )
        cluster.kill(leader)
        yield
        ended = _ended_watches(cluster)
        if count := sum(ended[number] - expected[number] for number in ended):
            raise WatchEnded(f"{count} watches have ended on the members that were not killed")
        cluster.start(leader, timeout_s=PATIENCE_S)
        expected[leader] = 0


def _delay_clients(cluster: Cluster, delay_s: float) -> None:
    def delay(link: Link) -> None:
        link.delay_s = delay_s

    pairs = [pair for i in cluster.numbers for pair in ((CLIENTS, i), (i, CLIENTS))]
    cluster.links.change(pairs, delay)


def _make_the_most_watched_lead(cluster: Cluster) -> int | None:
    """Return the leader if it has the most watchers. Otherwise, ask it to hand over."""
    counts = watchers(cluster)
    most_watched = max(counts, key=counts.__getitem__)
    leader = cluster.leader(PATIENCE_S)
    if not counts[most_watched]:
        return None
    with suppress(grpc.RpcError):  # the caller tries again
        statuses = [cluster.status(number) for number in cluster.numbers]
        wanted = statuses[most_watched].header.member_id
        if all(status.leader == wanted for status in statuses):
            return most_watched
        with cluster.client(leader) as client:
            client.move_leader(wanted)
    return None


@contextmanager
def writing(write: Callable[[], object]) -> Iterator[None]:
    """Call `write` again and again in a thread."""
    stop = threading.Event()

    def keep_writing() -> None:
        while not stop.wait(WRITE_PAUSE_S):
            write()

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(keep_writing)
        try:
            yield
        finally:
            stop.set()
        writer.result()
