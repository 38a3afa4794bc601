"""Hunts for bugs of a member that was cut off until it needed a snapshot."""

import contextlib
import re
from collections.abc import Iterator
from typing import Final

import grpc

from kvstore.cluster.processes.launch import Member, MemberEnded, NotInTime, wait_until
from tests.harness.cluster import Cluster
from tests.harness.processes import PATIENCE_S, WatchCall, until_answered, watch_call
from tests.regressions.hunts.clusters import new_cluster, repeated
from tests.regressions.hunts.watch_log import WatchLog, put, read_until

RECEIVED_METRIC: Final = "etcd_network_snapshot_receive_success"
WATCHED: Final = b"watched/"
UNWATCHED_KEY: Final = b"away/"
"""Key that is written while the member is cut off. Nobody watches it."""
EVENTS: Final = 20
FUTURE: Final = 20
"""How many revisions ahead of the last one a watch starts."""


@contextlib.contextmanager
def restored_by_snapshot(cluster: Cluster, away: int) -> Iterator[int]:
    """Cut a member off until it needs a snapshot, and yield the last revision. Afterwards wait
    until the member has received the snapshot."""
    before = cluster.metric(away, RECEIVED_METRIC)
    with cluster.cut_off_until_it_needs_a_snapshot(away, UNWATCHED_KEY) as last:
        yield last
    wait_until(
        lambda: cluster.metric(away, RECEIVED_METRIC) > before, PATIENCE_S, "a snapshot is received"
    )


@repeated(3)
def test_15271_a_watch_repeats_no_event_after_a_snapshot(tries, tmp_path):
    """Cut off a member with a synced watch, which must not repeat events after the snapshot."""
    with new_cluster(3, tmp_path, links=True) as cluster:
        cluster.start()
        for number in range(tries):
            log = WatchLog()
            isolated, other = cluster.followers()
            with watch_call(cluster.client(isolated)) as call:
                prefix = WATCHED + b"%d" % number
                created = call.ask(prefix)
                start = created.header.revision + 1
                for _ in range(EVENTS):
                    last = put(log, cluster.client(other), prefix)
                read_until(log, call, created, prefix, start, last)
                with restored_by_snapshot(cluster, isolated):
                    pass
                _write_and_read(log, cluster, other, call, prefix)
            assert log.first_finding() == ""


@repeated(3)
def test_20221_a_future_watch_shows_no_earlier_event_after_a_snapshot(tries, tmp_path):
    """On a member that is cut off, create a watch for a revision after the snapshot that will bring
    it back. The watch must not show anything written before that revision."""
    with new_cluster(3, tmp_path, links=True) as cluster:
        cluster.start()
        for number in range(tries):
            log = WatchLog()
            isolated, other = cluster.followers()
            with watch_call(cluster.client(isolated)) as call:
                prefix = WATCHED + b"%d" % number
                with restored_by_snapshot(cluster, isolated) as last:
                    created = call.ask(prefix, last + FUTURE)
                    log.watches(call, created.watch_id, prefix, last + FUTURE)
                cluster.wait_revision(isolated, last)
                _write_and_read(log, cluster, other, call, prefix, 2 * FUTURE)
            assert log.first_finding() == ""


def _write_and_read(
    log: WatchLog,
    cluster: Cluster,
    through: int,
    call: WatchCall,
    prefix: bytes,
    count: int = EVENTS,
) -> None:
    """Put `count` values, and read the watch until the last one arrives."""
    for _ in range(count):
        until_answered(lambda: cluster.client(through).get(b"-"))
        last = put(log, cluster.client(through), prefix)
    while True:
        response = call.next()
        log.note_response(call, response)
        if any(event.kv.mod_revision >= last for event in response.events):
            return


FILLER_KEYS: Final = 10_000
"""Enough keys to make installing a snapshot take a while."""


def test_20271_defragmenting_does_not_disturb_the_receipt_of_a_snapshot(tmp_path):
    """Defragment a member without pause while it installs a snapshot, then kill it. It must start
    again with the same data as the others."""
    with new_cluster(3, tmp_path, links=True) as cluster:
        cluster.start()
        for number in range(3):
            isolated, other = cluster.followers()
            with cluster.cut_off_until_it_needs_a_snapshot(isolated, UNWATCHED_KEY):
                keys = [b"filling/%d/%d" % (number, key) for key in range(FILLER_KEYS)]
                last = max(cluster.client(other).put_many(keys))
            while _revision(cluster, isolated) < last:  # a later defragment would hide the bug
                with contextlib.suppress(grpc.RpcError):
                    cluster.client(isolated).defragment()
            last = max(cluster.client(other).put_many([b"after"] * EVENTS))
            cluster.wait_revision(isolated, last)
            assert _check_restart(cluster, isolated, last) == ""


def _revision(cluster: Cluster, number: int) -> int:
    response = until_answered(lambda: cluster.client(number).get(b"-", serializable=True))
    return int(response.header.revision)


def _check_restart(cluster: Cluster, isolated: int, revision: int) -> str:
    member = cluster.members[isolated]
    name = member.name
    try:
        cluster.kill_and_start(isolated)
        cluster.wait_revision(isolated, revision)
    except MemberEnded:
        return f"{name} does not start again: {_fatal_message(member)}"
    except NotInTime:
        return f"{name} does not come to revision {revision} again"
    return "" if cluster.same_hash() else f"after the restart {name} has another hash"


def _fatal_message(member: Member) -> str:
    """Return why a member ended: the last fatal line in its log, without the stack."""
    messages = re.findall(
        r'"level":"(?:panic|fatal)".*?"msg":(.*?),"stacktrace"',
        member.log_path.read_text(errors="replace"),
    )
    return str(messages[-1]) if messages else member.log_tail()[-300:]
