"""Comparing the data of real members: differences are found, and nothing else is taken for one."""

import asyncio
import contextlib
import threading

import pytest

from kvstore.client.settings import Settings
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.dashboard.monitor import comparison
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.monitor.member import MemberMonitor
from kvstore.testing import Cluster, User
from tests.client.peers import eventually
from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.monitor.status import follow, settled, status_here
from tests.e2e.damage import forge_value
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.medium

VALUE, FORGED = b"the right value", b"the wrong value"


@pytest.fixture(params=["kvstore", "etcd"])
def program(request):
    return PROGRAM if request.param == "kvstore" else [etcd_binary("etcd")]


@pytest.fixture(autouse=True)
def patient_samples(monkeypatch):
    monkeypatch.setattr(comparison, "SAMPLE_S", WAIT_S)


@pytest.fixture
def large(monkeypatch):
    monkeypatch.setattr(comparison, "MAX_HASHED_BYTES", 0)


@contextlib.asynccontextmanager
async def monitoring(cluster):
    monitor = ClusterMonitor(Settings(",".join(cluster.endpoints), dial_timeout_s=WAIT_S))
    try:
        await monitor.state()
        yield monitor
    finally:
        await monitor.close()


def compared(cluster, times=1):
    async def run():
        async with monitoring(cluster) as monitor:
            return [(await monitor.compare()).comparison for _ in range(times)]

    return asyncio.run(run())


@pytest.fixture(scope="module")
def forged(tmp_path_factory):
    """Three members, of which the last has another value in the last of 100 keys."""
    with Cluster(3, tmp_path_factory.mktemp("forged"), links=False) as cluster:
        cluster.start()
        client = cluster.client(timeout_s=WAIT_S)
        for number in range(100):
            client.put(f"key/{number:02}", VALUE)
        cluster.wait_ready()
        cluster.stop(2)
        forge_value(cluster.members[2].data_dir, b"key/99", VALUE, FORGED)
        cluster.start(2)
        yield cluster


def test_the_member_whose_hash_differs_is_named_with_the_revision_and_the_remedy(forged, tmp_path):
    state = settled(forged.endpoints[0], ["data"])
    one, two, odd = (member.name for member in forged.members)
    text = state["problems"][0]["text"]
    assert text.startswith(
        f"The data of {odd} differs from that of {one} and {two} at revision 101"
    )
    assert "--join-replace" in text and state["comparison"]["method"] == "hash"
    follow(state["problems"][0], forged.endpoints[0], tmp_path)


def test_a_sample_finds_a_value_that_differs(forged, large):
    (found,) = compared(forged)
    assert (found.method, [len(group) for group in found.groups]) == ("sample", [2, 1])


@pytest.mark.parametrize("limit", ["MAX_PAGES", "MAX_SAMPLE_BYTES", "SAMPLE_S"])
def test_a_sample_ends_at_each_limit_and_says_how_little_it_read(forged, large, monkeypatch, limit):
    monkeypatch.setattr(comparison, limit, 1 if limit == "MAX_PAGES" else 0)
    words = "Compared key counts and 16 of 100 keys on all 3 members at revision 101: no difference"
    eventually(lambda: words in status_here(forged.endpoints[0]).stdout)


def test_a_large_database_is_never_hashed_and_polls_share_a_comparison(forged, large, monkeypatch):
    calls, call = [], MemberMonitor.call

    def observed(monitor, name, request):
        calls.append((name, getattr(request, "key", None)))
        return call(monitor, name, request)

    async def poll():
        async with monitoring(forged) as monitor, asyncio.timeout(WAIT_S):
            polls_since = 0
            while polls_since < 5:
                monitor.compare_if_due()
                polls_since += bool((await monitor.state()).comparison.groups)
                await asyncio.sleep(0.05)

    monkeypatch.setattr(MemberMonitor, "call", observed)
    monkeypatch.setattr("kvstore.dashboard.monitor.cluster.RECOMPARE_S", WAIT_S)
    asyncio.run(poll())
    assert calls.count(("KV/Range", b"\0")) == 3
    assert "Maintenance/HashKV" not in dict(calls)


