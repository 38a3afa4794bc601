"""A cluster that a repair has stopped under 0.7.0 serves again after the upgrade."""

import pytest

from tests.harness.hosts import Hosts, start_all
from tests.harness.linux import only_on_linux
from tests.harness.repairs import remove_failing_member, remove_leader_of_two_and_crash
from tests.upgrade.versions import PRESENT

pytestmark = pytest.mark.long


@pytest.fixture
def hosts(tmp_path):
    with Hosts(tmp_path) as made:
        yield made


def old_cluster(hosts, old, size):
    members = hosts.founders(size)
    for host in members:
        old.give_to(host.member)
    return start_all(*members)


def upgrade(*members):
    for host in members:
        host.kill()
        PRESENT.give_to(host.member)
    return start_all(*members)


@only_on_linux("limits the files of another process")
def test_a_new_voter_that_waited_for_a_pending_removal_is_admitted(hosts, unpacked):
    old = unpacked("0.7.0")
    survivors, new = remove_failing_member(hosts, old_cluster(hosts, old, 3))
    old.give_to(new.member)
    new.start().logs("needs a quorum without this member")

    for host in upgrade(*survivors, new):
        assert host.client.value("paid") == "yes"


def test_the_last_of_two_voters_gets_the_vote_of_the_removed_one(hosts, unpacked):
    removed, remaining = remove_leader_of_two_and_crash(old_cluster(hosts, unpacked("0.7.0"), 2))
    removed.start().logs("permanently removed").kill()

    PRESENT.give_to(removed.member)
    removed.start()

    assert upgrade(remaining)[0].client.value("paid") == "yes"
