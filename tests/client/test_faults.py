"""The client while members are killed, paused, cut off and restored."""

import contextlib
import shutil
import signal
import sys
import threading

import pytest

from kvstore.client import Compacted, LockLost, OutcomeUnknown, RolledBack, Unavailable
from kvstore.cluster.proxies.links.proxy import CLIENTS
from tests.client.peers import WAIT_S, eventually, running, starting_at

pytestmark = pytest.mark.long

FAULTS = {
    "kill": lambda cluster, number: cluster.kill(number),
    "pause": lambda cluster, number: cluster.pause(number),
    "partition": lambda cluster, number: cluster.partition([number]),
}


def cut(link):
    link.cut = True


@pytest.mark.parametrize("fault", FAULTS)
def test_everything_goes_on_when_the_leader_in_use_fails(start, connect, background, fault):
    cluster = start()
    leader = cluster.leader()
    reader, holder, watching = (connect(starting_at(cluster, leader)) for _ in range(3))
    writer = connect(starting_at(cluster, leader), timeout_s=3)
    reader.get("k")
    term = holder.election("job", ttl=12).campaign("me")
    as_old = holder.lease(12, renew=False)
    events, mirror, raw = watching.events("k"), watching.mirror("k"), watching.watch(b"k")
    next(raw)
    acknowledged, unknown, stop = [], [], threading.Event()

    def write():
        for value in map(str, range(10_000)):
            try:
                writer.put("k", value)
                acknowledged.append(value)
                if stop.wait(0.02 if len(acknowledged) < 100 else 0.25):  # densely around the fault
                    return
            except OutcomeUnknown:
                unknown.append(value)
            except Unavailable:
                pass

    writing = background(write)
    eventually(lambda: len(acknowledged) > 5)
    FAULTS[fault](cluster, leader)
    assert reader.value("k")
    assert as_old.lost.wait(WAIT_S)
    stop.set()
    writing.result(WAIT_S)
    term.put("k", "end")

    seen = [events.poll(WAIT_S).value for _ in range(reader.entry("k").version)]
    assert [value for value in seen if value not in unknown] == [*acknowledged, "end"]
    assert len(set(seen)) == len(seen)
    values = (event.kv.value.decode() for response in raw for event in response.events)
    assert [next(values) for _ in seen] == seen
    assert mirror.wait_for(lambda: mirror == {"k": "end"}, WAIT_S)


def test_a_mirror_that_is_cut_off_keeps_its_contents_and_says_so_once(start, connect, caplog):
    cluster = start(1)
    client = connect(cluster.endpoints, dial_timeout_s=WAIT_S)
    client.put("k", "last")
    mirror = client.mirror("k")
    assert mirror.connected and not caplog.messages
    with cluster.paused(0):
        eventually(lambda: "is cut off" in caplog.text)
        assert (mirror["k"], mirror.connected) == ("last", False)
    eventually(lambda: "is connected again" in caplog.text and mirror.connected)
    assert caplog.text.count("is cut off") == caplog.text.count("is connected again")


def test_a_holder_that_is_cut_off_knows_before_its_successor_starts(start, connect):
    cluster = start(1, client_links=True)
    lock = connect(cluster.endpoints).lock("job", ttl=4)
    cluster.links.change([(CLIENTS, 0)], cut)
    with connect(cluster.members[0].own_endpoint).lock("job"):
        assert lock.lost.reason == "the lease was not renewed in time"
        cluster.heal()
        with pytest.raises(LockLost):
            lock.put("k")


def test_a_holder_that_was_paused_knows_when_it_wakes(server):
    script = f"""if True:
        import os, signal
        from kvstore.client import Client
        lock = Client({server.endpoints}).lock("job", ttl=3)
        print("held", flush=True)
        os.kill(os.getpid(), signal.SIGSTOP)
        print(lock.lost.is_set())
    """
    with running(sys.executable, "-c", script) as holder:
        assert holder.stdout.readline() == "held\n"
        with server.client().lock("job"):
            holder.send_signal(signal.SIGCONT)
            assert holder.communicate(timeout=WAIT_S)[0] == "True\n"
        assert holder.returncode == 0


