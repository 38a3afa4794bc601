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

from jepsen.hunts.base import ClusterFactory, Hunt, Tries
from jepsen.hunts.processes import PATIENCE_S, NotPossible, Processes, until_answered
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.nemesis.faults import strace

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
    """Delay each fsync and fdatasync of a process with strace. The rest keeps running.

    Raises:
        NotPossible: strace is missing, or may not attach.
    """
    if shutil.which(_STRACE) is None:
        raise NotPossible("it needs strace, to let a leader's fsync take long")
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
            raise NotPossible(f"strace does not attach: {line.strip()}")
        yield
    finally:
        tracer.send_signal(signal.SIGTERM)
        tracer.wait()
        tracer.communicate()


def leader_that_stands_still_in_a_sync(factory: ClusterFactory) -> Tries:
    """Stall a leader's sync for longer than a lease lasts, while clients renew the lease through
    the new leader. Decisions that the old leader took meanwhile must not end the lease."""
    with factory.cluster(3, links=True) as cluster:
        cluster.start()
        for number in range(3):
            yield _stall_leader(cluster, b"held/%d" % number)


def _stall_leader(cluster: Processes, key: bytes) -> str:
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


def _await_new_leader(cluster: Processes, old: int) -> None:
    """Wait until another member leads. A leader whose disk stalls may keep leading, as it still
    sends heartbeats: then cut it off until the others have elected a new one."""

    def another_leads() -> bool:
        return cluster.leader_now() not in (None, old)

    try:
        wait_until(another_leads, ELECTION_S, "another leads")
    except NotInTime:
        with cluster.partitioned([old]):
            wait_until(another_leads, PATIENCE_S, "another leads")


HUNTS: Final = (
    Hunt(
        "15247",
        "a leader that stood still in a sync ends no lease that its successor renewed",
        leader_that_stands_still_in_a_sync,
        budget_s=60,
    ),
)
