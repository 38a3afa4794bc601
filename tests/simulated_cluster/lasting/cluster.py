"""A cluster of slow hosts, with clients that write, read and renew a lease through each member."""

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from jepsen.simulator.operator_errors.host import Host
from jepsen.simulator.operator_errors.site import Site
from jepsen.simulator.operator_errors.truth import GroundTruth
from kvstore.pb import rpc_pb2
from kvstore.server.config.config import Config
from kvstore.testing.simulation.machines.loop import Loop, Violation
from tests.simulated_cluster.lasting.cases import ELECTION_TICKS, Case
from tests.simulated_cluster.lasting.slow_hosts import SlowHost, SlowHosts

LEASE_TTL_S = 3600
RENEWALS_PER_LEASE = 10


class SlowCluster(Site):
    """Attributes:
    numbered: all hosts, in the order of the case's member numbers.
    """

    def __init__(self, case: Case, loop: Loop, hosts: SlowHosts, truth: GroundTruth) -> None:
        super().__init__(loop, hosts, truth, "slow", Random(f"{case.seed}/operator"))
        self.case = case
        self.numbered: list[SlowHost] = []
        self._requests = (self.write, self.read, self.renew)
        self._served: dict[tuple[Host, str], float] = {}
        """(host, kind of request) -> when the last successful request was sent."""
        self._renewals: dict[Host, list[int]] = {}
        """The lease ids of each client's next renewals."""

    def new_host(self, name: str = "") -> SlowHost:
        host = SlowHost(self.loop, self.hosts, self.truth, self.name)
        election_ms = round(1000 * self.case.election_s)
        host.command = Config(
            name=name or host.name,
            initial_advertise_peer_urls=(host.url,),
            advertise_client_urls=(host.client_url,),
            heartbeat_ms=election_ms // ELECTION_TICKS,
            election_ms=election_ms,
            enable_grpc_gateway=False,
        )
        self.numbered.append(host)
        for request in self._requests:
            client = asyncio.ensure_future(self._keep_sending(host, request))
            client.add_done_callback(asyncio.Task.result)  # a failed check ends the run
        return host

    def begin_conditions(self) -> None:
        case = self.case
        for number, host in enumerate(self.numbered):
            host.sync_s = case.sync_s.get(number, 0.0)
            host.round_trip_s = case.round_trip_s.get(number, 0.0)
            host.loss = case.loss.get(number, 0.0)
            if number in case.pause_s:
                host.throttle(case.pause_s[number])
        for sender, receiver in case.cuts:
            self.hosts.links.cut(self.numbered[sender].id, self.numbered[receiver].id)

    def leader(self) -> SlowHost | None:
        leaders = [host for host in self.numbered if host.up and host.parts.member.is_leader]
        return max(leaders, key=lambda host: host.parts.member.raft.term, default=None)

    def expected_to_serve(self) -> list[SlowHost]:
        """Return the able members, except those that are cut off from the leader."""
        able = [h for i, h in enumerate(self.numbered) if self.case.is_able(i)]
        members, leader = [host for host in able if host in self.members], self.leader()
        return [h for h in members if leader and self.hosts.are_linked(h, leader)] or members

    async def renew(self, host: Host) -> bool:
        """Renew a lease. Take a new one at times, which a leader must apply before renewing it."""
        if not self._renewals.get(host):
            grant = rpc_pb2.LeaseGrantRequest(TTL=LEASE_TTL_S)
            if not (granted := await self.ask(host, "Lease/LeaseGrant", grant)):
                return False
            lease_id = rpc_pb2.LeaseGrantResponse.FromString(granted).ID
            self._renewals[host] = [lease_id] * RENEWALS_PER_LEASE
        request = rpc_pb2.LeaseKeepAliveRequest(ID=self._renewals[host].pop())
        response = await self.ask(host, "Lease/LeaseKeepAlive", request)
        if response and rpc_pb2.LeaseKeepAliveResponse.FromString(response).TTL <= 0:
            raise Violation(f"{host.name} reports a live lease as expired")
        return bool(response)

    async def _keep_sending(self, host: Host, request: Callable[[Host], Awaitable[Any]]) -> None:
        while self.loop.now < LEASE_TTL_S:
            await asyncio.sleep(self.random.uniform(0.0, 2 * self.case.election_s))
            sent = self.loop.now
            if host.serves and await request(host):
                self._served[host, request.__name__] = sent

    async def expect_service(self, within_s: float, when: str, since: float | None = None) -> None:
        """Raise Violation unless new requests succeed within a time, from `since` or from now."""
        now = self.loop.now

        def missing() -> list[str]:
            return [
                f"{request.__name__} through {self.numbered.index(host)}"
                for host in self.expected_to_serve()
                for request in self._requests
                if self._served.get((host, request.__name__), -1.0) < now
            ]

        await self.until(lambda: not missing(), within_s - (0.0 if since is None else now - since))
        if requests := missing():
            states = "; ".join(f"{i}: {_state(host)}" for i, host in enumerate(self.numbered))
            raise Violation(f"no {requests[0]} within {within_s:.1f} s {when} ({states})")


def _state(host: Host) -> str:
    if not host.up:
        return "starting" if host.runs else f"down {host.refusal}".strip()
    raft = host.parts.member.raft
    text = f"{raft.role.value}, term {raft.term}, commit {raft.commit_index}/{raft.last_index}"
    return text if host.serves else f"{text}, not serving"
