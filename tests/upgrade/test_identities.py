"""A cluster of an earlier release gets its history, and takes members until it has one."""

import pytest

from kvstore.testing import wait_until
from tests.harness.hosts import VOTES, WAIT_S, Host, Hosts, start_all
from tests.harness.waiting_founder import HAS_MET, waiting_founder
from tests.upgrade.versions import PRESENT, RELEASES

pytestmark = pytest.mark.long

WITHOUT_IDENTITIES = "0.4.0"


@pytest.fixture
def hosts(tmp_path):
    with Hosts(tmp_path) as made:
        yield made


def run(version, *members):
    """Start members with a version, and wait until they answer."""
    for host in members:
        host.kill()
        version.give_to(host.member)
        host.start()
    for host in members:
        host.answers()


@pytest.mark.parametrize("name", RELEASES)
def test_an_upgraded_cluster_has_one_history_and_refuses_an_empty_disk(hosts, unpacked, name):
    members = m1, m2, m3 = hosts.founders(3)
    run(unpacked(name), *members)
    m1.client.put("k", "v")
    if name == "0.1.0":  # its members cannot work with later ones
        run(PRESENT, *members)
    else:
        for host in members:
            run(PRESENT, host)
            host.client.put(host.name, "upgraded")

    wait_until(lambda: all(map(Host.history, members)), WAIT_S, "all have a history")

    assert len(set(map(Host.history, members))) == 1
    m1.stop(), m2.kill(), m3.wipe()
    m3.start().logs("serving peer traffic")
    m1.start()
    assert "has already been bootstrapped" in m3.refusal()
    assert m2.start().serves().client.value("k") == "v"


def test_members_of_two_releases_found_and_join_a_cluster_together(hosts, unpacked):
    old = unpacked(WITHOUT_IDENTITIES)
    m1, m2, m3 = hosts.founders(3)
    m1.start().logs("serving peer traffic")
    run(old, m2)
    m1.serves().client.put("k", "v")
    start_all(m3)
    m4, m5 = hosts.new("m4"), hosts.new("m5")
    old.give_to(m5.member)
    m4.join(m2).logs(VOTES), m5.join(m1).logs(VOTES)
    members = (m1, m2, m3, m4, m5)
    assert [(host.history(), host.client.value("k")) for host in members] == [(0, "v")] * 5

    run(PRESENT, m2, m5)

    wait_until(lambda: all(map(Host.history, members)), WAIT_S, "all have a history")


def test_an_empty_disk_is_refused_by_an_old_member_that_starts_later(hosts, unpacked):
    members = m1, m2, m3 = hosts.founders(3)
    run(unpacked(WITHOUT_IDENTITIES), *members)
    m3.client.put("k", "v")
    m1.answers().stop(), m2.kill(), m3.wipe()  # a killed member may forget that m3 has started
    PRESENT.give_to(m3.member)
    m3.start().logs("serving peer traffic")
    m1.start()
    assert "has already been bootstrapped" in m3.refusal()


def test_founders_of_two_releases_with_identities_use_tags_only_after_the_upgrade(hosts, unpacked):
    members = m1, m2, m3 = hosts.founders(3)
    unpacked("0.5.0").give_to(m2.member)
    start_all(m1, m2)[1].client.put("k", "v")
    start_all(m3)
    assert all('"cluster-level":5' not in host.log() for host in members)

    run(PRESENT, m2)

    for host in members:
        assert host.logs('"cluster-level":5').client.value("k") == "v"
        assert "different branches" not in host.log()


@pytest.mark.parametrize("name", [WITHOUT_IDENTITIES, "0.6.0"])
def test_an_earlier_release_stops_an_empty_lone_member_only_if_it_was_theirs(hosts, unpacked, name):
    lone, *others = hosts.founders(3)
    for host in others:
        unpacked(name).give_to(host.member)
    lone.outlasts(*others).wipe()

    lone.start(*others[0].flags).serves().unmount()

    assert "another cluster" in lone.start().refusal()


@pytest.mark.parametrize("name", ["0.6.0", "0.10.0"])
def test_wiped_members_of_an_earlier_release_neither_count_on_a_bound_founder_nor_wait_for_it(
    hosts, unpacked, name
):
    founder, holder, wiped = waiting_founder(hosts)
    unpacked(name).give_to(wiped.member)
    wiped.start().logs("serving peer traffic")
    founder.start().logs(HAS_MET)
    assert (founder.history(), wiped.history()) == (0, 0)

    holder.wipe()
    run(unpacked(name), holder)

    assert founder.serves().history() == holder.history()


def test_the_previous_release_opens_the_directory_of_a_bound_founder(hosts, unpacked):
    founder, holder, wiped = waiting_founder(hosts)
    wiped.mount()
    start_all(holder, wiped)

    run(unpacked("0.10.0"), founder)

    assert founder.client.value("k") == "v"
