"""Hunts for bugs of a single member that is killed during a compaction."""

import time
from typing import Final

import pytest

from tests.harness.cluster import Cluster
from tests.harness.processes import watch_call
from tests.regressions.hunts.clusters import new_cluster, repeated
from tests.regressions.hunts.watch_log import WatchLog, put, read_until

BATCH: Final = 33
"""Revisions that one step of a compaction examines."""
STEPS: Final = 3
"""The number of full steps in each compaction, before it is recorded as finished."""
FIRST_KILL_S: Final = 0.010
LAST_KILL_S: Final = 0.130
"""A step syncs and then sleeps for 10 ms, and the "finished" record is durable 100 ms after the
last step. So a kill in this range falls between two steps, or just before that record."""
KILLS: Final = 40


def _kill_s(number: int) -> float:
    """Return the kill delay for a try. Every 20 tries cover the whole range of delays."""
    return FIRST_KILL_S + (LAST_KILL_S - FIRST_KILL_S) * (number * 7 % 20) / 20


@repeated(KILLS, brief=2)
def test_17780_the_revision_survives_a_kill_during_a_compaction(tries, tmp_path):
    """Kill a member after a compaction removed its newest revisions, which are deletions, but
    before it recorded that the compaction finished. After the restart it must still know its
    revision."""
    with new_cluster(1, tmp_path, compaction_batch=BATCH) as cluster:
        cluster.start()
        client = cluster.client(0)
        kept_keys = 1  # the key that `compact_all` leaves
        keys = [b"gone/%d" % key for key in range((STEPS * BATCH - kept_keys) // 2)]
        for number in range(tries):
            compact_all(cluster)
            client.put_many(keys)
            for key in keys:
                revision = client.delete(key).header.revision
            client.compact(revision)
            time.sleep(_kill_s(number))
            cluster.kill_and_start(0)
            recovered = client.get(b"-").header.revision
            assert recovered >= revision


def compact_all(cluster: Cluster) -> None:
    """Compact away everything but one key, so that the next compaction takes full steps."""
    cluster.client(0).compact(cluster.client(0).put(b"marker").header.revision, physical=True)


@repeated(KILLS)
def test_19179_a_resumed_compaction_keeps_the_deletion_at_its_revision(tries, tmp_path):
    """Compact at a deletion and kill the member between two steps. It resumes the compaction after
    the restart and must still show the deletion."""
    with new_cluster(1, tmp_path, compaction_batch=BATCH) as cluster:
        cluster.start()
        if _find_lost_deletion(cluster, kill_s=None):
            pytest.skip("18089 loses that deletion without any kill")
        for number in range(tries):
            assert _find_lost_deletion(cluster, _kill_s(number)) == ""


def _find_lost_deletion(cluster: Cluster, kill_s: float | None) -> str:
    log = WatchLog()
    client = cluster.client(0)
    put(log, client, b"watched/")
    client.put_many([b"other"] * 2 * BATCH)
    deleted = log.wrote("delete", b"watched/", client.delete(b"watched/").header.revision)
    client.compact(deleted, physical=kill_s is None)
    if kill_s is not None:
        time.sleep(kill_s)
        cluster.kill_and_start(0)
        cluster.kill_and_start(0)  # reload the state that the resumed compaction left on disk
    written = put(log, client, b"watched/")
    with watch_call(client) as call:
        read_until(log, call, call.ask(b"watched/", deleted), b"watched/", deleted, written)
    return log.first_finding()
