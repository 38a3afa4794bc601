"""One real pass through each main job. These are the only short tests that start members."""

import subprocess
import sys

import pytest

from jepsen import history
from kvstore.client import AsyncClient, OutcomeUnknown
from kvstore.testing import simulate
from tests.client.peers import eventually
from tests.dashboard.monitor.shell import WAIT_S, environment
from tests.dashboard.web.dashboards import dashboard_of
from tests.harness.cluster import Cluster
from tests.harness.etcdctl import ok

pytestmark = pytest.mark.etcd(links=False)

PATIENT = (f"--dial-timeout={WAIT_S}s", f"--command-timeout={WAIT_S}s")


def kvstore(*words):
    command = [sys.executable, "-m", "kvstore", *words]
    return subprocess.run(
        command, env=environment(), capture_output=True, text=True, timeout=5 * WAIT_S, check=False
    )


@pytest.mark.usefixtures("real_starts")
def test_three_members_serve_etcdctl_and_lose_nothing_when_the_leader_is_killed(tmp_path):
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        assert ok(cluster.etcdctl("put", "a", "1")) == "OK\n"

        killed = cluster.leader()
        cluster.kill(killed)
        successor = cluster.endpoints[cluster.leader()]
        assert ok(cluster.etcdctl("put", "b", "2", endpoints=[successor])) == "OK\n"

        cluster.start(killed)
        for endpoint in cluster.endpoints:
            assert ok(cluster.etcdctl("get", "a", "c", endpoints=[endpoint])) == "a\n1\nb\n2\n"
        cluster.wait_equal_hashes()


def test_status_says_that_a_healthy_member_serves_and_leads(etcd):
    done = kvstore("status", f"--endpoints={etcd.endpoints[0]}", *PATIENT)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert done.stdout.startswith(f"1 of 1 member serves; {etcd.members[0].name} leads.")


def test_the_dashboard_reads_and_writes_for_the_holder_of_its_token(etcd, tmp_path):
    client = etcd.client(timeout_s=WAIT_S)
    revision = client.put("app/key", "old").header.revision
    with dashboard_of(etcd, tmp_path, "--write", *PATIENT) as ui:
        assert ui.request("GET", f"/?token={ui.token}")[0] == 200
        assert ui.request("POST", "/api/children", "{}")[0] == 401
        assert ui.call("cluster")["summary"].startswith("1 of 1 member serves")
        eventually(lambda: "two members" in ui.call("cluster")["comparison"]["text"])
        assert [(row["key"], row["count"]) for row in ui.call("children")["rows"]] == [("app/", 1)]
        ui.call("put", key="app/key", value="new", expected=revision, seen="old")
        ui.call("put", 409, key="app/key", value="late", expected=revision, seen="old")
        assert [row["version"] for row in ui.call("versions", key="app/key")["rows"]] == [2, 1]
    assert client.value("app/key") == "new"


def test_chaos_kills_a_member_and_judges_what_its_clients_saw(tmp_path):
    options = ("--seed=1", "--size=1", "--faults=kill", "--workloads=register", "--clients=2")
    times = ("--seconds=1.5", "--fault-seconds=0.5", "--pause-seconds=0.5")
    done = kvstore("chaos", *options, *times, f"--out={tmp_path}")
    # 3, unknown: a loaded machine may complete too few operations.
    assert done.returncode in (0, 3), done.stdout + done.stderr
    verdicts = {tuple(line.split()[:2]) for line in done.stdout.splitlines()}
    assert {(name, "valid") for name in ("recovery", "logs", "linearizable")} <= verdicts
    records = history.read(tmp_path / "history.jsonl")
    assert any(isinstance(record, history.Fault) and record.effect for record in records)
    assert "linearizable" in (tmp_path / "report.html").read_text()


@simulate(seeds=2)
async def test_simulate_loses_the_answer_to_a_write_that_was_applied(sim):
    async def writer():
        async with AsyncClient() as client:
            with pytest.raises(OutcomeUnknown):
                await client.put("key", "written")

    sim.lose_answer(count=1)
    await sim.spawn("writer", writer)
    assert await sim.async_client().value("key") == "written"
