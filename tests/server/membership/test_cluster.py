"""Member and cluster ids, the member list in the backend, and its changes."""

from dataclasses import replace
from hashlib import sha1
from itertools import product

import pytest

from kvstore.api.errors import (
    MEMBER_NOT_FOUND,
    MEMBER_NOT_LEARNER,
    PEER_URL_EXIST,
    TOO_MANY_LEARNERS,
    EtcdError,
)
from kvstore.api.version import VERSION
from kvstore.pb.rpc_pb2 import Member
from kvstore.server.formats import LEVEL, LEVELS, OLDEST_LEVEL
from kvstore.server.membership.changes import decode_level
from kvstore.server.membership.cluster import Cluster, MemberInfo, load_level
from kvstore.server.membership.ids import compute_cluster_id, compute_member_id, fresh_member_id
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.storage.backend.contract import MEMBERS, META
from kvstore.server.storage.backend.memory import MemoryBackend

THREE = {f"m{i}": (f"http://127.0.0.1:{2380 + i}",) for i in range(3)}


def test_ids_are_those_that_etcd_computes_from_the_same_flags() -> None:
    """These two numbers are what a stand-alone etcd with default flags shows."""
    member = compute_member_id(["http://localhost:2380"], "etcd-cluster")
    assert f"{member:x}" == "8e9e05c52164694d"
    assert f"{compute_cluster_id([member]):x}" == "cdf818194e3a8c32"


def test_ids_do_not_depend_on_the_order_of_urls_and_members() -> None:
    urls = ["http://10.0.0.1:2380", "http://10.0.0.2:2380"]
    assert compute_member_id(urls, "t") == compute_member_id(urls[::-1], "t")
    digest = sha1(bytes(7) + b"\1" + bytes(7) + b"\2").hexdigest()
    assert compute_cluster_id([1, 2]) == compute_cluster_id([2, 1]) == int(digest[:16], 16)


def test_another_token_makes_another_cluster() -> None:
    first = Cluster.bootstrap(MemoryBackend(), THREE, "one")
    second = Cluster.bootstrap(MemoryBackend(), THREE, "two")
    assert first.cluster_id != second.cluster_id
    assert first.members.keys().isdisjoint(second.members)


def test_member_list_survives_a_restart() -> None:
    """CLU-01, CLU-16: a published member shows name and client URLs, another neither."""
    backend = MemoryBackend()
    cluster = Cluster.bootstrap(backend, THREE, "token")
    assert {info.name for info in cluster.members.values()} == {""}
    published = min(cluster.members)
    cluster.publish(published, "m0", ("http://127.0.0.1:2379",))
    cluster.raise_level(LEVEL)
    backend.commit()
    again = Cluster.load(backend.crash())
    assert again is not None
    assert again.members == cluster.members
    assert (again.level, again.version) == (LEVEL, LEVELS[LEVEL])
    listed = again.to_pb()
    assert [member.ID for member in listed] == sorted(cluster.members)
    assert [member.name for member in listed] == ["m0", "", ""]
    assert list(listed[0].clientURLs) == ["http://127.0.0.1:2379"]
    assert not listed[1].clientURLs


def test_an_empty_backend_holds_no_cluster() -> None:
    assert Cluster.load(MemoryBackend()) is None


def test_a_new_cluster_forgets_the_members_of_a_restored_one() -> None:
    backend = MemoryBackend()
    old = Cluster.bootstrap(backend, THREE, "old")
    old.raise_level(LEVEL)
    backend.commit()
    Cluster.bootstrap(backend, {"new": ("http://127.0.0.1:1",)}, "new")
    restored = Cluster.load(backend)
    assert restored is not None
    assert [info.peer_urls for info in restored.members.values()] == [("http://127.0.0.1:1",)]
    assert (restored.level, restored.version) == (OLDEST_LEVEL, "")


def test_the_level_is_the_lowest_of_all_members_and_never_goes_back() -> None:
    """HTP-06. Learners count, and so does a member that is away: it may come back older."""
    backend = MemoryBackend()
    cluster = Cluster.bootstrap(backend, THREE, "token")
    one, two, learner = sorted(cluster.members)
    cluster.members[learner] = replace(cluster.members[learner], is_learner=True)
    assert cluster.level_due({one: 9}) == OLDEST_LEVEL, "a first decision needs nobody"
    cluster.raise_level(OLDEST_LEVEL)
    assert cluster.level_due({one: 9, two: 9}) is None
    assert cluster.level_due({one: 9, two: 9, learner: 8}) == 8
    cluster.raise_level(8)
    assert cluster.level_due({one: 9, two: 7, learner: 8}) is None
    cluster.raise_level(7)
    assert cluster.level == Cluster.load(backend).level == 8


