"""Under ``kvstore chaos --kubernetes``, no port of a member serves a caller without credentials."""

import http.client
import ssl
import subprocess
from contextlib import closing

import pytest

from jepsen.chaos.nemesis import start_cluster
from jepsen.chaos.program.plan import Plan
from tests.jepsen.programs import BIN


def version_at(port, context):
    """Return the status of a request that client ports and peer ports both serve."""
    link = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    if context:
        link = http.client.HTTPSConnection("127.0.0.1", port, timeout=60, context=context)
    with closing(link):
        link.request("GET", "/version")
        return link.getresponse().status


def test_every_port_demands_the_certificate_that_the_variables_name(tmp_path):
    unused = dict.fromkeys(("patience_s", "seed", "seconds", "fault_s", "pause_s", "timeout_s"), 1)
    unused |= {"command": (), "check": "", "loop": False, "faults": (), "steps": None, "user": ""}
    plan = Plan(
        kubernetes=True, copies=1, size=2, cluster={"tls": False}, directory=tmp_path, **unused
    )
    with start_cluster(plan.size, tmp_path, [], call_faults=True, **plan.cluster) as cluster:
        command, variables = plan.connect(
            cluster, "check", [f"{BIN}/kvstore", "put", "a", "b"], 0, {}
        )
        assert subprocess.check_output(command, env=variables, text=True) == "OK\n"
        place = cluster.members[0].place
        ports = {place.client_port, place.peer_port, place.advertised_port}
        for endpoint in (cluster.endpoints[0], variables["ETCDCTL_ENDPOINTS"]):
            ports.add(int(endpoint.rpartition(":")[2]))
        anonymous, known = (ssl.create_default_context(cafile=cluster.tls.cacert) for _ in "ab")
        known.load_cert_chain(variables["ETCDCTL_CERT"], variables["ETCDCTL_KEY"])
        assert len(ports) == 5
        for port in ports:
            assert version_at(port, known) == 200
            for context in (None, anonymous):
                with pytest.raises((OSError, http.client.HTTPException)):
                    version_at(port, context)
