"""``kvstore status`` on healthy members of kvstore and etcd that this client cannot ask."""

import json

import pytest

from kvstore.cluster.credentials.security import Certificates
from kvstore.cluster.processes.launch import PROGRAM, wait_until
from kvstore.pb import rpc_pb2
from kvstore.testing import CLIENTS, Cluster, User
from tests.dashboard.monitor.shell import WAIT_S, paste
from tests.dashboard.monitor.status import settled, status_here
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.medium

PATIENT = f"--dial-timeout={WAIT_S}s"


@pytest.fixture(params=["kvstore", "etcd"])
def program(request):
    return PROGRAM if request.param == "kvstore" else [etcd_binary("etcd")]


def harmless(endpoints, *flags):
    """Run the command. Whatever a busy machine lets it see, it must not advise discarding data."""
    done = status_here(endpoints, *flags)
    assert done.returncode == 1
    for alarming in ("No quorum", "--force-new-cluster", "--join", "member remove"):
        assert alarming not in " ".join(done.stdout.split())
    return done


def reported(endpoints, kinds, *flags):
    """Return the state once it has these problems, and their texts."""
    state = settled(endpoints, kinds, *flags, run=harmless)
    return state, " ".join(problem["text"] for problem in state["problems"])


def follow_printed(output, password, directory, before=""):
    """Paste the last command after the line of exports, type the password, return the output."""
    problems, _, exports = output.partition("These commands need:")
    script = (
        f"{before}\n{{ {exports.strip()}\n{problems.strip().splitlines()[-1]}\n}} <<< {password}"
    )
    return paste(script, directory).decode().removeprefix("Password: \n")


def test_a_slow_login_is_named_and_the_printed_command_waits_for_it(program, tmp_path):
    options = {"program": program, "flags": ["--bcrypt-cost=13"], "links": False}
    with Cluster(1, tmp_path / "cluster", **options) as cluster:
        cluster.start()
        client, endpoint = cluster.client(timeout_s=WAIT_S), cluster.endpoints[0]
        client.add_user("root", "secret")
        client.add_role("root")
        client.grant_role("root", "root")
        client.enable_auth()

        def slow_login():
            output = harmless(endpoint, "--user=root:secret", "--dial-timeout=200ms").stdout
            return output if "took longer than --dial-timeout" in output else None

        output = wait_until(slow_login, WAIT_S, "the login is named")
        assert output.startswith("1 of 1 endpoint serves")
        assert follow_printed(output, "secret", tmp_path).startswith("1 of 1 member serves")


def test_logins_that_are_missing_wrong_or_limited_hide_no_problem_and_add_none(program, tmp_path):
    users = {"app": User("secret", read="app/")}
    with Cluster(1, tmp_path / "cluster", program=program, users=users, links=False) as cluster:
        cluster.start()
        endpoint = cluster.endpoints[0]
        state, text = reported(endpoint, ["login"])
        assert "needs a login" in text
        assert state["comparison"]["reason"] == "it takes a login (--user)"
        state, text = reported(endpoint, ["login"], "--user=root:wrong")
        assert state["comparison"]["reason"] == "the login failed"
        assert state["quorum"] and "invalid user ID or password" in text
        assert "So the member list" in text and state["member_list"] == "unknown"
        output = harmless(endpoint, "--user=root:wrong", PATIENT).stdout
        patience = f"export ETCDCTL_DIAL_TIMEOUT={WAIT_S}s"
        assert follow_printed(output, "root", tmp_path, patience).startswith("1 of 1 member serves")

        cluster.add_member(learner=True)  # which cannot log anybody in
        settled(endpoint, [], "--user=app:secret")
        alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")
        cluster.client(0, timeout_s=WAIT_S).call("Maintenance/Alarm", alarm)
        settled(endpoint, ["nospace"], "--user=app:secret")


def test_a_wrong_certificate_leaves_the_state_unknown(program, tmp_path):
    other = Certificates(tmp_path / "other", mutual=True).client
    with Cluster(1, tmp_path / "cluster", program=program, tls="mutual", links=False) as cluster:
        cluster.start()
        url, own = cluster.client_urls[0], cluster.tls
        unnamed = url.replace("127.0.0.1", "[::ffff:127.0.0.1]")
        for endpoint, trusted, shown in ((url, other, own), (url, own, other), (unnamed, own, own)):
            flags = f"--cacert={trusted.cacert}", f"--cert={shown.cert}", f"--key={shown.key}"

            def names_tls(endpoint=endpoint, flags=flags):
                state, text = reported(endpoint, ["down"], *flags)
                assert "unknown" in state["summary"] and not state["quorum_lost"]
                return "certificate" in text and "Check the TLS flags" in text

            wait_until(names_tls, WAIT_S, "the certificate is named")


def test_members_that_only_this_client_cannot_reach_cost_no_quorum(program, tmp_path):
    with Cluster(3, tmp_path / "cluster", program=program, client_links=True) as cluster:
        cluster.start()
        endpoints, impatient = ",".join(cluster.endpoints), "--dial-timeout=1s"

        def cut_off(number):
            cluster.links.change([(CLIENTS, number)], lambda link: setattr(link, "cut", True))

        for number, serving in ((2, "2 of 3 members serve"), (1, "1 of 3 members serves")):
            cut_off(number)

            def is_seen(serving=serving):
                state = json.loads(harmless(endpoints, impatient, "-w", "json").stdout)
                texts = " ".join(problem["text"] for problem in state["problems"])
                return state["summary"].startswith(serving) and "cut off from here" in texts

            wait_until(is_seen, WAIT_S, serving)
        cut_off(0)
        state, _ = reported(endpoints, ["down"], impatient)
        assert state["summary"] == "No member answers, so the state of the cluster is unknown."
