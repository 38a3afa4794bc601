"""Real members of different cluster incarnations keep apart, and those of one find each other."""

import shutil

import pytest

from kvstore.cli.main import main
from kvstore.server.bootstrap import identity_file
from kvstore.testing import wait_until
from tests.harness.hosts import READY, VOTES, WAIT_S, start_all
from tests.harness.sampling import rest_long
from tests.harness.snapshots import ETCD, ETCDUTL, KEEP_HISTORY, OURS
from tests.server.bootstrap.restoring import restore, save

pytestmark = pytest.mark.medium

OTHER_HISTORY = "was founded again on an empty disk, restored or forced"


def grown(hosts):
    """Return one founder, and two members that have joined it."""
    [first] = hosts.cluster(1)
    return [first, *(hosts.new(name).join(first).logs(VOTES) for name in ("m2", "m3"))]


def test_two_foundings_with_the_same_flags_share_their_ids_but_not_their_cluster_incarnation(hosts):
    [host] = hosts.cluster(1)
    header, first = host.client.status().header, host.history()
    host.kill()
    assert host.start().serves().history() == first
    host.wipe()
    again = host.start().serves().client.status().header
    assert (again.cluster_id, again.member_id) == (header.cluster_id, header.member_id)
    assert host.history() not in (0, first)


def test_a_founder_on_an_empty_disk_and_its_real_cluster_refuse_each_other(hosts):
    m1, m2, m3 = grown(hosts)
    m1.client.put("real", "1")
    m2.kill(), m3.kill(), m1.unmount()
    m1.start().serves().client.put("stray", "1")

    start_all(m2, m3)

    for host in (m1, m2):
        host.logs(OTHER_HISTORY)
        code, said = host.status()
        assert code == 1 and "different histories" in said, said
    m2.client.put("later", "1")
    assert [host.client.value("real") for host in (m1, m2, m3)] == [None, "1", "1"]
    assert [host.client.value("stray") for host in (m1, m2, m3)] == ["1", None, None]
    m1.kill()
    assert "is of history" in m1.start(f"--join={m2.endpoint}").refusal()
    m1.mount()
    assert m1.start(f"--join={m2.endpoint}").serves().client.value("later") == "1"
    wait_until(lambda: m1.status()[0] == 0, WAIT_S, "the cluster is healthy")


@pytest.mark.long
def test_a_founder_on_an_empty_disk_stops_if_its_cluster_calls_before_any_client(hosts):
    m1, m2, _ = grown(hosts)
    m1.unmount()
    assert "has already been bootstrapped" in m1.start().refusal()
    assert m2.client.put("k", "v")


@pytest.mark.long
def test_a_lone_founder_stops_if_a_cluster_with_another_id_calls_it(hosts):
    """A restore changes the cluster id, and so does a command without the other founders."""
    m1, m2, m3 = hosts.cluster(3)
    m2.client.put("real", "1")
    m1.unmount()
    m1.flags = [f"--initial-cluster=m1={m1.peer_url}"]
    for _ in range(2):  # as a supervisor would
        assert "another cluster" in m1.start().refusal()

    m1.wipe()
    assert m1.join(m2, "--join-replace").logs(VOTES).client.value("real") == "1"
    assert len(m3.listed()) == 3


@pytest.mark.parametrize("count", rest_long([1, 2]))
def test_newcomers_that_nobody_has_added_do_not_stop_an_empty_lone_member(hosts, count):
    lone, *newcomers = hosts.founders(1 + count)
    assert lone.outlasts(*newcomers).client.put("k", "v")


@pytest.mark.long
def test_etcd_as_a_newcomer_does_not_stop_an_empty_lone_member(hosts):
    lone, *newcomers = hosts.founders(3)
    lone.start(f"--initial-cluster=m1={lone.peer_url}").serves()
    for host in newcomers:
        host.member.program = ETCD
    start_all(*newcomers)
    assert lone.client.put("k", "v")


def alone_while_its_cluster_is_down(hosts):
    """Return a member that serves on an empty disk, and the other member of its real cluster."""
    m1, m2 = hosts.cluster(2)
    m2.answers().stop(), m1.unmount()
    m1.flags = [f"--initial-cluster=m1={m1.peer_url}"]
    return m1.start().serves(), m2


