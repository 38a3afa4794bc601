"""``--join`` on real members. tests/docs/test_machines.py has it with TLS, and chaos with kills."""

import contextlib
import shutil
import signal

import pytest

from kvstore.cluster.processes.launch import PROGRAM, Member, Place, free_ports
from kvstore.server.bootstrap.datadir import JOINING
from kvstore.testing import Cluster, wait_until
from tests.harness.etcd_programs import etcd_binary

WAIT_S = 120


class Joiner:
    def __init__(self, cluster, directory):
        client, peer = free_ports(2)
        place = Place("127.0.0.1", client, peer, peer, client)
        self.member = Member("new", place, directory / "new.etcd", directory / "new.log")
        self.cluster, self.client = cluster, cluster.client(0, timeout_s=WAIT_S)

    def start(self, *flags):
        member, url = self.member, f"http://{self.member.endpoint}"
        member.log_path.unlink(missing_ok=True)
        own = {
            "name": "new",
            "data-dir": member.data_dir,
            "join": self.cluster.endpoints[0],
            **dict.fromkeys(("listen-client-urls", "advertise-client-urls"), url),
            **dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), member.peer_url),
        }
        member.start([*PROGRAM, *(f"--{name}={value}" for name, value in own.items()), *flags])

    def log(self):
        return self.member.log_path.read_text() if self.member.log_path.exists() else ""

    def logs(self, text):
        wait_until(lambda: text in self.log() or not self.member.running, WAIT_S, text)
        assert text in self.log(), self.log()

    def refusal(self, *flags):
        self.start(*flags)
        assert self.member.wait_exit(WAIT_S) == 1
        return self.log().splitlines()[-1]

    def listed(self):
        return [(m.name, m.isLearner) for m in self.client.members() if not m.name.startswith("m")]


@contextlib.contextmanager
def joiner(directory, size=1, **options):
    with Cluster(size, directory / "cluster", links=False, **options) as cluster:
        cluster.start()
        new = Joiner(cluster, directory)
        try:
            yield new
        finally:
            new.member.kill()


@pytest.mark.medium
def test_a_member_joins_with_a_login_and_needs_none_at_later_starts(tmp_path):
    with joiner(tmp_path, users={"app": "secret"}) as new:
        new.client.put("key", "value")
        assert "must have the role root" in new.refusal("--join-user=app:secret")
        assert new.listed() == []
        new.start("--join-user=root:root")
        new.logs("has joined the cluster, and votes")
        assert "root:root" not in new.log()
        assert new.listed() == [("new", False)]
        new.member.kill()
        new.start("--join=127.0.0.1:1", "--join-replace", "--join-cacert=/none")
        new.logs("ready to serve")
        with new.cluster.client(endpoints=new.member.endpoint, timeout_s=WAIT_S) as client:
            assert client.value("key") == "value"


@pytest.mark.long
@pytest.mark.parametrize("step", ["added this member", '"starting"', "published local member"])
def test_a_member_that_is_killed_on_the_way_goes_on(tmp_path, step):
    with joiner(tmp_path) as new:
        new.start()
        wait_until(lambda: step in new.log(), WAIT_S, step, poll_s=0.001)
        new.member.kill()
        new.start()
        new.logs("ready to serve")
        marker = new.member.data_dir / "member/snap" / JOINING
        wait_until(lambda: not marker.exists(), WAIT_S, "it has joined")
        assert new.client.put("needs", "both") and new.listed() == [("new", False)]


@pytest.mark.long
def test_a_refusal_for_another_reason_is_not_blamed_on_the_login(tmp_path):
    with (
        joiner(tmp_path, call_faults=True) as new,
        new.cluster.fail("no-space", method="MemberAdd"),
    ):
        said = new.refusal()
    assert "database space exceeded" in said and "role root" not in said


@pytest.mark.long
def test_a_learner_that_was_added_by_hand_stays_one(tmp_path):
    with joiner(tmp_path) as new:
        new.client.add_member(new.member.peer_url, learner=True)
        members = f"m0={new.cluster.members[0].peer_url},new={new.member.peer_url}"
        new.start("--join=", "--initial-cluster-state=existing", f"--initial-cluster={members}")
        for _ in range(2):
            new.logs("ready to serve")
            new.member.signal(signal.SIGTERM)
            new.member.wait_exit(WAIT_S)
            assert "promoted" not in new.log() and new.listed() == [("new", True)]
            new.start()


@pytest.mark.long
def test_an_emptied_member_replaces_itself_only_when_told_and_while_there_is_a_quorum(tmp_path):
    with joiner(tmp_path, size=2) as new:
        assert "is running at" in new.refusal("--name=m1", "--join-replace")
        new.start()
        new.logs("and votes")
        before = {member.ID for member in new.client.members()}
        new.member.kill()
        shutil.rmtree(new.member.data_dir)
        assert "Check that its disk is mounted" in new.refusal()
        new.cluster.kill(1)
        new.start("--join-replace")
        new.logs("cannot join yet")
        assert {member.ID for member in new.client.members()} == before
        new.cluster.start(1)
        new.logs("and votes")
        assert len({member.ID for member in new.client.members()} - before) == 1
        assert new.listed() == [("new", False)]


@pytest.mark.long
def test_a_cluster_of_etcd_is_left_as_it_is(tmp_path):
    with joiner(tmp_path, program=[etcd_binary("etcd")]) as new:
        assert "they are etcd's" in new.refusal()
        assert new.listed() == []


@pytest.mark.medium
def test_a_certificate_that_names_no_user_gets_the_advice_to_log_in(tmp_path):
    with joiner(tmp_path, users={"app": "secret"}, tls="mutual") as new:
        tls = new.cluster.tls
        flags = [f"--join=https://{new.cluster.members[0].endpoint}", f"--join-cacert={tls.cacert}"]
        flags += [f"--join-cert={tls.cert}", f"--join-key={tls.key}"]
        assert "user name not found; --join-user" in new.refusal(*flags)
        new.start(*flags, "--join-user=root:root")
        new.logs("has joined the cluster, and votes")
