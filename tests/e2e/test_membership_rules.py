"""What a cluster of three answers to changes of its members, good and bad; all stay as they are."""

import contextlib
import itertools
import json
import urllib.request
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from kvstore.server.membership.rules import MAX_PEER_URLS_BYTES
from tests.harness.cluster import reference_under_test
from tests.harness.etcdctl import error, ok
from tests.harness.growing import UNHEALTHY, GrowingCluster, rejected, until_true

Code = grpc.StatusCode
PORTS = itertools.count(1)


def free_url() -> str:
    """A peer URL that nobody has or had: etcd's ids are of URL and second, and barred once used."""
    return f"http://127.0.0.1:{next(PORTS)}"


BAD_URLS = (Code.INVALID_ARGUMENT, "etcdserver: given member URLs are invalid")
URL_EXISTS = (Code.FAILED_PRECONDITION, "etcdserver: Peer URLs already exists")
NOT_FOUND = (Code.NOT_FOUND, "etcdserver: member not found")
NOT_LEARNER = (Code.FAILED_PRECONDITION, "etcdserver: can only promote a learner member")
NOT_READY = (
    Code.FAILED_PRECONDITION,
    "etcdserver: can only promote a learner member which is in sync with leader",
)
TOO_MANY_LEARNERS = (
    Code.FAILED_PRECONDITION,
    "etcdserver: too many learner members in cluster",
)
NOT_ENOUGH_STARTED = (
    Code.UNKNOWN,
    "etcdserver: re-configuration failed due to not enough started members",
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GrowingCluster]:
    """Three members connected for long enough for the strict checks."""
    with GrowingCluster(3, tmp_path_factory.mktemp("rules")) as running:
        running.start()

        def settled() -> bool:
            """Adding and removing a learner passes the strict checks on every member."""
            for i in range(3):
                try:
                    answer = running.client(i).member_add(free_url(), learner=True)
                except grpc.RpcError as refused:
                    assert refused.details() == UNHEALTHY
                    return False
                running.client(i).member_remove(answer.member.ID)
            return True

        until_true(settled, what="the members are connected for long enough")
        yield running


@contextlib.contextmanager
def added(cluster: GrowingCluster, url: str, *, learner: bool = False) -> Iterator[int]:
    """A member that is there, and never starts, while the context is open."""
    member_id = cluster.client(0).member_add(url, learner=learner).member.ID
    try:
        yield member_id
    finally:
        cluster.client(0).member_remove(member_id)


def test_etcdctl_prints_the_members(cluster: GrowingCluster) -> None:
    """CLU-01, OTH-04: sorted by id; ids are hex in the plain list and numbers in JSON."""
    listed = json.loads(ok(cluster.etcdctl("member", "list", "-w", "json")))["members"]
    ids = [m["ID"] for m in listed]
    assert ids == sorted(ids)
    assert {m["name"] for m in listed} == {"m0", "m1", "m2"}
    url = free_url()
    with added(cluster, url, learner=True) as member_id:
        lines = ok(cluster.etcdctl("member", "list")).splitlines()
        assert [line.split(", ")[0] for line in lines] == [
            f"{i:x}" for i in sorted([*ids, member_id])
        ]
        [new] = [line for line in lines if line.startswith(f"{member_id:x}, ")]
        assert new == f"{member_id:x}, unstarted, , {url}, , true"
        simple = json.loads(ok(cluster.etcdctl("member", "list", "-w", "json")))["members"]
        assert [m for m in simple if m["ID"] == member_id] == [
            {"ID": member_id, "peerURLs": [url], "isLearner": True}
        ]


def test_addition_is_answered_with_the_member_and_the_list(cluster: GrowingCluster) -> None:
    """CLU-03, CLU-15."""
    urls = sorted([free_url(), free_url()])
    answer = cluster.client(1).member_add(urls[1], f" {urls[0]}", learner=True)
    try:
        new = answer.member
        assert (list(new.peerURLs), new.name, list(new.clientURLs), new.isLearner) == (
            urls,
            "",
            [],
            True,
        )
        assert new in answer.members
        assert len(answer.members) == 4
        assert answer.header.member_id == cluster.id_of(1)
        assert answer.header.raft_term > 0
        assert new in cluster.client(1).member_list(linearizable=False).members
    finally:
        left = cluster.client(2).member_remove(answer.member.ID)
    assert [m.ID for m in left.members] == sorted(cluster.id_of(i) for i in range(3))