@pytest.mark.parametrize("old", range(1, OLDEST_LEVEL))
def test_an_old_level_is_stored_as_it_was_and_rises_although_members_are_away(old):
    backend = MemoryBackend()
    Cluster.bootstrap(backend, THREE, "token").raise_level(decode_level(b"%d" % old))
    cluster = Cluster.load(backend)
    assert (load_level(backend), cluster.level) == (old, OLDEST_LEVEL)
    assert cluster.level_due({}) == OLDEST_LEVEL


def test_the_cluster_version_is_that_of_the_announced_release() -> None:
    """A new minor version of etcd's API needs a cluster level of its own."""
    assert LEVELS[LEVEL] == VERSION.rpartition(".")[0] + ".0"


def added(cluster: Cluster, member_id: int, *urls: str, learner: bool = False) -> MemberInfo:
    info = MemberInfo(member_id, "", urls, (), learner)
    cluster.add(info, max_learners=1)
    return info


def three() -> Cluster:
    return Cluster.bootstrap(MemoryBackend(), THREE, "token")


def test_changes_survive_a_restart() -> None:
    backend = MemoryBackend()
    cluster = Cluster.bootstrap(backend, THREE, "token")
    gone = min(cluster.members)
    cluster.remove(gone)
    added(cluster, 77, "http://127.0.0.1:9", learner=True)
    cluster.promote(77)
    cluster.update(77, ("http://127.0.0.1:10",))
    backend.commit()
    again = Cluster.load(backend.crash())
    assert again is not None
    assert again.members == cluster.members
    assert again.removed == {gone}
    assert again.members[77] == MemberInfo(77, "", ("http://127.0.0.1:10",))


def test_peer_url_of_another_member_is_refused() -> None:
    """CLU-04, CLU-12: at an addition and at an update; a member may keep its own."""
    cluster = three()
    first, second, _ = cluster.members.values()
    with pytest.raises(EtcdError) as caught:
        added(cluster, 77, "http://127.0.0.1:1", *first.peer_urls)
    assert caught.value.status is PEER_URL_EXIST
    with pytest.raises(EtcdError) as caught:
        cluster.update(second.id, first.peer_urls)
    assert caught.value.status is PEER_URL_EXIST
    cluster.publish(second.id, "second", ("http://c",))
    cluster.update(second.id, (*second.peer_urls, "http://127.0.0.1:1"))
    updated = cluster.members[second.id]
    assert updated.peer_urls == (*second.peer_urls, "http://127.0.0.1:1")
    assert (updated.name, updated.client_urls) == ("second", ("http://c",))


def test_removed_id_is_barred_for_ever() -> None:
    """CLU-05, CLU-09: it cannot come back, be removed again, updated or promoted."""
    cluster = three()
    gone = next(iter(cluster.members))
    cluster.remove(gone)
    calls = (
        lambda: added(cluster, gone, "http://127.0.0.1:1"),
        lambda: cluster.remove(gone),
        lambda: cluster.update(gone, ("http://127.0.0.1:1",)),
        lambda: cluster.promote(gone),
        lambda: cluster.remove(12345),
    )
    for call in calls:
        with pytest.raises(EtcdError) as caught:
            call()
        assert caught.value.status is MEMBER_NOT_FOUND
    cluster.publish(gone, "ghost", ())
    assert gone not in cluster.members


def test_id_of_a_refused_addition_is_barred() -> None:
    """A copy of the entry that comes later must not succeed: its asker was told that it failed."""
    cluster = three()
    first = next(iter(cluster.members.values()))
    with pytest.raises(EtcdError):
        added(cluster, 77, *first.peer_urls)
    cluster.remove(first.id)
    with pytest.raises(EtcdError) as caught:
        added(cluster, 77, *first.peer_urls)
    assert caught.value.status is MEMBER_NOT_FOUND
    added(cluster, 78, *first.peer_urls)


