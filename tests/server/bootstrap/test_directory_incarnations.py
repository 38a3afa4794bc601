"""A member id belongs to one data directory, with real members."""

import shutil
import signal
from contextlib import contextmanager

import pytest

from kvstore.server.bootstrap.join import BOOTSTRAP_TIMEOUT_S
from kvstore.server.main.membership import FRESH_S
from kvstore.testing import wait_until
from tests.harness.hosts import READY, VOTES, WAIT_S, add_voter, start_all

pytestmark = pytest.mark.medium

BOOTSTRAPPED = "has already been bootstrapped"
SUPERSEDED = "has run from another copy or a later state"
WAITS = "needs a majority of the other voters"


def start_number(host, other):
    """Return how many starts of one member another has recorded."""
    entries = [entry.split(":") for entry in host.peer_header("X-Kvstore-Claims").split()]
    return next((int(n, 16) for i, n, _ in entries if int(i, 16) == host.id_of(other)), 0)


def recorded(members, number=1):
    """Wait until all members have recorded the start of the last one."""
    for host in members:
        wait_until(lambda h=host: start_number(h, members[-1]) == number, WAIT_S, "it is recorded")
    return members


@contextmanager
def paused(host):
    """Keep a member's files still, as a snapshot of its disk does."""
    host.member.signal(signal.SIGSTOP)
    yield
    host.member.signal(signal.SIGCONT)


def copy_of(hosts, original):
    """Return another host with a member's command and a copy of its directory."""
    copy = hosts.new(original.name)
    copy.flags = original.flags
    shutil.copytree(original.data_dir, copy.data_dir)
    return copy


def test_an_empty_disk_does_not_vote_for_a_member_that_lacks_a_write(hosts):
    m1, m2, m3 = hosts.cluster(3)
    recorded([m3, m2])
    m3.stop()
    m1.client.put("paid", "yes")
    m1.kill(), m2.wipe()
    m2.start().logs("serving peer traffic")  # nobody answers, so this is a founder again

    m3.start()

    assert BOOTSTRAPPED in m2.refusal()
    assert m1.start().serves().client.value("paid") == m3.serves().client.value("paid") == "yes"
    m2.start(f"--join={m1.endpoint}", "--join-replace").logs(VOTES)


@pytest.mark.long
def test_the_first_start_of_a_founder_waits_for_a_quorum_without_it(hosts):
    """The one that is up cannot know whether the other has worked with an earlier directory."""
    m1, m2, m3 = hosts.founders(3)
    start_all(m1, m2)
    m1.kill()
    m3.start().logs(WAITS)
    assert READY not in m3.log()
    m1.start()
    assert m3.serves().client.put("k", "v")


def test_a_member_that_was_added_does_not_found_another_cluster(hosts):
    assert BOOTSTRAP_TIMEOUT_S > FRESH_S, "a leader that has lost its quorum would answer too late"
    [m1] = hosts.cluster(1)
    m2 = hosts.new("m2")
    m1.client.add_member(m2.peer_url, learner=True)
    m2.start(f"--initial-cluster=m1={m1.peer_url},m2={m2.peer_url}")
    assert "--initial-cluster-state=existing" in m2.refusal()


def test_a_member_that_was_added_starts_even_if_the_quorum_depends_on_it(hosts):
    [m1] = hosts.cluster(1, "--strict-reconfig-check=false")
    m1.client.put("k", "v")
    m2 = add_voter(hosts, "m2", [m1]).start().serves()
    m3 = add_voter(hosts, "m3", [m1, m2]).start().serves()
    m3.kill()
    m4 = add_voter(hosts, "m4", [m1, m2, m3]).start().serves()
    assert m4.client.value("k") == "v"


@pytest.mark.long
@pytest.mark.parametrize("way", ["founding", "member add", "--join"])
def test_only_one_of_two_hosts_with_the_same_command_gets_the_id(hosts, way):
    if way == "founding":
        m1, m2, right = hosts.founders(3)
        start_all(m1, m2)
    else:
        m1, m2 = hosts.cluster(2)
        right = add_voter(hosts, "m3", [m1, m2]) if way == "member add" else hosts.new("m3")
        right.flags = right.flags or [f"--join={m1.endpoint}"]
    wrong = hosts.new("m3")
    wrong.flags = [*right.flags, f"--initial-advertise-peer-urls={right.peer_url}"]

    right.start(), wrong.start()

    winner = wait_until(
        lambda: next((h for h in (right, wrong) if READY in h.log()), None), WAIT_S, "one serves"
    )
    loser = wrong if winner is right else right
    said = loser.refusal()
    assert BOOTSTRAPPED in said or "has this name or peer URL" in said
    assert READY not in loser.log() and len(m1.listed()) == 3


