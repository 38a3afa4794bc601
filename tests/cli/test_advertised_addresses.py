"""Without TLS, neither a password nor a token goes to an address that nobody gave."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from kvstore.pb.rpc_pb2 import AlarmRequest
from kvstore.testing import Cluster
from tests.cli.here import kvstore, run_here
from tests.harness.hosts import Hosts, start_all

pytestmark = pytest.mark.medium
COMMANDS = ("endpoint health", "endpoint status", "endpoint hashkv", "defrag")
NOSPACE = AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")


class Stranger(grpc.GenericRpcHandler):
    """Another program's gRPC server. It records each call's method and token."""

    def __init__(self):
        self.calls = []

    def service(self, details):
        self.calls.append((details.method, dict(details.invocation_metadata).get("token")))


def test_a_stranger_at_an_advertised_address_gets_no_login(tmp_path):
    stranger = Stranger()
    with ThreadPoolExecutor(1) as threads, Hosts(tmp_path) as hosts:
        server = grpc.server(threads, [stranger])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        hosts.callback(lambda: server.stop(0).wait())
        m1, m2 = hosts.founders(2, "--bcrypt-cost=4")
        m2.flags.append(f"--advertise-client-urls=http://127.0.0.1:{port}")
        start_all(m1, m2)
        leader = m1.client.status().leader
        other = m1.id_of(m1 if leader == m1.id_of(m2) else m2)
        for line in ("user add root:secret", "auth enable"):
            assert run_here(line.split(), {"ETCDCTL_ENDPOINTS": m1.endpoint}).returncode == 0

        def run(line, *given):
            endpoints = ",".join(host.endpoint for host in given)
            variables = {"ETCDCTL_ENDPOINTS": endpoints, "ETCDCTL_USER": "root:secret"}
            return run_here(line.split(), variables | {"ETCDCTL_COMMAND_TIMEOUT": "60s"})

        for command in COMMANDS:
            assert "add that URL to --endpoints" in run(f"{command} --cluster", m1).stderr
            # As through a tunnel, m2 is given under another address than it advertises.
            assert run(f"{command} --cluster", m1, m2).returncode == 0
        assert "unhealthy" not in run("endpoint health --cluster", m1).stderr
        for target in (other, leader):
            run(f"move-leader {target:x}", m1)
        assert stranger.calls == []
        assert run("status", m1).returncode == 1
    assert stranger.calls
    assert not any(token or "Authenticate" in method for method, token in stranger.calls)


def test_status_checks_members_without_a_login_and_its_advice_lets_it_log_in(tmp_path):
    with Cluster(3, tmp_path, links=False, users={"root": "correct-horse"}) as cluster:
        cluster.start()
        given = cluster.endpoints[(cluster.leader() + 1) % 3]
        login = {"ETCDCTL_USER": f"root:{cluster.root_password}"}

        def status(endpoints):
            done = kvstore(cluster, "status -w json", ETCDCTL_ENDPOINTS=endpoints, **login)
            assert done.returncode == 0, done.stdout
            return json.loads(done.stdout)

        state = status(given)
        assert state["summary"].startswith("3 of 3 members serve; ")
        assert state["term"] > 0
        assert sorted(each["login_withheld"] for each in state["members"]) == [False, True, True]
        [others] = re.findall(r"add (\S+) to --endpoints", state["comparison"]["text"])
        assert len(status(f"{given},{others}")["comparison"]["members"]) == 3

        refused = kvstore(cluster, "move-leader 1", ETCDCTL_ENDPOINTS=given, **login)
        assert "to --endpoints" in refused.stderr

        cluster.client().call("Maintenance/Alarm", NOSPACE)
        advice = kvstore(cluster, "status", ETCDCTL_ENDPOINTS=given, **login).stdout
        [exported] = re.findall(r"export ETCDCTL_ENDPOINTS=(\S+)", advice)
        done = kvstore(cluster, "defrag --cluster", ETCDCTL_ENDPOINTS=exported, **login)
        assert done.stdout.count("Finished") == 3
