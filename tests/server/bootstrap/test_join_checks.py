"""Joining checks before it changes anything, and says what is missing."""

import re

import pytest

from kvstore.testing import wait_until
from tests.harness.hosts import READY, VOTES, WAIT_S, start_all, unused_url

pytestmark = pytest.mark.medium

NOT_READY = "can only promote a learner member which is in sync with leader"
SMALL_QUOTA = "--quota-backend-bytes=1000000"


def fill(host):
    for number in range(4):
        host.client.put(f"k{number}", bytes(500_000))
    wait_until(lambda: host.client.status().dbSizeInUse > 2_000_000, WAIT_S, "it is committed")


def add_learner(hosts, first, *flags, url=""):
    new = hosts.new("m2")
    member_id = first.client.add_member(url or new.peer_url, learner=True).member.ID
    initial = f"--initial-cluster=m1={first.peer_url},m2={url or new.peer_url}"
    new.flags = [initial, "--initial-cluster-state=existing"]
    return new.start(*flags).logs(READY), f"{member_id:x}"


def test_a_learner_with_a_wrong_peer_url_votes_once_that_is_corrected(hosts):
    [m1] = hosts.cluster(1)
    wrong = unused_url()
    m2 = hosts.new("m2").join(m1, f"--initial-advertise-peer-urls={wrong}")
    m2.logs(f"member m1 does not reach the learner at {wrong}")
    assert m1.listed() == {m1.peer_url: False, wrong: True}
    m2.kill()
    m2.start().logs(VOTES).logs("a cluster of two stops when either member does")
    assert m1.listed() == {m1.peer_url: False, m2.peer_url: False}


@pytest.mark.long
def test_member_promote_names_a_wrong_peer_url_until_member_update(hosts):
    [m1] = hosts.cluster(1)
    m2, member_id = add_learner(hosts, m1, url=(wrong := unused_url()))
    said = m1.etcdctl("--command-timeout=1m", "member", "promote", member_id)
    assert NOT_READY in said and f"does not reach the learner at {wrong}" in said
    code, said = m1.status()
    assert code == 1 and f"member update {member_id}" in said, said
    m1.etcdctl("member", "update", member_id, f"--peer-urls={m2.peer_url}")
    wait_until(lambda: "promoted" in m1.etcdctl("member", "promote", member_id), WAIT_S, "it votes")
    wait_until(lambda: m1.status()[0] == 0, WAIT_S, "the cluster is healthy")


def test_a_member_with_too_small_a_quota_does_not_join(hosts):
    [m1] = hosts.cluster(1)
    fill(m1)
    m2 = hosts.new("m2").join(m1, SMALL_QUOTA)
    assert f"Start it with --quota-backend-bytes={2**31}" in m2.refusal()
    assert m1.listed() == {m1.peer_url: False}
    m2.start("--quota-backend-bytes=20000000").logs(VOTES)


@pytest.mark.long
def test_a_learner_with_too_small_a_quota_raises_no_alarm_and_is_not_promoted(hosts):
    [m1] = hosts.cluster(1)
    fill(m1)
    m2, member_id = add_learner(hosts, m1, SMALL_QUOTA)
    m1.client.put("after", "1")
    wait_until(lambda: bool(m2.client.get("after", serializable=True).kvs), WAIT_S, "it is there")
    assert "does not fit the learner's quota" in m1.etcdctl("member", "promote", member_id)
    assert not m1.client.list_alarms().alarms


def test_replacing_leaves_a_running_member_alone_whatever_its_client_url(hosts):
    m1, m2 = hosts.cluster(2, f"--advertise-client-urls={unused_url()}")
    assert f"is running at {m2.peer_url}" in hosts.new("m2").join(m1, "--join-replace").refusal()
    assert m2.peer_url in m1.listed()


@pytest.mark.long
def test_replacing_leaves_a_member_alone_that_only_the_cluster_reaches(hosts):
    m1, _, m3 = hosts.cluster(3)
    m1.client.update_member(m1.id_of(m3), listed := unused_url())
    said = hosts.new("m3").join(m1, "--join-replace").refusal()
    assert "is running: it is connected to" in said
    assert listed in m1.listed() and m3.client.put("k", "v")


@pytest.mark.long
def test_replacing_refuses_a_cluster_that_initial_cluster_does_not_describe(hosts):
    production, (*_, staging) = hosts.cluster(3), hosts.founders(3)
    production[2].wipe()
    before = production[0].listed()
    said = staging.join(production[0], "--join-replace").refusal()
    assert "--initial-cluster describes another one" in said
    assert production[0].listed() == before
    production[2].join(production[0], "--join-replace").logs(VOTES)


def test_a_member_with_data_refuses_only_if_join_answers_for_another_cluster(hosts):
    [m1], [alone] = hosts.cluster(1), hosts.cluster(1)
    alone.client.put("k", "v")
    alone.kill()
    assert "is of another cluster" in alone.join(m1).refusal()
    m1.kill()
    assert alone.start().serves().client.value("k") == "v"


@pytest.mark.long
def test_a_join_names_the_abandoned_learner_that_it_waits_behind(hosts):
    [m1] = hosts.cluster(1)
    abandoned = m1.client.add_member(url := unused_url(), learner=True).member.ID
    m2 = hosts.new("m2").join(m1).logs(f"kvstore member remove {abandoned:x}").logs(url)
    m1.client.remove_member(abandoned)
    m2.logs(VOTES)


@pytest.mark.long
def test_a_join_says_whether_its_endpoint_is_silent_or_has_no_quorum(hosts):
    m1, m2 = hosts.cluster(2)
    m2.kill()
    hosts.new("a").join(m2).logs(f"no member answers at {m2.endpoint}")
    hosts.new("b").join(m1).logs(f"no quorum answers through {m1.endpoint}")


@pytest.mark.long
def test_a_join_that_waits_for_a_missing_founder_names_the_way_out(hosts):
    m1, m2, _ = hosts.founders(3)
    start_all(m1, m2)
    new = hosts.new("new").join(m1).logs("kvstore member remove")
    [missing] = re.findall(r"member remove (\w+)", m1.status()[1])
    wait_until(
        lambda: "removed" in m1.etcdctl("member", "remove", missing), WAIT_S, "it is removed"
    )
    assert len(new.logs(VOTES).listed()) == 3
