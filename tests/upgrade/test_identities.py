"""A cluster of an earlier release gets its history. Members below level 5 are refused."""

import pytest

from kvstore.cli.main import main
from kvstore.client import ClientError
from kvstore.testing import wait_until
from tests.harness.hosts import VOTES, WAIT_S, Host, Hosts, add_voter, start_all
from tests.harness.returning_founder import assert_stopped, founded_anew
from tests.harness.waiting_founder import HAS_MET, waiting_founder
from tests.server.bootstrap.restoring import restore, save
from tests.upgrade.versions import LAST_RELEASE, PRESENT, RELEASES

pytestmark = pytest.mark.long

WITHOUT_IDENTITIES = "0.4.0"
BELOW_LEVEL_5 = list(RELEASES)[:5]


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
    if name in BELOW_LEVEL_5:  # its members cannot work with later ones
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


@pytest.mark.parametrize("name", [BELOW_LEVEL_5[1], BELOW_LEVEL_5[-1]])
def test_a_rolling_attempt_is_refused_with_a_step_that_works_and_can_be_undone(
    hosts, unpacked, name
):
    members = m1, m2, m3 = hosts.founders(3)
    run(unpacked(name), *members)
    m1.client.put("before", "v")
    m3.stop()
    PRESENT.give_to(m3.member)
    for host in (m3.start(), m1, m2):
        host.logs("stop all members, then start them all with the newer version")
    m1.answers().client.put("meanwhile", "v")
    status = m3.reports("cannot work with the members that run kvstore 0.5.0", "Stop all members")
    assert "--force-new-cluster" not in status + m3.logs("may still serve without it").log()

    run(unpacked(name), m3)
    assert m3.client.value("meanwhile") == "v"
    for host in members:
        host.stop()
    run(PRESENT, m1, m2)

    m1.logs('"cluster-level":5').client.put("after", "v")
    run(PRESENT, m3)
    assert [m3.client.value(key) for key in ("before", "meanwhile", "after")] == ["v"] * 3


def test_a_join_to_an_old_cluster_changes_nothing_and_works_after_the_upgrade(hosts, unpacked):
    (old,), new = hosts.founders(1), hosts.new("new")
    run(unpacked("0.5.0"), old)
    old.client.put("k", "v")
    assert "Upgrade it first: stop all members" in new.join(old).refusal()
    assert len(old.listed()) == 1

    run(PRESENT, old)

    assert new.join(old).logs(VOTES).client.value("k") == "v"


def test_a_voter_that_an_old_cluster_has_added_starts_after_the_upgrade(hosts, unpacked):
    """The cluster has no history yet, and cannot commit one without that voter."""
    (old,) = hosts.founders(1)
    run(unpacked(WITHOUT_IDENTITIES), old)
    old.client.put("k", "v")
    new = add_voter(hosts, "new", [old])
    old.stop()
    PRESENT.give_to(old.member)

    old.start().logs("serving peer traffic")

    assert new.start().serves().client.value("k") == "v"
    assert new.history() == old.serves().history() != 0


def test_a_cluster_that_a_dead_member_holds_at_an_old_level_rolls_up(hosts, unpacked):
    members = m1, m2, m3 = hosts.founders(3)
    run(unpacked(WITHOUT_IDENTITIES), *members)
    m1.client.put("k", "v")
    m3.kill()
    for version in (unpacked("0.11.0"), PRESENT):
        assert '"cluster-level":5' not in m1.log() + m2.log()
        for host in (m1, m2):
            run(version, host)
            host.client.put(version.name, host.name)

    run(PRESENT, m3)

    for host in members:
        assert host.logs('"cluster-level":5').client.value(PRESENT.name) == "m2"
    assert m1.history() == m2.history() == m3.history() != 0


def test_an_empty_disk_is_refused_by_a_member_with_old_data_that_starts_later(hosts, unpacked):
    members = m1, m2, m3 = hosts.founders(3)
    run(unpacked(WITHOUT_IDENTITIES), *members)
    m3.client.put("k", "v")
    m1.answers().stop(), m2.kill(), m3.wipe()  # a killed member may forget that m3 has started
    for host in (m3, m1):
        PRESENT.give_to(host.member)
        host.start().logs("serving peer traffic")
    assert "has already been bootstrapped" in m3.refusal()


@pytest.mark.parametrize("old_ones", [1, 2])
def test_members_of_this_and_the_last_release_found_a_cluster_together(hosts, unpacked, old_ones):
    members = hosts.founders(3)
    for host in members[:old_ones]:
        unpacked(LAST_RELEASE).give_to(host.member)

    start_all(*members)[0].client.put("k", "v")

    for host in members:
        assert host.logs('"cluster-level":5').client.value("k") == "v"


def test_an_earlier_release_stops_an_empty_lone_member_only_if_it_was_theirs(hosts, unpacked):
    lone, *others = hosts.founders(3)
    for host in others:
        unpacked(LAST_RELEASE).give_to(host.member)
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

    run(unpacked(LAST_RELEASE), founder)

    assert founder.client.value("k") == "v"


@pytest.mark.parametrize("old_ones", [1, 2, 3])
def test_restored_members_serve_with_the_last_release_and_are_then_upgraded(
    hosts, unpacked, tmp_path, old_ones
):
    members = m1, _, _ = hosts.cluster(3)
    m1.client.put("k", "saved")
    saved = save(m1, tmp_path / "saved.db")
    lost = m1.client.put("k", "lost").header.revision
    for host in members:
        restore(host, saved)
    for host in members[:old_ones]:
        unpacked(LAST_RELEASE).give_to(host.member)
    start_all(*members)
    revision = m1.answers().client.get("k").header.revision
    assert revision > lost

    for host in members:
        run(PRESENT, host)

    assert {host.client.get("k").header.revision for host in members} == {revision}


def test_a_founder_of_the_last_release_stops_an_empty_cluster_of_both_releases(hosts, unpacked):
    members = m1, m2, m3 = hosts.founders(3)
    run(unpacked(LAST_RELEASE), *members)
    PRESENT.give_to(m1.member)
    founded_anew(members)
    m3.start()
    assert_stopped(m1)
    with pytest.raises(ClientError, match="corrupt cluster"):
        m2.client.put("k", "v")

    m3.unmount()
    run(unpacked(LAST_RELEASE), m1)
    assert main(["alarm", "disarm", f"--endpoints={m1.endpoint}"]) == 0
    assert m1.client.put("k", "v")
    assert m1.client.value("new") == "1"
