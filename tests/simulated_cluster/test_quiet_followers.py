"""The first client of a quiet follower does not notice that it got its entries in batches."""

import pytest

from kvstore.pb import rpc_pb2 as pb
from kvstore.server.node import member
from kvstore.testing.simulation.machines.rpc import Exchange
from raft import Raft
from tests.harness.scenario import Scenario

GET = pb.RangeRequest(key=b"k", serializable=True)
REQUESTS = {
    "get": ("KV/Range", GET, pb.RangeResponse),
    "range": (
        "KV/Range",
        pb.RangeRequest(key=b"a", range_end=b"z", serializable=True),
        pb.RangeResponse,
    ),
    "txn": ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=GET)]), pb.TxnResponse),
    "watch": (
        "Watch/Watch",
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")),
        pb.WatchResponse,
    ),
}


def revision_seen(scenario, node, kind):
    name, request, response = REQUESTS[kind]
    answers = []
    exchange = Exchange(
        scenario.simulation.loop,
        node,
        f"/etcdserverpb.{name}",
        "client",
        on_message=answers.append,
        on_end=lambda status: None,
    )
    exchange.send(request.SerializeToString(), last=kind != "watch")
    scenario.until(answers.__len__, seconds=1.0)
    return response.FromString(answers[0]).header.revision


def write(scenario):
    scenario.until(scenario.put(scenario.leader, b"%d" % scenario.leader.store.revision).__len__)
    return scenario.leader.store.revision


@pytest.fixture
def scenario(monkeypatch):
    """Return a cluster without heartbeats, which would carry the commit index."""
    made = Scenario(0)
    made.run(2.0)
    monkeypatch.setattr(Raft, "tick", lambda self: None)
    return made


@pytest.mark.parametrize("kind", REQUESTS)
def test_its_first_request_sees_the_last_write_and_later_writes_come_at_once(
    scenario, monkeypatch, kind
):
    monkeypatch.setattr(member, "BATCH_S", 60.0)
    for _ in range(3):
        revision = write(scenario)
    quiet = min(scenario.followers, key=lambda node: node.member.raft.last_index)
    assert quiet.member.raft.last_index < scenario.leader.member.raft.last_index
    assert revision_seen(scenario, quiet, kind) == revision
    revision = write(scenario)
    scenario.until(lambda: quiet.store.revision == revision, seconds=1.0)


@pytest.mark.parametrize("kind", REQUESTS)
def test_it_answers_without_the_leader_and_only_its_first_request_waits(
    scenario, monkeypatch, kind
):
    quiet = scenario.followers[0]
    scenario.isolate(quiet)
    assert quiet.member.local_reads.behind
    assert revision_seen(scenario, quiet, kind) == 1
    monkeypatch.setattr(member, "BATCH_S", 60.0)
    assert revision_seen(scenario, quiet, kind) == 1
