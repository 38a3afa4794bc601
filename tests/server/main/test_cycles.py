"""Whatever has ended is freed at once, by members whose garbage collector is off."""

from collections import Counter
from contextlib import ExitStack, closing, contextmanager

import grpc
import pytest

from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.testing import Cluster
from tests.harness.census import PROGRAM, take_census
from tests.harness.endings import ENDINGS, LEASE, Visitor

TIMES = 4
SETTLE_S = 30
# Stored data, caches with a bound, and what any moment's timers and messages consist of.
COME_AND_GO = {
    "KeyRecord",
    "array",
    "SortedList",
    "Entry",
    "Head",
    "Plan",
    "TimerHandle",
    "Handle",
    "Context",
    "tuple",
    "list",
    "dict",
    "set",
    "cell",
    "function",
    "method",
    "ReferenceType",
    "builtin_function_or_method",
}
SETUPS = {
    "tls": {"tls": True, "flags": ["--peer-auto-tls"]},
    "plain": {},
    "users": {"tls": True, "users": {"app": "secret"}},
}


@pytest.fixture(
    scope="module",
    params=["tls", *(pytest.param(name, marks=pytest.mark.long) for name in ("plain", "users"))],
)
def cluster(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("cycles")
    with Cluster(3, folder, program=PROGRAM, **SETUPS[request.param]) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def visitors(cluster):
    """Clients of the leader and of a follower."""
    members = [cluster.members[number] for number in (cluster.leader(), cluster.followers()[0])]
    with ExitStack() as stack:
        yield [
            stack.enter_context(closing(Visitor(member, cluster.tls, cluster.root_password)))
            for member in members
        ]


@contextmanager
def leaves_nothing(visitors):
    """Fail if the body leaves a cycle in a member, or `TIMES` more objects of some kind."""
    before = [take_census(visitor.member)[1] for visitor in visitors]
    yield
    cycles, grown = Counter(), {}

    def settled():
        grown.clear()
        for visitor, earlier in zip(visitors, before, strict=True):
            found, living = take_census(visitor.member)
            cycles.update(found)
            more = (living - earlier).items()
            grown.update({kind: n for kind, n in more if n >= TIMES and kind not in COME_AND_GO})
        return bool(cycles) or not grown

    try:
        wait_until(settled, SETTLE_S, "all has ended")
    except NotInTime:
        pytest.fail(f"still alive: {grown}")
    assert not cycles


@pytest.mark.medium
@pytest.mark.parametrize("name", ENDINGS)
def test_an_ending_leaves_nothing(visitors, name):
    for visitor in visitors:
        ENDINGS[name](visitor)  # the first time imports modules and fills caches
    with leaves_nothing(visitors):
        for visitor in visitors * TIMES:
            ENDINGS[name](visitor)


@pytest.mark.long
def test_lost_peers_and_failed_dials_leave_nothing(cluster, visitors):
    other = cluster.followers()[1]
    with leaves_nothing(visitors):
        for _ in range(TIMES):
            cluster.kill(other)
            visitors[0].call("KV/DeleteRange", key=b"missing")
            cluster.start(other)


@pytest.mark.long
def test_calls_that_find_no_quorum_leave_nothing(cluster, visitors):
    """A lock's key that may still be written is looked after for as long as its lease lives."""
    lease = visitors[0].call("Lease/LeaseGrant", TTL=1000).ID
    requests = {
        "KV/Put": {"key": b"a"},
        "KV/Range": {"key": b"a"},
        "KV/Txn": {"success": [{"request_range": {"key": b"a"}}]},
        "Lease/LeaseKeepAlive": {"ID": LEASE},
        "Lease/LeaseTimeToLive": {"ID": LEASE},
        "Cluster/MemberList": {"linearizable": True},
        "v3lockpb.Lock/Lock": {"name": b"held", "lease": lease},
    }
    with leaves_nothing(visitors):
        with cluster.partitioned([0], [1], [2]):
            calls = [
                visitor.begin(name, timeout, **fields)
                for visitor in visitors * TIMES
                for timeout in (0.2, 10)  # the client's deadline comes first, or the member's
                for name, fields in requests.items()
            ]
            assert grpc.StatusCode.OK not in [call.code() for call in calls]
        cluster.wait_ready()
        visitors[0].call("Lease/LeaseRevoke", ID=lease)