@pytest.mark.long
@pytest.mark.parametrize(("writes", "method"), [((2, 2), "hash"), ((2, 9), "revision")])
def test_members_that_have_applied_other_writes_differ(program, tmp_path, writes, method):
    found = diverged(program, tmp_path, writes)
    assert (found.method, len(found.groups)) == (method, 2)


@pytest.mark.long
def test_etcd_with_many_keys_is_compared_by_its_last_changes(program, tmp_path, large, monkeypatch):
    monkeypatch.setattr(comparison, "MAX_COUNTED_KEYS", 0)
    found = diverged(program, tmp_path, (30, 30))
    assert (found.method, len(found.groups)) == ("sample" if program == PROGRAM else "recent", 2)


def diverged(program, tmp_path, writes):
    """Compare two clusters of one member, which stand in for members that have diverged."""

    async def run(clusters):
        async with monitoring(clusters[0]) as one, monitoring(clusters[1]) as other:
            monitors = [one._given[0], other._given[0]]
            return await comparison.compare([comparison.Replica(m.state, m) for m in monitors])

    with contextlib.ExitStack() as stack:
        clusters = []
        for name, count in zip("ab", writes, strict=True):
            cluster = stack.enter_context(Cluster(1, tmp_path / name, program=program, links=False))
            cluster.start()
            for _ in range(count):
                cluster.client(timeout_s=WAIT_S).put("key", name)
            clusters.append(cluster)
        return asyncio.run(run(clusters))


@pytest.mark.long
def test_writes_compactions_and_a_learner_raise_no_alarm(program, tmp_path, monkeypatch):
    with Cluster(2, tmp_path, program=program, links=False) as cluster:
        cluster.start()
        cluster.add_member(learner=True)
        client, done = cluster.client(0, timeout_s=WAIT_S), threading.Event()

        def churn():
            while not done.is_set():
                for number in range(20):
                    client.put(f"key/{number}", "value")
                client.compact(client.delete("key/", prefix=True).header.revision)

        thread = threading.Thread(target=churn)
        thread.start()
        try:
            results = compared(cluster, 50)
            monkeypatch.setattr(comparison, "MAX_HASHED_BYTES", 0)
            results += compared(cluster, 50)
            monkeypatch.setattr(comparison, "MAX_COUNTED_KEYS", -1)
            results += compared(cluster, 5)
        finally:
            done.set()
            thread.join()
        assert [found for found in results if found.groups] == []
        assert any(found.members for found in results)
        monkeypatch.undo()
        client.put("key", "value")
        words = f"and key counts and 1 of 1 keys on {cluster.members[2].name},"
        eventually(lambda: words in compared(cluster)[0].text)


@pytest.mark.long
def test_a_member_that_is_cut_off_is_compared_until_its_revision_is_compacted(program, tmp_path):
    with Cluster(3, tmp_path, program=program) as cluster:
        cluster.start()
        leader, lagging = cluster.leader(), cluster.followers()[0]
        client, endpoint = cluster.client(leader, timeout_s=WAIT_S), cluster.endpoints[leader]
        client.put("key", "old")
        cluster.wait_ready()
        cluster.partition([lagging])
        revision = client.put("key", "new").header.revision
        found = settled(endpoint, ["not-serving"])["comparison"]
        assert (found["revision"], len(found["members"])) == (revision - 1, 3)
        client.compact(revision)
        found = settled(endpoint, ["not-serving"])["comparison"]
        assert (found["revision"], len(found["members"])) == (revision, 2)
        assert cluster.members[lagging].name not in found["text"]


@pytest.mark.long
def test_each_user_compares_what_it_may_read(program, tmp_path):
    users = {"all": "secret", "app": User("secret", read="app/")}
    with Cluster(2, tmp_path, program=program, users=users, links=False) as cluster:
        cluster.start()

        def found(user):
            return settled(",".join(cluster.endpoints), [], f"--user={user}")["comparison"]

        assert found("root:root")["method"] == "hash"
        assert found("all:secret")["method"] in ("hash", "sample")
        assert (
            found("app:secret")["text"] == "Data was not compared: the user may not read all keys."
        )
