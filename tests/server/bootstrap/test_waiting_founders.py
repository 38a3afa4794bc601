"""A real founder that has met its cluster founds no other, and each step in its log works."""

import pytest

from tests.harness.hosts import READY, VOTES, start_all
from tests.harness.waiting_founder import HAS_MET, waiting_founder
from tests.server.bootstrap.restoring import restore, save

pytestmark = pytest.mark.long


def expect_both_to_wait(founder, wiped, step):
    """Start the founder and the wiped member, and wait until the founder advises a step."""
    wiped.start()
    founder.start().logs(HAS_MET).logs(step)
    wiped.logs("waiting for a majority of --initial-cluster")
    assert (founder.history(), wiped.history()) == (0, 0)
    assert READY not in founder.log() + wiped.log()


@pytest.mark.parametrize("has_drawn", [False, True])
def test_a_founder_waits_beside_a_wiped_member_until_its_cluster_is_back(hosts, has_drawn):
    founder, holder, wiped = waiting_founder(hosts, has_drawn=has_drawn)
    expect_both_to_wait(founder, wiped, "Start the members that are down")

    wiped.mount()
    start_all(holder, wiped)

    assert founder.serves().client.value("k") == "v"


def test_the_member_with_the_data_can_be_forced_and_the_others_join_it(hosts):
    founder, holder, wiped = waiting_founder(hosts)
    expect_both_to_wait(founder, wiped, "once with --force-new-cluster")

    founder.wipe()
    wiped.wipe()
    holder.start("--force-new-cluster").serves()

    for host in (founder, wiped):
        assert host.join(holder).logs(VOTES).client.value("k") == "v"


def test_an_operator_who_has_wiped_the_others_on_purpose_can_begin_empty(hosts):
    founder, holder, wiped = waiting_founder(hosts)
    holder.wipe()
    expect_both_to_wait(founder, wiped, "start them empty with their usual flags")

    founder.wipe()
    wiped.wipe()
    start_all(founder, wiped)

    assert founder.client.value("k") is None


def test_an_operator_who_has_wiped_the_others_on_purpose_can_restore(hosts, tmp_path):
    [source] = hosts.cluster(1)
    source.client.put("k", "saved")
    snapshot = save(source, tmp_path / "saved.db")
    members = founder, holder, wiped = waiting_founder(hosts)
    holder.wipe()
    expect_both_to_wait(founder, wiped, "restore each from a snapshot")

    for host in members:
        restore(host, snapshot)
    start_all(*members)

    assert founder.client.value("k") == "saved"


def test_a_founder_joins_the_cluster_that_a_wiped_majority_founds_without_it(hosts):
    founder, holder, wiped = waiting_founder(hosts)
    holder.wipe()

    start_all(founder, holder, wiped)

    assert founder.client.value("k") is None
