"""Hunts for watch bugs that need one member and no fault."""

import contextlib
import threading
import time
from collections.abc import Iterator
from typing import Final

import pytest

from jepsen.client import Client
from kvstore.pb import rpc_pb2
from tests.clients.install import ETCD_34
from tests.harness.cluster import Cluster
from tests.harness.processes import watch_call
from tests.regressions.hunts.clusters import new_cluster, repeated
from tests.regressions.hunts.watch_log import VALUE, WatchLog, put, read_until

BIG_VALUE: Final = bytes(16 * 1024)
WRITE_EVERY_S: Final = 0.2


@contextlib.contextmanager
def keep_writing(log: WatchLog, client: Client, key: bytes) -> Iterator[None]:
    """Keep writing a key while the context is open. A watch that lost earlier events then shows the
    next write instead of staying silent forever."""
    done = threading.Event()

    def write() -> None:
        while not done.wait(WRITE_EVERY_S):
            put(log, client, key)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()


def test_18089_a_watch_from_the_compact_revision_shows_its_deletion(tmp_path):
    """Compact at a deletion. A watch from that revision must still show the deletion first."""
    with new_cluster(1, tmp_path) as cluster:
        cluster.start()
        client = cluster.client(0)
        for number in range(3):
            log = WatchLog()
            key = b"deleted/%d" % number
            put(log, client, key)
            deleted = log.wrote("delete", key, client.delete(key).header.revision)
            written = put(log, client, key)
            client.compact(deleted, physical=True)
            with watch_call(client) as call:
                read_until(log, call, call.ask(key, deleted), key, deleted, written)
            assert log.first_finding() == ""


HISTORY: Final = 3000
"""Events that a watch from the first revision must catch up with."""
PROGRESS_REQUESTS: Final = 20


def test_15220_no_earlier_event_follows_a_progress_notification(tmp_path):
    """Ask for progress while a watch from the first revision is still catching up."""
    with new_cluster(1, tmp_path) as cluster:
        cluster.start()
        client = cluster.client(0)
        history = WatchLog()
        keys = [b"history/%d" % number for number in range(HISTORY)]
        last = history.wrote_many(keys, client.put_many(keys, VALUE), VALUE)
        for _ in range(3):
            with watch_call(client) as call:
                call.create(b"history/", 1)
                for _ in range(PROGRESS_REQUESTS):
                    call.ask_progress()
                created = call.next()
                while not created.created:
                    created = call.next()
                read_until(history, call, created, b"history/", 1, last)
            assert history.first_finding() == ""


NEGATIVE_WATCHES: Final = 10


def test_pr_20693_a_negative_revision_takes_no_events_from_other_watches(tmp_path):
    """Create watches at revision -1 next to a watch that is catching up."""
    with new_cluster(1, tmp_path) as cluster:
        cluster.start()
        client = cluster.client(0)
        log = WatchLog()
        keys = [b"history/%d" % number for number in range(50)]
        last = log.wrote_many(keys, client.put_many(keys, VALUE), VALUE)
        for _ in range(10):
            with watch_call(client) as bad, watch_call(client) as good:
                for _ in range(NEGATIVE_WATCHES):
                    bad.create(b"history/", -1)
                bad.next()  # wait until the server has handled some of them
                created = good.ask(b"history/", 1)
                with keep_writing(log, client, b"history/mark"):
                    read_until(log, good, created, b"history/", 1, last + 1)
            assert log.first_finding() == ""


WATCHES: Final = 200
WRITES: Final = 10
SLOW_S: Final = 0.002
"""Time between two responses that a slow client reads."""


@repeated(3)
def test_17529_a_slow_watch_shows_all_events_or_reports_the_compaction(tries, tmp_path):
    """Open many watches on one stream, whose client reads nothing until their events are compacted,
    and then reads slowly. Each watch must show all events or report the compaction."""
    with new_cluster(1, tmp_path) as cluster:
        cluster.start()
        for _ in range(tries):
            assert _slow_reader(cluster) == ""


def _slow_reader(cluster: Cluster) -> str:
    log = WatchLog(overtaken=True)
    client = cluster.client(0)
    slow = Client(cluster.members[0].endpoint)
    with contextlib.closing(slow), watch_call(slow) as call:
        open_watches = set()
        for _ in range(WATCHES):
            created = call.ask(b"slow/")
            start = created.header.revision + 1
            log.watches(call, created.watch_id, b"slow/", start)
            open_watches.add(created.watch_id)
        last = 0
        for number in range(WRITES):
            last = put(log, client, b"slow/%d" % number, BIG_VALUE)
        client.compact(last)
        with keep_writing(log, client, b"slow/mark"):
            while open_watches:
                response = call.next()
                log.note_response(call, response)
                if response.canceled or any(e.kv.mod_revision > last for e in response.events):
                    open_watches.discard(response.watch_id)
                time.sleep(SLOW_S)
    return log.first_finding()


@pytest.mark.skipif(not ETCD_34.exists(), reason="etcd 3.4 is missing: run `make tools`")
@pytest.mark.parametrize(
    ("hunt", "finding"),
    [
        (test_18089_a_watch_from_the_compact_revision_shows_its_deletion, "lost event"),
        (test_15220_no_earlier_event_follows_a_progress_notification, "event after progress"),
    ],
    ids=["18089", "15220"],
)
def test_the_checks_fail_on_etcd_3_4(hunt, finding, tmp_path, monkeypatch):
    monkeypatch.setenv("E2E_PROGRAM", "etcd")
    monkeypatch.setenv("ETCD_BIN", str(ETCD_34))
    with pytest.raises(AssertionError, match=finding):
        hunt(tmp_path)


@pytest.mark.parametrize(
    ("overtaken", "fields", "finding"),
    [
        (True, {"compact_revision": 7}, ""),
        (True, {"cancel_reason": "no room"}, "no room"),
        (False, {"compact_revision": 7}, "compact revision 7"),
        (False, {"cancel_reason": "no room"}, "no room"),
    ],
)
def test_the_checks_excuse_only_a_cancellation_by_an_expected_compaction(
    overtaken, fields, finding
):
    log, call = WatchLog(overtaken=overtaken), object()
    log.watches(call, 0, b"a", 1)
    log.note_response(call, rpc_pb2.WatchResponse(canceled=True, **fields))
    assert finding in log.first_finding()
    assert bool(log.first_finding()) == bool(finding)
