"""A repair never stops the cluster for good, with real members."""

import shutil
from dataclasses import replace

import pytest

from kvstore.server.bootstrap import identity_file
from kvstore.server.membership.ids import compute_member_id
from tests.harness.hosts import VOTES, WAIT_S, add_voter
from tests.harness.linux import only_on_linux
from tests.harness.repairs import remove_failing_member, remove_leader_of_two_and_crash

pytestmark = pytest.mark.medium


@only_on_linux("limits the files of another process")
def test_a_new_voter_starts_while_the_removal_of_a_failing_member_is_pending(hosts):
    survivors, new = remove_failing_member(hosts, hosts.cluster(3))
    assert new.start().serves().client.value("paid") == "yes"
    assert new.listed().keys() == {host.peer_url for host in (*survivors, new)}


def test_a_removed_leader_votes_again_after_a_crash_and_then_exits(hosts):
    removed, remaining = remove_leader_of_two_and_crash(hosts.cluster(2))
    removed.start().logs("permanently removed")
    assert remaining.start().serves().client.value("paid") == "yes"
    assert removed.member.wait_exit(WAIT_S) == 0


def test_a_voter_that_was_added_can_start_with_join_although_the_quorum_needs_it(hosts):
    [m1] = hosts.cluster(1)
    m1.client.put("paid", "yes")
    m2 = add_voter(hosts, "m2", [m1])
    m2.flags = []
    assert m2.join(m1).serves().client.value("paid") == "yes"


@pytest.mark.long
def test_the_advice_ends_the_wait_of_a_first_start_and_keeps_every_write(hosts):
    m1, m2 = hosts.cluster(2)
    m3 = add_voter(hosts, "m3", [m1, m2])
    m2.client.put("paid", "yes")
    m2.wipe()
    m3.start().logs("needs a majority of the other voters")
    m1.logs("half a vote")
    assert all("--force-new-cluster" in host.log() for host in (m1, m3))
    m1.reports("--force-new-cluster")

    m1.stop(), m3.stop()
    shutil.copytree(m1.data_dir, m1.data_dir.with_suffix(".copy"))
    m1.start("--force-new-cluster").serves()
    m3.unmount()

    assert m3.join(m1).logs(VOTES).client.value("paid") == "yes"


@pytest.mark.long
def test_the_others_go_on_without_a_founder_that_was_lost_during_the_founding(hosts):
    lost, m2, m3 = hosts.founders(3)
    m2.start().logs("serving peer traffic").stop()
    snap_dir = m2.data_dir / "member" / "snap"
    pledge = compute_member_id((lost.peer_url,), "etcd-cluster"), 1
    identity_file.save(snap_dir, replace(identity_file.load(snap_dir), pledge=pledge))
    m2.start(), m3.start().logs("follow their logs")

    m2.logs("goes on without it")

    assert m2.serves().client.put("k", "v")
