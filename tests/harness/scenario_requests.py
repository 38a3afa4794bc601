"""Requests that wait for their responses in a `Scenario`: writes, leases, transactions and
watches."""

from collections.abc import Sequence

from google.protobuf.message import Message

from jepsen.simulator.calls import unary
from kvstore.api.errors import Status
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.messages import unframed
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.watch.stream import WatchStream
from kvstore.testing.simulation.machines.node import Node
from tests.harness.scenario import Scenario
from tests.harness.scenario_leases import renew as begin_renewal

TAKE_BYTES = 1 << 20


def ask(scenario: Scenario, node: Node, kind: Kind, request: Message) -> Result:
    """Propose through a member and wait for the response."""
    responses: list[Result] = []
    node.member.propose(kind, request.SerializeToString(), responses.append)
    scenario.until(lambda: bool(responses))
    return responses[0]


def put(scenario: Scenario, node: Node, key: bytes, lease: int = 0) -> int:
    """Put a unique value, as the simulation's checks require, and return the revision."""
    value = b"%d" % scenario.simulation.loop.events
    response = ask(scenario, node, Kind.PUT, rpc_pb2.PutRequest(key=key, value=value, lease=lease))
    assert isinstance(response, bytes), response
    return node.store.revision


def delete(scenario: Scenario, node: Node, key: bytes) -> int:
    """Delete, and return the revision."""
    response = ask(scenario, node, Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key))
    assert isinstance(response, bytes), response
    return node.store.revision


def compact(scenario: Scenario, node: Node, revision: int) -> None:
    """Compact the history before `revision`."""
    response = ask(scenario, node, Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))
    assert isinstance(response, bytes), response


def grant(scenario: Scenario, node: Node, lease: int, ttl: int) -> None:
    """Grant a lease of `ttl` seconds."""
    response = ask(scenario, node, Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=ttl))
    assert isinstance(response, bytes), response


def revoke(scenario: Scenario, node: Node, lease: int) -> Result:
    """Revoke a lease."""
    return ask(scenario, node, Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease))


def renewal(scenario: Scenario, node: Node, lease: int) -> int | Status:
    """Ask a member to renew a lease, and wait for the response."""
    responses = begin_renewal(node, lease)
    scenario.until(lambda: bool(responses))
    return responses[0]


def guarded_put(
    scenario: Scenario, node: Node, guard: bytes, create_revision: int, key: bytes, value: bytes
) -> bool:
    """Put if the lock key `guard` still has its create revision; return whether it did."""
    compare = rpc_pb2.Compare(
        key=guard, target=rpc_pb2.Compare.CREATE, create_revision=create_revision
    )
    operation = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value))
    response = ask(
        scenario, node, Kind.TXN, rpc_pb2.TxnRequest(compare=[compare], success=[operation])
    )
    assert isinstance(response, bytes), response
    return bool(rpc_pb2.TxnResponse.FromString(response).succeeded)


def call(scenario: Scenario, node: Node, path: str, request: Message) -> list[tuple[Status, bytes]]:
    """Begin a unary call; the list gets its status and response."""
    responses: list[tuple[Status, bytes]] = []

    def done(status: Status, response: bytes) -> None:
        responses.append((status, response))

    unary(scenario.simulation.loop, node, path, "client", request.SerializeToString(), done)
    return responses


def leader_of(scenario: Scenario, among: Sequence[Node]) -> Node:
    """Wait until one of these members is the leader and manages the leases."""
    scenario.until(lambda: any(node.up and node.lessor.is_primary for node in among))
    return next(node for node in among if node.up and node.lessor.is_primary)


class Watch:
    """A watch of everything on one member, whose responses are taken as the scenario goes on."""

    def __init__(self, scenario: Scenario, node: Node, start_revision: int = 0) -> None:
        self.node = node
        self.stream: WatchStream = node.hub.stream(lambda: None)
        self.events: list[tuple[int, bytes]] = []
        """(revision, key) of each event, in the order received."""
        self.progress: list[tuple[int, int]] = []
        """(revision, number of events before it) of each report of progress."""
        self.responses: list[list[int]] = []
        """The revisions in each response with events."""
        request = rpc_pb2.WatchCreateRequest(
            key=b"\0", range_end=b"\0", start_revision=start_revision, progress_notify=True
        )
        self.stream.create(request, node.member.applied_term, scenario.simulation.loop.now)
        (self.created,) = self._responses()

    def _responses(self) -> list[rpc_pb2.WatchResponse]:
        taken, _ = self.stream.take(TAKE_BYTES)
        return [rpc_pb2.WatchResponse.FromString(message) for message in unframed(taken)]

    def ask_progress(self) -> None:
        self.stream.progress(self.node.member.applied_term)

    def take(self) -> None:
        """Read the pending responses."""
        for response in self._responses():
            assert not response.canceled, response
            self.events += [(event.kv.mod_revision, event.kv.key) for event in response.events]
            if response.events:
                self.responses.append([event.kv.mod_revision for event in response.events])
            else:
                self.progress.append((response.header.revision, len(self.events)))

    def has(self, revision: int) -> bool:
        """Read the pending responses; return whether the event of this revision has arrived."""
        self.take()
        return bool(self.events) and self.events[-1][0] >= revision

    def check_progress(self) -> None:
        """Check that no event at or below a progress revision came after that notification."""
        for revision, count in self.progress:
            assert all(later > revision for later, _ in self.events[count:]), (revision, count)
