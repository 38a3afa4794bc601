"""A hunt for stale linearizable reads around a paused leader."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import grpc

from jepsen.client import Client
from kvstore.cluster.processes.launch import wait_until
from kvstore.cluster.proxies.links.proxy import Link
from tests.harness.cluster import Cluster
from tests.harness.processes import PATIENCE_S, until_answered
from tests.regressions.hunts.clusters import new_cluster, repeated

KEY: Final = b"read"
DELAY_S: Final = 0.7
"""Delay from the leader to the reading member. Like etcd, that member repeats its ReadIndex request
after 0.5 and 1.0 s: once before and once after the leader has confirmed the first one."""
PAUSE_AFTER_S: Final = 0.85
"""When to pause the leader: after it answers the first ReadIndex, before the second retry."""
STALE_S: Final = 2.0
"""Timeout of the read that may be stale. A read that finds no quorum uses all of it."""
SETTLE_S: Final = 0.1
OLD, READER, OTHER = range(3)
"""The leader that gets paused, the member that reads, and the member that should lead next."""
ELECTION_MS: Final = {OLD: 1500, READER: 1500, OTHER: 500}
"""Election timeouts. `OTHER` campaigns first; its link heals last, or it would depose `OLD`."""


@repeated(15)
def test_20418_a_leader_that_was_paused_serves_no_stale_read(tries, tmp_path):
    """A follower's ReadIndex request reaches the old leader twice, the second time after a newer
    request. Then an old acknowledgement arrives, which must not confirm the newer request."""
    with new_cluster(3, tmp_path, links=True) as cluster:
        for number, timeout_ms in ELECTION_MS.items():
            cluster.own_flags[number] = (f"--election-timeout={timeout_ms}",)
        cluster.start()
        for _ in range(tries):
            assert _try_stale_read(cluster) == ""
            cluster.heal()
            cluster.wait_ready()


def _try_stale_read(cluster: Cluster) -> str:
    old = OLD
    reader = READER
    other = OTHER
    links = cluster.links
    assert links is not None
    until_answered(lambda: _make_leader(cluster, old))
    cluster.wait_ready()
    cluster.client(reader).put(KEY)
    direct = Client(cluster.members[old].endpoint)
    with contextlib.closing(direct), ThreadPoolExecutor(2) as pool:
        direct.get(KEY)
        links.change([(old, reader)], _delay)
        links.change([(other, old)], _cut)
        first_read = pool.submit(cluster.client(reader).get, KEY)
        time.sleep(PAUSE_AFTER_S)
        cluster.pause(old)
        try:
            links.change([(reader, old), (old, reader), (old, other)], _cut)
            with contextlib.suppress(grpc.RpcError):
                first_read.result()
            wait_until(lambda: cluster.leader() != old, PATIENCE_S, "another leads")
            written = until_answered(lambda: cluster.client(other).put(KEY)).header.revision
        finally:
            cluster.resume(old)
        late_read = pool.submit(direct.get, KEY, timeout=STALE_S)
        time.sleep(SETTLE_S)  # let the newer read reach the old leader first
        links.change([(reader, old)], Link.heal)
        time.sleep(SETTLE_S)
        links.change([(other, old)], Link.heal)
        try:
            response = late_read.result()
        except grpc.RpcError:
            return ""
    read_revision = response.kvs[0].mod_revision
    if read_revision >= written:
        return ""
    return (
        f"a put was acknowledged at revision {written}; a linearizable read that was sent after"
        f" that to the leader before was answered with revision {read_revision}"
    )


def _make_leader(cluster: Cluster, number: int) -> None:
    leader = cluster.leader()
    if leader != number:
        cluster.client(leader).move_leader(cluster.status(number).header.member_id)


def _cut(link: Link) -> None:
    link.cut = True


def _delay(link: Link) -> None:
    link.delay_s = DELAY_S