def test_a_write_whose_answer_is_lost_is_applied_once(start, connect):
    cluster = start(1, client_links=True)
    client, direct = (
        connect(cluster.endpoints, timeout_s=3),
        connect(cluster.members[0].own_endpoint),
    )
    client.get("k")
    cluster.links.change([(0, CLIENTS)], cut)
    with pytest.raises(OutcomeUnknown):
        client.put("k")
    assert eventually(lambda: direct.entry("k")).version == 1


def test_without_a_leader_a_write_fails_definitely_and_stale_reads_work(start, connect):
    cluster = start()
    connect(cluster.endpoints).put("k", "old")
    cluster.kill(1, 2)
    eventually(lambda: "etcdserver: no leader" in cluster.status(0).errors)
    with pytest.raises(Unavailable, match="no leader"):
        connect(cluster.endpoints, timeout_s=2).put("k", "new")
    assert connect(cluster.endpoints).get("k", serializable=True).count == 1
    cluster.start()
    assert connect(cluster.endpoints).value("k") == "old"


def test_after_a_missed_compaction_a_watcher_raises_and_a_mirror_lists_again(start, connect):
    cluster = start(1, client_links=True)
    client, direct = connect(cluster.endpoints), connect(cluster.members[0].own_endpoint)
    direct.put("c/old")
    events, mirror = client.events("c/", prefix=True), client.mirror("c/")
    cluster.links.change([(0, CLIENTS)], cut)
    eventually(lambda: not events.connected and not mirror.connected)
    direct.delete("c/old")
    direct.compact(direct.put("c/new").header.revision)
    assert mirror == {"c/old": ""}
    cluster.heal()
    with pytest.raises(Compacted):
        events.poll(WAIT_S)
    assert mirror.wait_for(lambda: mirror == {"c/new": ""}, WAIT_S)
    direct.delete("c/new")
    assert mirror.wait_for(lambda: mirror == {}, WAIT_S)


def test_a_quiet_watch_keeps_ahead_of_compactions(shared_etcd, connect):
    client = connect(shared_etcd.endpoints)
    with client.mirror("quiet") as mirror:
        revision = client.put("other").header.revision
        assert mirror.wait_for(lambda: mirror.revision == revision, WAIT_S)


def test_watches_notice_a_cluster_that_went_back(start, connect):
    cluster = start(1)
    client = connect(cluster.endpoints)
    for _ in range(3):
        client.put("c/old")
    events, mirror = client.events("c/", prefix=True), client.mirror("c/")
    cluster.kill()
    shutil.rmtree(cluster.members[0].data_dir)
    cluster.start()
    cluster.client().put("c/new")
    with pytest.raises(RolledBack, match="from revision 4"):
        events.poll(WAIT_S)
    assert mirror.wait_for(lambda: mirror == {"c/new": ""}, WAIT_S)


def test_a_candidate_waits_through_an_outage(start, connect, background):
    cluster = start(1)
    election = connect(cluster.endpoints).election("job", ttl=4)
    first = election.campaign("first")
    second = background(election.campaign, "second")
    eventually(lambda: cluster.client().get("job/", prefix=True).count == 2)
    cluster.kill()
    assert first.lost.wait(WAIT_S)
    cluster.start()
    second.result(WAIT_S)
    assert election.leader() == "second"


def test_starting_a_stream_on_a_frozen_member_has_a_time_limit(start, connect):
    cluster = start(1)
    client = connect(cluster.endpoints, timeout_s=0.5)
    with contextlib.suppress(Unavailable):
        client.get("k")
    with cluster.paused(0):
        for stream in (client.watch("k"), client.snapshot()):
            with pytest.raises(Unavailable):
                next(stream)


def test_a_release_during_an_outage_takes_effect_afterwards(start, connect):
    cluster = start(1)
    with connect(cluster.endpoints, timeout_s=3).lock("job", ttl=600):
        cluster.kill()
    cluster.start()
    assert cluster.client().lock("job", timeout_s=WAIT_S).revision