def test_learners_are_limited_and_only_learners_are_promoted() -> None:
    """CLU-06, CLU-13: the limit is that of the member which proposed the addition."""
    cluster = three()
    added(cluster, 77, "http://127.0.0.1:1", learner=True)
    assert 77 not in [info.id for info in cluster.voters()]
    with pytest.raises(EtcdError) as caught:
        added(cluster, 78, "http://127.0.0.1:2", learner=True)
    assert caught.value.status is TOO_MANY_LEARNERS
    cluster.add(MemberInfo(79, "", ("http://127.0.0.1:3",), (), True), max_learners=2)
    cluster.promote(77)
    with pytest.raises(EtcdError) as caught:
        cluster.promote(77)
    assert caught.value.status is MEMBER_NOT_LEARNER


def test_the_id_of_an_added_member_hashes_its_sorted_urls_and_all_bits_of_the_salt():
    salt = int.from_bytes(b"12345678", "big")
    for urls in (["http://a:1", "http://b:1"], ["http://b:1", "http://a:1"]):
        expected = int(sha1(b"http://a:1http://b:112345678").hexdigest()[:16], 16)
        assert fresh_member_id(urls, salt) == compute_member_id(urls, "12345678") == expected


def rows(backend):
    return {table: dict(backend.scan(table, b"", None)) for table in (META, MEMBERS)}


def state(cluster):
    public = {name: value for name, value in vars(cluster).items() if not name.startswith("_")}
    return public | {"terms": cluster.terms.at(9)}


def change_everything(cluster):
    added(cluster, 1, "p", learner=True)
    added(cluster, 3, "q")
    cluster.remove(3)
    cluster.publish(1, "one", ("c",))
    cluster.record_dir_incarnation(1, DirectoryIncarnation(6, 70), new=False)
    cluster.raise_level(4)
    cluster.terms.begin(5, (1 << 40) + 2)


def only_member_two(backend):
    return Cluster.write(backend, 0x102, [MemberInfo(2, "", ("a", "b"))])


def test_the_stored_rows_are_those_that_other_releases_write():
    backend = MemoryBackend()
    before = rows(backend)[META]
    change_everything(only_member_two(backend))
    assert rows(backend)[META] == before | {
        b"cluster_id": bytes(6) + b"\1\2",
        b"cluster_level": b"4",
        b"first_token": b"70",
        b"term/" + bytes(7) + b"\5": b"\0\0\1\0\0\0\0\2",
    }
    values = (
        b'{"name": "one", "peer_urls": ["p"], "client_urls": ["c"], "is_learner": true,'
        b' "claim": [6, 70]}',
        b'{"name": "", "peer_urls": ["a", "b"], "client_urls": [], "is_learner": false}',
        b'{"removed": true}',
    )
    assert rows(backend)[MEMBERS] == {i.to_bytes(8, "big"): row for i, row in enumerate(values, 1)}


def test_a_new_member_list_leaves_no_row_of_the_old_one_and_all_rows_of_others():
    used, fresh = MemoryBackend(), MemoryBackend()
    others = {b"term": b"x", b"term0": b"y"}
    for backend, (key, value) in product((used, fresh), others.items()):
        backend.put(META, key, value)
    change_everything(Cluster.bootstrap(used, THREE, "old"))
    assert Cluster.load(used).terms.at(4) == 0
    assert (
        state(only_member_two(used)) == state(only_member_two(fresh)) == state(Cluster.load(used))
    )
    assert rows(used) == rows(fresh) and rows(used)[META].items() >= others.items()


def test_after_a_snapshot_the_list_is_that_of_the_new_backend_and_is_written_there():
    old, new = MemoryBackend(), MemoryBackend()
    cluster, expected = only_member_two(old), only_member_two(new)
    change_everything(cluster)
    cluster.restore(new)
    assert state(cluster) == state(expected)
    change_everything(cluster)
    assert rows(new) == rows(old) and state(Cluster.load(new)) == state(cluster)


def test_clients_see_every_field_of_each_member_in_the_order_of_ids():
    """CLU-01."""
    cluster = only_member_two(MemoryBackend())
    change_everything(cluster)
    assert cluster.to_pb() == [
        Member(ID=1, name="one", peerURLs=["p"], clientURLs=["c"], isLearner=True),
        Member(ID=2, peerURLs=["a", "b"]),
    ]
