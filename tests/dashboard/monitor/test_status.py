"""``kvstore status`` against real members of kvstore and etcd. Its advice is followed."""

import os
import subprocess
import sys

import pytest

from kvstore.api.version import own_version
from kvstore.client import NoSpace
from kvstore.cluster.processes.launch import PROGRAM, free_ports
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster, User
from tests.dashboard.monitor.shell import WAIT_S, environment
from tests.dashboard.monitor.status import follow, settled, status
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.long


@pytest.fixture(params=["kvstore", "etcd"])
def program(request):
    return PROGRAM if request.param == "kvstore" else [etcd_binary("etcd")]


def test_members_are_found_from_one_endpoint_and_lost_one_by_one(program, tmp_path):
    with Cluster(3, tmp_path / "cluster", program=program, links=False) as cluster:
        cluster.start()
        first, names = cluster.endpoints[0], [member.name for member in cluster.members]
        index = settled(first, [])["members"][0]["commit_index"]
        state = settled(first, [])
        assert state["summary"] == f"3 of 3 members serve; {names[cluster.leader()]} leads."
        assert [link["up"] for link in state["links"]] == [True] * 3
        assert all(m["quota_bytes"] == 2**31 and m["fsync_ms"] > 0 for m in state["members"])
        assert state["members"][0]["commit_index"] <= index + 1  # etcd may set its version late
        assert "follower" in status(first).stdout
        release = own_version() if program == PROGRAM else "etcd"
        assert {member["release"] for member in state["members"]} == {release}

        stray = f"127.0.0.1:{free_ports(1)[0]}"
        assert stray in settled(f"{first},{stray}", ["endpoint"])["problems"][0]["text"]

        cluster.kill(2)
        state = settled(",".join(cluster.endpoints), ["down"])
        assert state["summary"].startswith("2 of 3 members serve; ")
        assert f"{names[2]} does not answer (connection refused)" in state["problems"][0]["text"]

        cluster.pause(1)
        state = settled(first, ["quorum", "down", "down"], run=status)
        assert state["summary"].startswith("No quorum in reach: 1 of 3 members answers")
        follow(state["problems"][0], first, tmp_path)
        assert (tmp_path / "survivor.db").stat().st_size > 0

        cluster.kill(0)
        assert settled(first, ["down"])["summary"].startswith("No member answers, so")


def test_the_command_for_a_full_store_makes_it_writable(program, tmp_path):
    flags = ["--quota-backend-bytes=4000000"]
    with Cluster(1, tmp_path / "cluster", program=program, flags=flags, links=False) as cluster:
        cluster.start()
        client, endpoint = cluster.client(timeout_s=WAIT_S), cluster.endpoints[0]
        with pytest.raises(NoSpace):  # noqa: PT012
            for _ in range(1000):
                client.put("large", bytes(100_000))
        follow(settled(endpoint, ["nospace"])["problems"][0], endpoint, tmp_path)
        client.put("again", "1")
        assert settled(endpoint, [])["summary"].startswith("1 of 1 member serves; ")


def test_learners_are_healthy_and_a_member_that_never_started_is_not(program, tmp_path):
    with Cluster(1, tmp_path / "cluster", program=program, links=False) as cluster:
        cluster.start()
        endpoint, url = cluster.endpoints[0], f"http://127.0.0.1:{free_ports(1)[0]}"
        add = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)
        cluster.client(timeout_s=WAIT_S).call("Cluster/MemberAdd", add)
        follow(settled(endpoint, ["unstarted"])["problems"][0], endpoint, tmp_path)
        cluster.add_member(learner=True)
        assert [member["learner"] for member in settled(endpoint, [])["members"]] == [False, True]


def test_a_reader_that_has_gone_changes_neither_the_exit_code_nor_the_errors():
    reader, writer = os.pipe()
    os.close(reader)
    command = [sys.executable, "-m", "kvstore", "status", f"--endpoints=:{free_ports(1)[0]}"]
    with open(writer, "wb") as pipe:
        done = subprocess.run(
            command, env=environment(), stdout=pipe, stderr=subprocess.PIPE, timeout=WAIT_S
        )
    assert (done.returncode, done.stderr) == (1, b"")


def test_tls_and_users_are_given_as_for_etcdctl(program, tmp_path):
    users = {"app": User("secret", read="app/")}
    with Cluster(1, tmp_path / "cluster", program=program, tls=True, users=users) as cluster:
        cluster.start()
        url, trust = cluster.client_urls[0], f"--cacert={cluster.tls.cacert}"
        for user in ("root:root", "app:secret"):
            state = settled(url, [], trust, f"--user={user}")
            assert state["leader"] == state["members"][0]["id"]
            assert state["members"][0]["quota_bytes"] == 2**31
        is_unchecked = "No metrics say when" in status(url, trust, "--user=root:root").stdout
        assert is_unchecked == (program != PROGRAM)
        assert (
            "invalid user" in settled(url, ["login"], trust, "--user=app:no")["problems"][0]["text"]
        )
        assert "--cacert" in settled(url, ["down"], run=status)["problems"][0]["text"]


def test_without_a_quorum_no_command_is_offered_that_needs_a_login(program, tmp_path):
    users = {"app": User("secret", read="app/")}
    with Cluster(2, tmp_path / "cluster", program=program, users=users, links=False) as cluster:
        cluster.start()
        cluster.kill(1)
        state = settled(cluster.endpoints[0], ["quorum"], "--user=root:root")
        assert "a login and a member's start need a quorum" in state["problems"][0]["text"]
        assert state["problems"][0]["command"] == "kvstore status -w json"
        assert state["members"][0]["applied_index"] > 0


@pytest.mark.parametrize(
    ("flags", "text"),
    [(["--endpoints=a:b"], "the port 'b'"), (["--cacert=nowhere"], "nowhere"), (["-wx"], "json")],
)
def test_bad_arguments_are_named_and_exit_with_2(flags, text):
    done = status(f"127.0.0.1:{free_ports(1)[0]}", *flags)
    assert (done.returncode, done.stdout) == (2, "")
    assert text in done.stderr and "Traceback" not in done.stderr


def test_members_that_have_never_connected_are_reported_until_they_do(program, tmp_path):
    with Cluster(3, tmp_path / "cluster", program=program) as cluster:
        cluster.cut(1, 2)
        cluster.cut(2, 1)
        cluster.start(0, 1)
        cluster.client(cluster.leader(), timeout_s=WAIT_S).move_leader(
            cluster.status(0).header.member_id
        )
        cluster.start(2)
        state = settled(cluster.endpoints[0], ["link"])
        assert [link["up"] for link in state["links"]] == [True, True, False]
        cluster.heal()
        settled(cluster.endpoints[0], [])