def test_a_leftover_member_stops_an_empty_lone_member_only_if_that_has_never_served(hosts):
    m1, m2 = alone_while_its_cluster_is_down(hosts)
    m2.start()
    assert m1.logs("is obsolete, stop its members").client.value("k") is None
    code, said = m1.status()
    assert code == 1 and "different histories" in said, said
    m1.stop()
    m1.start().serves().wipe()
    assert "is obsolete, stop its members" in m1.start().refusal()
    m2.kill()
    assert m1.start().serves().client.put("k", "v")


@pytest.mark.long
def test_a_lone_founder_stops_if_the_others_were_restored_without_it(hosts, tmp_path):
    [source] = hosts.cluster(1)
    source.client.put("real", "1")
    snapshot = save(source, tmp_path / "snapshot.db")
    m1, *others = hosts.founders(3)
    for host in others:
        restore(host, snapshot)
    start_all(*others)
    assert "another cluster" in m1.start(f"--initial-cluster=m1={m1.peer_url}").refusal()


@pytest.mark.long
@pytest.mark.parametrize(
    ("write", "read"), [("put own 1", "get own"), ("user add own:secret", "user list")]
)
def test_calls_from_another_cluster_do_not_stop_a_member_with_data(hosts, write, read):
    m1, m2 = alone_while_its_cluster_is_down(hosts)
    m1.etcdctl(*write.split())
    m2.start()
    m1.logs("cluster ID mismatch").stop()
    m1.start().logs("cluster ID mismatch").serves()
    assert "own" in m1.etcdctl(*read.split()).split()


@pytest.mark.long
def test_a_majority_on_empty_disks_does_not_overwrite_the_member_with_the_data(hosts):
    m1, m2, m3 = hosts.cluster(3)
    m3.client.put("real", "1")
    m3.kill(), m1.unmount(), m2.unmount()
    start_all(m1, m2)
    for number in range(20):
        m1.client.put("stray", str(number))

    m3.start().logs("while this member was away with the older data")

    assert READY not in m3.log()
    m2.kill(), m1.mount()
    m1.start()
    assert (m3.serves().client.value("real"), m3.client.value("stray")) == ("1", None)


@pytest.mark.long
@pytest.mark.parametrize("same_cluster_id", [False, True])
def test_an_empty_member_that_serves_stops_once_its_cluster_has_a_quorum(hosts, same_cluster_id):
    m1, m2, m3 = grown(hosts) if same_cluster_id else hosts.cluster(3)
    m1.client.put("real", "1")  # as in etcd, the next entry makes the last promotion durable
    m2.answers(), m3.answers()
    m2.kill(), m3.kill(), m1.unmount()
    m1.flags = [f"--initial-cluster=m1={m1.peer_url}"]
    m1.start().serves()

    start_all(m2, m3)

    assert "--join-replace" in m1.refusal()


def test_founders_may_start_one_after_the_other_and_crash_on_the_way(hosts):
    m1, m2, m3 = hosts.founders(3)
    m1.start().logs("serving peer traffic").kill()
    start_all(m1, m2)
    m1.client.put("k", "v")
    m3.start().logs("serving peer traffic").kill()
    assert m3.start().serves().client.value("k") == "v"
    assert m1.history() == m2.history() == m3.history() != 0


@pytest.mark.long
def test_a_lone_founder_says_what_it_waits_for_and_stops_when_told(hosts):
    m1, _, _ = hosts.founders(3)
    m1.start().logs("waiting for a majority of --initial-cluster").stop()


@pytest.mark.long
def test_members_that_were_restored_separately_agree_on_a_new_cluster_incarnation(hosts, tmp_path):
    members = m1, m2, m3 = hosts.cluster(3)
    m1.client.put("k", "saved")
    snapshot, histories = save(m1, tmp_path / "saved.db"), {m1.history()}
    for tools in ((OURS, OURS, OURS), (OURS, ETCDUTL, OURS)):
        m1.client.put("k", "later")
        for host, tool in zip(members, tools, strict=True):
            restore(host, snapshot, tool, *[KEEP_HISTORY] * (tool == OURS and ETCDUTL in tools))
        start_all(m1, m2)
        assert m3.start().serves().client.value("k") == "saved"
        [new] = {host.history() for host in members}
        assert new not in histories
        histories.add(new)


