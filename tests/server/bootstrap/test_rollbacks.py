"""Real members go back to copies of their directories, and their operator follows the messages."""

import json
import re
import shutil
import signal
import socket
import urllib.request

import pytest

from kvstore.client import Client, ClientError
from kvstore.testing import wait_until
from tests.harness.hosts import READY, VOTES, WAIT_S, start_all

pytestmark = pytest.mark.medium

LEFT_BEHIND = "on another branch than the members that serve"
NO_QUORUM = "this member is in no quorum"
NEEDS_QUORUM = re.compile(r"--join-replace|kvstore member (add|remove|update)")


def back_up(host):
    """Copy a member's directory as a snapshot of its volume does."""
    copy = host.data_dir.with_suffix(".copy")
    host.member.signal(signal.SIGSTOP)
    shutil.copytree(host.data_dir, copy)
    host.member.signal(signal.SIGCONT)


def put_back(*members):
    for host in members:
        host.wipe()
    for host in members:
        shutil.copytree(host.data_dir.with_suffix(".copy"), host.data_dir)


def write(host, prefix, count):
    for number in range(count):
        host.client.put(f"{prefix}{number}", "v")


def keys(host):
    return {kv.key.decode().rstrip("0123456789") for kv in host.client.get("", prefix=True).kvs}


def leader_of(members):
    statuses = {host: host.client.status() for host in members}
    return next(host for host, s in statuses.items() if s.leader == s.header.member_id)


def test_a_member_on_the_other_fork_says_so_serves_nobody_and_can_be_replaced(hosts):
    """After the copies, a new leader has used the term that the majority then uses again."""
    members = hosts.cluster(3)
    newest = leader_of(members)
    older = one, other = [host for host in members if host is not newest]
    back_up(one), back_up(other)
    newest.client.move_leader(newest.id_of(one))
    write(newest, "old", 30)
    newest.kill(), put_back(*older)
    start_all(*older)
    write(one, "new", 50)

    newest.start().logs(LEFT_BEHIND)

    assert READY not in newest.log() and "aside" in newest.log()
    for asked in (one, newest):
        assert "--force-new-cluster" not in asked.reports(LEFT_BEHIND)
    newest.unmount()
    newest.join(one, "--join-replace").logs(VOTES)
    assert [keys(host) for host in members] == [{"new"}] * 3


@pytest.mark.long
@pytest.mark.parametrize("compacted", [False, True], ids=["in the log", "compacted"])
def test_a_member_that_knows_of_later_starts_stops_none_that_serves(hosts, compacted):
    flags = ["--snapshot-count=5", "--snapshot-catchup-entries=2"] * compacted
    members = m1, m2, m3 = hosts.cluster(3, *flags)
    for host in (m1, m2):
        back_up(host)
    for host in (m1, m2, m1, m2):
        host.stop()
        host.start().serves()
    write(m3, "old", 100)
    m3.stop(), put_back(m1, m2)
    start_all(m1, m2)
    write(m1, "new", 20)

    m3.start().logs(LEFT_BEHIND)

    m1.stop()
    m1.flags.append(f"--join={m3.endpoint},{m2.endpoint}")
    assert keys(m1.start().serves()) == keys(m2) == {"new"}
    assert all(host.member.running for host in members)


@pytest.mark.long
def test_a_running_member_stops_serving_its_fork_and_resumes_if_the_mistake_is_undone(hosts):
    m1, m2, m3 = hosts.cluster(3)
    back_up(m1), back_up(m2)
    write(m3, "old", 20)
    m3.member.signal(signal.SIGSTOP)
    for host in (m1, m2):
        host.unmount()
    put_back(m1, m2)
    start_all(m1, m2)
    write(m1, "new", 5)

    m3.member.signal(signal.SIGCONT)
    m3.logs(LEFT_BEHIND)

    with Client(m3.endpoint, timeout_s=1, dial_timeout_s=1) as client, pytest.raises(ClientError):
        client.get("old0", serializable=True)
    m1.mount(), m2.mount()
    start_all(m1, m2)
    assert keys(m3.answers()) == keys(m1) == {"old"}


