"""A hunt for a stalled leader that expires leases which its successor has renewed."""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

import pytest

from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.nemesis.faults import strace
from tests.harness.cluster import Cluster
from tests.harness.processes import PATIENCE_S, until_answered
from tests.regressions.hunts.clusters import new_cluster, repeated

TTL: Final = 6
STALL_S: Final = 12
"""Duration of one sync of the stalled leader's log. By its clock the lease expires meanwhile."""
RENEW_S: Final = 0.5
ELECTION_S: Final = 4.0
WATCHED_S: Final = 6.0
"""Time to wait after the stall for late requests of the old leader."""
_STRACE: Final = "strace"


@contextlib.contextmanager
def slow_syncs(pid: int, seconds: float) -> Iterator[None]:
    """Delay each fsync and fdatasync of a process with strace. The rest keeps running."""
    if shutil.which(_STRACE) is None:
        pytest.skip("it needs strace, to let a leader's fsync take long")
    tracer = subprocess.Popen(
        strace.tracer(pid, f"delay_enter={int(seconds * 1e6)}", Path(os.devnull)),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        assert tracer.stderr is not None
        line = tracer.stderr.readline()
        if "attached" not in line:
            pytest.skip(f"strace does not attach: {line.strip()}")
        yield
    finally:
        tracer.send_signal(signal.SIGTERM)
        tracer.wait()
        tracer.communicate()


@repeated(3)
def test_15247_a_leader_that_stalled_in_a_sync_ends_no_renewed_lease(tries, tmp_path):
    """Stall a leader's sync for longer than a lease lasts, while clients renew the lease through
    the new leader. Decisions that the old leader took meanwhile must not end the lease."""
    with new_cluster(3, tmp_path, links=True) as cluster:
        cluster.start()
        for number in range(tries):
            assert _stall_leader(cluster, b"held/%d" % number) == ""


def _stall_leader(cluster: Cluster, key: bytes) -> str:
    old = cluster.leader()
    client = cluster.client(next(i for i in range(3) if i != old))
    lease = client.grant(TTL).ID
    client.put(key, lease=lease)
    process = cluster.members[old].process
    assert process is not None
    renewed_at = began = time.monotonic()
    longest_gap_s = 0.0

    def renew() -> bool:
        """Renew the lease, and return whether it still exists."""
        nonlocal renewed_at, longest_gap_s
        sent_at = time.monotonic()
        if until_answered(lambda: client.keep_alive_once(lease)).TTL <= 0:
            return False
        longest_gap_s = max(longest_gap_s, sent_at - renewed_at)
        renewed_at = sent_at
        time.sleep(RENEW_S)
        return True

    with slow_syncs(process.pid, STALL_S), ThreadPoolExecutor(1) as pool:
        pool.submit(until_answered, lambda: client.put(b"stalling"))
        _await_new_leader(cluster, old)
        while time.monotonic() - began < STALL_S and renew():
            pass
    deadline = time.monotonic() + WATCHED_S
    while time.monotonic() < deadline:
        if not renew():
            age_s = time.monotonic() - renewed_at
            if age_s >= TTL or longest_gap_s >= TTL:
                return ""  # the renewals were too far apart, so the expiry is legitimate
            return (
                f"a lease of {TTL} s was gone {age_s:.1f} s after a renewal was acknowledged"
                f" ({time.monotonic() - began:.0f} s after the leader's stall began)"
            )
    client.revoke(lease)
    return ""


def _await_new_leader(cluster: Cluster, old: int) -> None:
    """Wait until another member leads. A leader whose disk stalls may keep leading, as it still
    sends heartbeats: then cut it off until the others have elected a new one."""

    def another_leads() -> bool:
        return cluster.leader_now() not in (None, old)

    try:
        wait_until(another_leads, ELECTION_S, "another leads")
    except NotInTime:
        with cluster.partitioned([old]):
            wait_until(another_leads, PATIENCE_S, "another leads")