@pytest.mark.parametrize(
    "urls",
    [
        [],
        [""],
        ["127.0.0.1:2380"],
        ["ftp://127.0.0.1:2380"],
        ["http://127.0.0.1"],
        ["http://127.0.0.1:2380/path"],
        ["http://127.0.0.1:port"],
        ["http://[::1:2380"],
        ["http://127.0.0.1:7", "nonsense"],
    ],
)
def test_bad_urls_are_refused(cluster: GrowingCluster, urls: list[str]) -> None:
    """CLU-03."""
    client = cluster.client(0)
    assert rejected(lambda: client.member_add(*urls)) == BAD_URLS
    assert rejected(lambda: client.member_add(*urls, learner=True)) == BAD_URLS
    if not reference_under_test():  # etcd takes anything, and every member that tries it ends
        own = cluster.id_of(1)
        assert rejected(lambda: client.member_update(own, *urls)) == BAD_URLS


def test_many_urls_are_refused_as_a_whole(cluster: GrowingCluster) -> None:
    if reference_under_test():
        pytest.skip("etcd takes any number")
    urls = [f"http://127.0.0.1:{port}" for port in range(10_000, 11_000)]
    assert len("".join(urls)) > MAX_PEER_URLS_BYTES
    assert rejected(lambda: cluster.client(0).member_add(*urls, learner=True)) == BAD_URLS


def test_url_that_is_no_text_is_refused(cluster: GrowingCluster) -> None:
    body = b"\x0a\x03\xff\xfe\xfd"
    with pytest.raises(grpc.RpcError) as caught:
        cluster.client(0).raw_unary("/etcdserverpb.Cluster/MemberAdd", body)
    raised: Any = caught.value
    assert raised.code() in (Code.INTERNAL, Code.INVALID_ARGUMENT)  # etcd 3.5 takes it for a URL
    assert len(cluster.client(0).member_list().members) == 3


def test_a_url_twice_in_one_request_is_one_member(cluster: GrowingCluster) -> None:
    url = free_url()
    answer = cluster.client(0).member_add(url, url, learner=True)
    cluster.client(0).member_remove(answer.member.ID)
    assert set(answer.member.peerURLs) == {url}
    assert len(answer.members) == 4


def test_peer_url_of_a_member_is_refused(cluster: GrowingCluster) -> None:
    """CLU-04, CLU-12: kubeadm repeats an addition and looks the URL up then."""
    used = cluster.members[1].peer_url
    for i in range(3):
        client = cluster.client(i)
        assert rejected(lambda client=client: client.member_add(used)) == URL_EXISTS
        urls = (free_url(), used)
        assert rejected(lambda c=client, u=urls: c.member_add(*u, learner=True)) == URL_EXISTS
    own = cluster.id_of(0)
    assert rejected(lambda: cluster.client(2).member_update(own, used)) == URL_EXISTS


@pytest.mark.parametrize("member_id", [0, 1, 2**64 - 1])
def test_unknown_id_is_not_found(cluster: GrowingCluster, member_id: int) -> None:
    """CLU-09, CLU-12, CLU-13: kubeadm takes the refused removal for done."""
    for i in range(3):
        client = cluster.client(i)
        assert rejected(lambda c=client: c.member_remove(member_id)) == NOT_FOUND
        assert rejected(lambda c=client: c.member_update(member_id, free_url())) == NOT_FOUND
        if not reference_under_test():  # etcd 3.5 says that it is not in sync
            assert rejected(lambda c=client: c.member_promote(member_id)) == NOT_FOUND


def test_removed_id_is_not_found_any_more(cluster: GrowingCluster) -> None:
    """CLU-05, CLU-09."""
    client = cluster.client(0)
    url = free_url()
    with added(cluster, url, learner=True) as first:
        pass
    assert rejected(lambda: client.member_remove(first)) == NOT_FOUND
    assert rejected(lambda: client.member_update(first, free_url())) == NOT_FOUND
    if not reference_under_test():  # etcd makes ids of seconds: within one it is the same again
        with added(cluster, url, learner=True) as second:
            assert second not in (0, first)
    done = cluster.etcdctl("member", "remove", f"{first:x}")
    assert error(done) == "Error: etcdserver: member not found"


def test_one_learner_at_a_time(cluster: GrowingCluster) -> None:
    """CLU-06, CLU-13: on every member; a learner that never started is not in sync."""
    with added(cluster, free_url(), learner=True) as learner:
        for i in range(3):
            client = cluster.client(i)
            add = rejected(lambda c=client: c.member_add(free_url(), learner=True))
            assert add == TOO_MANY_LEARNERS
            assert rejected(lambda c=client: c.member_promote(learner)) == NOT_READY
    own = cluster.id_of(0)
    for i in range(3):
        assert rejected(lambda i=i: cluster.client(i).member_promote(own)) == NOT_LEARNER