@pytest.mark.long
def test_a_member_that_was_not_restored_keeps_its_data_and_blocks_nobody(hosts, tmp_path):
    m1, m2, m3 = hosts.cluster(3)
    m1.client.put("k", "saved")
    snapshot = save(m1, tmp_path / "saved.db")
    m3.client.put("k", "later")
    restore(m1, snapshot), restore(m2, snapshot)

    start_all(m1, m2)

    m1.logs(OTHER_HISTORY), m3.logs(OTHER_HISTORY)
    assert m1.client.put("new", "1") and m1.client.value("k") == "saved"
    assert m3.client.get("k", serializable=True).kvs[0].value == b"later"


@pytest.mark.long
@pytest.mark.parametrize("third", ["is empty", "has the restored data"])
def test_a_founder_with_other_data_is_refused(hosts, tmp_path, third):
    m1, m2, m3 = hosts.cluster(3)
    m1.client.put("k", "older")
    older = save(m1, tmp_path / "older.db")
    m1.client.put("k", "newer")
    newer = save(m1, tmp_path / "newer.db")
    restore(m1, newer), restore(m2, newer)
    m3.wipe() if third == "is empty" else restore(m3, older)
    start_all(m1, m2)

    m3.start().logs("restore each from the same snapshot")

    m1.logs(f"it {third}")
    assert READY not in m3.log()
    m3.wipe()
    assert m3.join(m1).serves().client.value("k") == "newer"


@pytest.mark.long
def test_the_members_that_a_forced_cluster_has_left_behind_cannot_come_back(hosts):
    m1, m2, m3 = hosts.cluster(3)
    before = m1.history()
    m1.kill()
    assert "have a quorum with this one" in m1.start("--force-new-cluster").refusal()
    m2.kill(), m3.kill()
    m1.start("--force-new-cluster").serves().client.put("k", "forced")
    assert m1.history() not in (0, before)

    assert "is of history" in m2.start(f"--join={m1.endpoint}").refusal()
    start_all(m2, m3)

    m1.logs(OTHER_HISTORY), m2.logs(OTHER_HISTORY)
    assert (m1.client.value("k"), m2.client.value("k")) == ("forced", None)
    m1.kill(), m2.wipe(), m3.kill()
    m1.start().serves()
    assert m2.join(m1).serves().client.value("k") == "forced"


def test_a_member_that_was_restored_without_the_cluster_flags_does_not_serve_alone(hosts, tmp_path):
    [old], (m1, *_) = hosts.cluster(1), hosts.founders(3)
    old.client.put("k", "v")
    snapshot = save(old, tmp_path / "saved.db")
    assert main(["snapshot", "restore", str(snapshot), f"--data-dir={m1.data_dir}"]) == 0
    assert "was restored as a cluster of 1" in m1.start().refusal()
    assert m1.start(f"--initial-cluster=m1={m1.peer_url}").serves().client.value("k") == "v"


@pytest.mark.long
def test_the_refusal_of_a_restore_without_flags_says_how_to_serve_it_alone(hosts, tmp_path):
    [old], (m1, m2, _) = hosts.cluster(1), hosts.founders(3)
    old.client.put("k", "v")
    snapshot = save(old, tmp_path / "saved.db")
    assert main(["snapshot", "restore", str(snapshot), f"--data-dir={m1.data_dir}"]) == 0
    assert "remove the other members from --initial-cluster" in m1.start().refusal()
    m1.start(f"--initial-cluster=m1={m1.peer_url}").serves().logs("member update")
    m1.client.update_member(m1.id_of(m1), m1.peer_url)
    assert m2.join(m1).serves().client.get("k", serializable=True).kvs


def test_a_log_is_not_used_with_the_database_of_another_founding(hosts, tmp_path):
    [host] = hosts.cluster(1, f"--wal-dir={tmp_path / 'wal'}")
    for number in range(10):
        host.client.put("real", str(number))
    host.unmount()
    (tmp_path / "wal").rename(tmp_path / "real")
    host.start().serves().stop()
    shutil.rmtree(tmp_path / "wal")
    (tmp_path / "real").rename(tmp_path / "wal")
    assert "another founding than the log" in host.start().refusal()
    host.mount()
    assert host.start().serves().client.value("real") == "9"


@pytest.mark.parametrize("content", [None, b"{"], ids=["is missing", "is damaged"])
def test_data_without_its_identity_starts_only_as_a_new_cluster(hosts, content):
    [host] = hosts.cluster(1)
    host.client.put("k", "v")
    path = host.data_dir / "member/snap" / identity_file.NAME
    host.stop()
    path.unlink() if content is None else path.write_bytes(content)
    assert f"{path} is " in host.start().refusal()
    assert host.start("--force-new-cluster").serves().client.value("k") == "v"