def test_a_directory_that_was_rolled_back_across_a_restart_is_refused(hosts):
    members = m1, m2, m3 = recorded(hosts.cluster(3))
    m3.stop()
    older = copy_of(hosts, m3).data_dir
    m3.start().serves()
    recorded(members, 2)
    m2.stop()  # after a kill, it may no longer know that the incarnation is committed
    m1.client.put("paid", "yes")
    m1.kill(), m3.unmount()
    older.rename(m3.data_dir)

    m2.start()

    for _ in range(2):  # a supervisor would start it again
        assert SUPERSEDED in m3.start().refusal()
    m3.mount()
    m3.start()
    assert m2.serves().client.value("paid") == "yes"


@pytest.mark.long
def test_a_copy_under_other_urls_does_not_vote_for_a_member_that_lacks_a_write(hosts):
    m1, m2, m3 = recorded(hosts.cluster(3))
    with paused(m3):
        copy = copy_of(hosts, m3)
    m2.kill()
    m1.client.put("paid", "yes")
    m1.kill(), m3.kill()

    m2.start(), copy.start().logs("so it may be a copy")

    assert READY not in m2.log() + copy.log()
    copy.kill(), m3.start()
    assert m2.serves().client.value("paid") == "yes"


@pytest.mark.long
def test_a_copy_that_starts_beside_its_original_gives_up(hosts):
    m1, _, m3 = recorded(hosts.cluster(3))
    with paused(m3):
        copy = copy_of(hosts, m3)
    assert "is running elsewhere" in copy.start().refusal()
    assert READY not in copy.log()
    m1.logs("the member runs twice")
    assert m3.client.put("k", "v")


@pytest.mark.long
@pytest.mark.parametrize("updated", [True, False], ids=["after member update", "without it"])
def test_a_member_may_move_to_another_host(hosts, updated):
    m1, _, m3 = recorded(hosts.cluster(3))
    m3.client.put("k", "v")
    m3.stop()
    moved, member_id = copy_of(hosts, m3), m1.id_of(m3)
    if updated:
        m1.client.update_member(member_id, moved.peer_url)

    assert moved.start().serves().client.value("k") == "v"

    if not updated:
        moved.logs(f"kvstore member update {member_id:x} --peer-urls={moved.peer_url}")
    recorded([m1, moved], 2)
    moved.kill()
    assert SUPERSEDED in m3.start().refusal()


@pytest.mark.long
def test_members_may_restart_together_without_their_initial_flags(hosts):
    members = hosts.cluster(3)
    for _ in range(3):
        for host in members:
            host.kill()
            host.flags = ["--initial-advertise-peer-urls=http://localhost:2380"]
        assert start_all(*members)[0].client.put("k", "v")
        assert not any("refused member" in host.log() for host in members)


@pytest.mark.long
def test_a_copy_from_before_the_cluster_grew_does_not_serve_beside_it(hosts):
    [m1] = hosts.cluster(1)
    m1.client.put("k", "v")
    m1.kill()
    elsewhere, copy = copy_of(hosts, m1), copy_of(hosts, m1)
    m1.start().serves()
    m2, _ = (hosts.new(name).join(m1).logs(VOTES) for name in ("m2", "m3"))
    assert SUPERSEDED in elsewhere.join(m2).refusal()
    m1.unmount()
    copy.data_dir.rename(m1.data_dir)
    for _ in range(3):
        assert SUPERSEDED in m1.start().refusal()
    m1.mount()
    assert m1.start().serves().client.value("k") == "v"


@pytest.mark.long
def test_a_founder_that_was_removed_before_its_first_start_exits_like_any_removed_member(hosts):
    m1, m2, m3 = hosts.founders(3)
    start_all(m1, m2)
    m1.client.remove_member(next(member.ID for member in m1.client.members() if not member.name))
    assert m3.start().member.wait_exit(WAIT_S) == 0
    assert "permanently removed" in m3.log()