def test_leadership_goes_to_voters_only(cluster: GrowingCluster) -> None:
    """CLU-14, MNT-28."""
    bad = (Code.FAILED_PRECONDITION, "etcdserver: bad leader transferee")
    leader = cluster.client(cluster.leader())
    with added(cluster, free_url(), learner=True) as learner:
        assert rejected(lambda: leader.move_leader(learner)) == bad
    assert rejected(lambda: leader.move_leader(12345)) == bad


def test_members_that_have_not_started_count_against_changes(cluster: GrowingCluster) -> None:
    """CLU-07, CLU-10: the wire's code is Unknown; a learner may be added all the same."""
    if reference_under_test():
        pytest.skip("etcd 3.5 still refuses the second addition as unhealthy")
    client = cluster.client(0)
    with added(cluster, free_url()), added(cluster, free_url()):
        third = rejected(lambda: client.member_add(free_url()))
        assert third == NOT_ENOUGH_STARTED
        for i in range(3):
            started = cluster.id_of(i)
            removal = rejected(lambda s=started: client.member_remove(s))
            assert removal == NOT_ENOUGH_STARTED
    assert cluster.voters(0) == 3


def test_update_replaces_the_peer_urls_alone(cluster: GrowingCluster) -> None:
    """CLU-12."""
    before = cluster.client(0).member_list().members[0]
    more = free_url()
    try:
        answer = cluster.client(1).member_update(before.ID, *before.peerURLs, more)
        [updated] = [m for m in answer.members if m.ID == before.ID]
        assert set(updated.peerURLs) == {*before.peerURLs, more}
        assert (updated.name, updated.clientURLs) == (before.name, before.clientURLs)
        assert (updated.isLearner, len(answer.members)) == (False, 3)
        out = ok(
            cluster.etcdctl(
                "member", "update", f"{before.ID:x}", f"--peer-urls={more},{before.peerURLs[0]}"
            )
        )
        assert (
            out.split()
            == f"Member {before.ID:x} updated in cluster {answer.header.cluster_id:x}".split()
        )
    finally:
        cluster.client(0).member_update(before.ID, *before.peerURLs)
    cluster.wait_ready()


def get(url: str) -> tuple[Any, Any]:
    with urllib.request.urlopen(url, timeout=10) as answer:
        return json.loads(answer.read()), answer.headers


def test_peer_port_tells_members_and_version(cluster: GrowingCluster) -> None:
    """HTP-06, HTP-15."""
    listed = cluster.client(0).member_list()
    for member in cluster.members:
        members, headers = get(f"{member.peer_url}/members")
        assert int(headers["X-Etcd-Cluster-ID"], 16) == listed.header.cluster_id
        assert headers["Content-Type"] == "application/json"
        assert sorted((m["id"], m["name"], *m["peerURLs"], *m["clientURLs"]) for m in members) == [
            (m.ID, m.name, *m.peerURLs, *m.clientURLs) for m in listed.members
        ]
        assert not any("isLearner" in m for m in members)
        version, _ = get(f"{member.peer_url}/version")
        assert version == get(f"http://{member.endpoint}/version")[0]


def test_waiting_change_of_a_client_that_left_does_no_harm(cluster: GrowingCluster) -> None:
    """Its deadline passes while the change is on its way; the next one is served."""
    with contextlib.suppress(grpc.RpcError):
        cluster.client(1).member_add(free_url(), learner=True, timeout=0.001)

    def clean() -> bool:
        for m in cluster.client(1).member_list().members:
            if m.isLearner:
                cluster.client(1).member_remove(m.ID)
        try:
            answer = cluster.client(1).member_add(free_url(), learner=True)
        except grpc.RpcError as refused:
            assert refused.details() in (UNHEALTHY, TOO_MANY_LEARNERS[1])
            return False
        cluster.client(1).member_remove(answer.member.ID)
        return len(cluster.client(1).member_list().members) == 3

    until_true(clean, what="the cluster is as before")


def test_requests_without_sense_change_nothing(cluster: GrowingCluster) -> None:
    before = cluster.client(0).member_list().members
    for name in ("MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"):
        for body in (b"\xff", b"\x08", b"\x0a\xff\xff\xff\xff\x0f"):
            with pytest.raises(grpc.RpcError) as caught:
                cluster.client(0).raw_unary(f"/etcdserverpb.Cluster/{name}", body)
            raised: Any = caught.value
            assert raised.code() == Code.INTERNAL
    assert cluster.client(0).member_list().members == before