@pytest.mark.long
def test_copies_from_a_rolling_restart_serve_again_by_the_steps_that_are_logged(hosts):
    members = m1, m2, m3 = hosts.cluster(3)
    for host in members:
        m3.client.put(f"before-{host.name}-", "v")
        host.stop()
        shutil.copytree(host.data_dir, host.data_dir.with_suffix(".copy"))
        host.start().serves()
    put_back(*members)

    m3.start().logs(NO_QUORUM)
    refusals = [host.start().refusal() for host in (m1, m2)]

    status = m3.reports(f"{m3.endpoint} has the newest data")
    for said in (*refusals, m3.log(), status):
        assert "--force-new-cluster" in said and not NEEDS_QUORUM.search(said)
    m3.stop()
    m3.start("--force-new-cluster").serves()
    for host in (m1, m2):
        host.unmount()
        host.join(m3).logs(VOTES)
    assert keys(m1) == {"before-m1-", "before-m2-", "before-m3-"}


def test_clients_and_logs_see_terms_without_tags(hosts):
    [m1] = hosts.cluster(1)
    m1.stop()
    m1.start().serves()
    put = m1.client.put("k", "v")
    with urllib.request.urlopen(f"http://{m1.endpoint}/debug/vars", timeout=WAIT_S) as answer:
        debugged = json.load(answer)["raft.status"]["term"]
    status = m1.client.status()
    seen = {put.header.raft_term, m1.client.get("k").header.raft_term, status.raftTerm, debugged}
    assert seen == {3} and "became leader at term 3" in m1.log()


@pytest.mark.long
def test_a_late_founder_without_a_quorum_is_seen_to_run_and_its_clients_wait(hosts):
    m1, m2, m3 = hosts.founders(3)
    start_all(m1, m2)
    m2.kill()

    m3.start().logs("--force-new-cluster")

    m1.logs(NO_QUORUM)
    said = m1.reports("runs, and waits", "m1 has the newest data")
    assert "has not started" not in said and not NEEDS_QUORUM.search(said)
    host, port = m3.endpoint.split(":")
    with socket.create_connection((host, int(port)), timeout=WAIT_S) as early:
        early.sendall(b"GET /health HTTP/1.1\r\nHost: m3\r\n\r\n")
        m2.start()
        assert early.recv(100).startswith(b"HTTP/1.1 200")


@pytest.mark.long
@pytest.mark.parametrize("way", ["member add", "--join"])
def test_a_join_that_got_no_data_can_be_repeated_on_a_new_disk(hosts, way):
    m1, m2 = hosts.cluster(2)
    m1.client.put("k", "v")
    new = hosts.new("m3")
    member_id = wait_until(lambda: added(m1, new), WAIT_S, "it is added", poll_s=0.2)
    initial = ",".join(f"{host.name}={host.peer_url}" for host in (m1, m2, new))
    existing = [f"--initial-cluster={initial}", "--initial-cluster-state=existing"]
    new.flags = existing if way == "member add" else [f"--join={m1.endpoint}"]
    for index in range(100):  # no snapshot can be stored under any of these names
        (new.data_dir / "member" / "snap" / f"{index:016x}.snap").mkdir(parents=True)
    new.start()
    wait_until(lambda: f"{member_id:x}:" in m1.peer_header("X-Kvstore-Claims"), WAIT_S, "claimed")
    assert READY not in new.log()

    new.wipe()

    assert new.start().logs(READY).client.get("k", serializable=True).kvs


def added(member, new):
    try:
        return member.client.add_member(new.peer_url, learner=True).member.ID
    except ClientError:  # the others count as healthy only after some seconds
        return None
