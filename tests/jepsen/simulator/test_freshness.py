"""In simulated runs, workloads notice stale metadata, lost renewals and silent observers."""

import asyncio
from dataclasses import replace

import pytest

from jepsen.checkers.queues import FELL_SILENT
from jepsen.simulator.clients import Worker
from jepsen.simulator.faults import KINDS
from jepsen.simulator.oracle import KeepAliveOracle
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation, run
from kvstore.pb import rpc_pb2
from kvstore.server.lease.lessor import Lease, Lessor
from kvstore.server.services.core import Core
from kvstore.server.services.election import ElectionService
from kvstore.server.services.lease import LeaseService
from kvstore.server.services.maintenance import MaintenanceService
from kvstore.testing.simulation.machines.loop import Violation
from tests.harness.sampling import rest_long

pytestmark = pytest.mark.medium

PLAN = Plan(
    0, members=3, clients=8, transactors=0, watchers=0, chaos_s=10.0, changes=False, plain=True
)
SEEDS = 100
"""A stale member list shows in about one seed of 15, and any new draw changes in which."""
LAG_S = 0.25


class Lagging(Simulation):
    """A run whose only fault is that one member hears everything late."""

    def _chaos(self):
        for client in self.clients:
            client.think_s = 0.03 if isinstance(client, Worker) else 10.0
        self.network.distance = lambda sender, receiver: LAG_S * (receiver == self.nodes[0].id)
        super()._chaos()
        del self.network.distance


def expect(finding, **settings):
    """Run one seed after another until a checker has this finding."""

    def search():
        for seed in range(SEEDS):
            Lagging(replace(PLAN, seed=seed, without=frozenset(KINDS), **settings)).run()

    with pytest.raises(Violation, match=f"checker .*{finding}"):
        search()


@pytest.mark.parametrize("seed", rest_long(range(3)))
@pytest.mark.parametrize("workload", ["metadata", "keepalive"])
def test_a_correct_cluster_passes(workload, seed):
    counts = run(replace(PLAN, seed=seed, workload=workload)).counts
    assert counts[f"{workload} succeeded"] > 5
    assert f"history not judged: {workload}" not in counts


@pytest.mark.long
@pytest.mark.parametrize(
    "rpc", ["AuthStatus", "UserGet", "UserList", "RoleGet", "RoleList", "MemberList"]
)
def test_a_read_that_does_not_ask_the_leader_is_caught(monkeypatch, rpc):
    confirm = Core.confirm

    async def confirm_the_others(self, call, request):
        if not call.path.endswith(rpc):
            await confirm(self, call, request)

    monkeypatch.setattr(Core, "confirm", confirm_the_others)
    expect(rpc, workload="metadata", changes=rpc == "MemberList")


@pytest.mark.long
def test_alarms_from_a_members_own_state_are_caught(monkeypatch):
    alarm = MaintenanceService.alarm

    async def local(self, call, request):
        if request.action == rpc_pb2.AlarmRequest.GET:
            return self._core.header(self._core.store.revision)
        return await alarm(self, call, request)

    monkeypatch.setattr(MaintenanceService, "alarm", local)
    expect("Alarm", workload="metadata")


@pytest.mark.long
def test_a_lease_from_a_members_own_state_is_caught(monkeypatch):
    async def local(self, call, request):
        lessor, lease = self._core.lessor, request.ID
        found = {"TTL": -1}
        if lessor.exists(lease):
            found = {"grantedTTL": lessor.ttl(lease), "keys": lessor.keys(lease)}
        return rpc_pb2.LeaseTimeToLiveResponse(**found).SerializeToString()

    monkeypatch.setattr(LeaseService, "lease_time_to_live", local)
    expect("LeaseTimeToLive", workload="metadata")


@pytest.mark.long
def test_a_list_of_leases_that_is_older_than_its_member_is_caught(monkeypatch):
    """LSE-19 allows a local list."""
    cache = {}

    async def cached(self, call, request):
        ids = cache.setdefault(self, list(self._core.lessor.ids()))
        return rpc_pb2.LeaseLeasesResponse(leases=[{"ID": i} for i in ids]).SerializeToString()

    monkeypatch.setattr(LeaseService, "lease_leases", cached)
    expect("LeaseLeases", workload="metadata")


@pytest.mark.long
def test_holders_notice_a_renewal_of_a_lease_that_is_being_revoked(monkeypatch):
    """The oracle would catch it first, so its check is disabled."""
    renew = Lessor.renew
    monkeypatch.setattr(Lessor, "checkpoints_due", lambda self, now: [])  # they delay renewals
    monkeypatch.setattr(Lease, "revoking", False)
    monkeypatch.setattr(Lessor, "renew", lambda self, i, now, waited_s: renew(self, i, now, 60.0))
    monkeypatch.setattr(KeepAliveOracle, "check_response", lambda self, response: None)
    expect("lease ended early", workload="keepalive", clients=2)


def test_a_stream_that_falls_silent_after_its_first_leader_is_caught(monkeypatch):
    follow = ElectionService._follow

    async def follow_one(self, *arguments):
        await follow(self, *arguments)
        await asyncio.Event().wait()

    monkeypatch.setattr(ElectionService, "_follow", follow_one)
    expect(FELL_SILENT, clients=0, contenders=1, chaos_s=2.0)
