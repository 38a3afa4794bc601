"""Real members return at other addresses after a power cut."""

import re

import pytest

from tests.harness.hosts import READY, VOTES, start_all

pytestmark = pytest.mark.long


def power_cut(hosts):
    members = hosts.cluster(3)
    members[0].client.put("k", "v")
    for host in members:
        host.stop()
    return members


def move(*moves):
    """Give each host the name, the flags and the directory of another. Return those hosts."""
    loads = [(old.name, old.flags, old.data_dir) for old, _ in moves]
    for (_, new), load in zip(moves, loads, strict=True):
        new.name, new.flags, new.data_dir = load
    return [new for _, new in moves]


def run_updates(through, members):
    """Run the first command in each member's log. If that fails, run the second one before it."""

    def works(command):
        return "updated in cluster" in through.answers().etcdctl(*command.split())

    for host in members:
        own, *freeing = re.findall(
            r"`kvstore (member update [^`]*)`", host.logs("member update").log()
        )
        assert works(own) or (works(*freeing) and works(own))


@pytest.mark.parametrize("how", ["two new", "two swapped", "three rotated", "three new"])
def test_a_majority_at_other_addresses_serves_and_its_logs_correct_the_list(hosts, how):
    members = power_cut(hosts)
    staying, leaving = (members[:1], members[1:]) if "two" in how else ([], members)
    targets = [hosts.new("new") for _ in leaving] if "new" in how else [*leaving[1:], leaving[0]]
    moved = move(*zip(leaving, targets, strict=True))
    if how == "three new":
        initial = ",".join(f"{host.name}={host.peer_url}" for host in moved)
        for host in moved:
            host.flags = [f"--initial-cluster={initial}"]

    members = start_all(*staying, *moved)

    assert [host.client.value("k") for host in members] == ["v"] * 3
    run_updates(members[0], moved)
    listed = {member.name: member.peerURLs[0] for member in members[0].answers().client.members()}
    assert listed == {host.name: host.peer_url for host in members}


def test_one_that_has_moved_while_another_is_dead_names_a_flag_that_works(hosts):
    m1, m2, _ = power_cut(hosts)
    [moved] = move((m2, hosts.new("new")))
    m1.start(), moved.start().logs("no quorum has accepted it")
    assert READY not in m1.log() and "member update" not in moved.log()
    moved.reports("runs under other peer URLs")

    flag = re.search(r"restart it with (--\S+)", moved.log())[1]
    moved.stop()

    assert moved.start(flag).serves().client.value("k") == "v"
    m1.serves().reports("kvstore member update")


def test_a_dead_member_at_a_swapped_address_can_be_replaced_after_the_logged_updates(hosts):
    members = power_cut(hosts)
    m1, m2, m3 = move(*zip(members, [*members[1:], members[0]], strict=True))
    start_all(m1, m2)
    m3.wipe()
    assert "first run the `kvstore member update`" in m3.join(m1, "--join-replace").refusal()
    run_updates(m1, [m1, m2])
    assert m3.start("--join-replace").logs(VOTES).client.value("k") == "v"
