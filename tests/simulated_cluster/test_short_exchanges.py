"""A short exchange waits for no timer, and repeats no work."""

import pytest

from kvstore.pb.rpc_pb2 import PutRequest, RangeRequest, RequestOp, TxnRequest
from kvstore.server.main.activity import IDLE_S
from kvstore.server.node import fast_writes, member, proposals, state_machine
from kvstore.testing.simulation.machines.rpc import OK
from raft import Raft
from tests.harness.scenario import Scenario
from tests.harness.scenario_requests import Watch, call


def test_a_follower_with_watchers_applies_a_write_before_the_others_hear_of_it(monkeypatch):
    monkeypatch.setattr(member, "BATCH_S", 60.0)
    scenario = Scenario(0)
    scenario.run(2.0)
    watched, other = scenario.followers
    Watch(scenario, watched)
    monkeypatch.setattr(Raft, "tick", lambda self: None)  # heartbeats carry commits, too
    scenario.put(scenario.leader)
    scenario.run(1.0)
    assert (watched.store.revision, other.store.revision) == (2, 1)


def test_a_follower_gets_everything_at_once_only_while_it_has_clients():
    scenario = Scenario(0)
    follower, eager = scenario.followers[0], []
    for pause_s in (0.0, 2 * IDLE_S):
        call(
            scenario, follower, "/etcdserverpb.KV/Range", RangeRequest(key=b"k", serializable=True)
        )
        scenario.run(pause_s + 0.1)
        scenario.until(scenario.put(scenario.leader, b"%f" % pause_s).__len__)
        scenario.run(0.1)
        eager.append(scenario.leader.member.raft.progress(follower.member.raft.id).eager)
    assert eager == [True, False]


@pytest.mark.parametrize("stalled", [0, 1])
def test_a_stalled_follower_is_overtaken_without_a_heartbeat(monkeypatch, stalled):
    scenario = Scenario(0)
    scenario.run(2.0)
    monkeypatch.setattr(Raft, "tick", lambda self: None)
    scenario.until(scenario.put(scenario.leader, b"first").__len__)
    scenario.until(scenario.read(scenario.leader).__len__)
    scenario.isolate(scenario.followers[stalled])
    written, read = scenario.put(scenario.leader), scenario.read(scenario.leader)
    scenario.until(lambda: written and read, seconds=1.0)
    assert (type(written[0]), read) == (bytes, [None])


@pytest.mark.parametrize(
    ("limit", "value", "parsed_when_applied"),
    [("PARSED_TXNS", proposals.PARSED_TXNS, 2), ("PARSED_TXNS", 0, 3), ("PARSED_BYTES", 100, 3)],
)
@pytest.mark.parametrize(
    ("module", "parser"), [(state_machine, "read_request"), (fast_writes, "parse_simple")]
)
def test_a_proposer_parses_a_transaction_again_only_if_it_had_no_room_for_it(
    monkeypatch, limit, value, parsed_when_applied, module, parser
):
    monkeypatch.setattr(proposals, limit, value)
    parsed, read = [], getattr(module, parser)
    monkeypatch.setattr(module, parser, lambda *a: parsed.append(a) or read(*a))
    scenario = Scenario(0)
    prev_kv = parser == "read_request"  # such a transaction is not simple
    puts = [RequestOp(request_put=PutRequest(key=key, prev_kv=prev_kv)) for key in (b"a", b"b")]
    answers = call(
        scenario, scenario.followers[0], "/etcdserverpb.KV/Txn", TxnRequest(success=puts)
    )
    scenario.until(lambda: answers and all(node.store.revision == 2 for node in scenario.nodes))
    assert (answers[0][0], len(parsed)) == (OK, parsed_when_applied)
    assert not scenario.followers[0].member.proposals.parsed


def test_a_transaction_that_times_out_does_not_stay_parsed():
    scenario = Scenario(0)
    node = scenario.followers[0]
    scenario.isolate(node)
    put = RequestOp(request_put=PutRequest(key=b"a"))
    answers = call(scenario, node, "/etcdserverpb.KV/Txn", TxnRequest(success=[put]))
    scenario.until(lambda: bool(node.member.proposals.parsed))
    scenario.until(lambda: answers and not node.member.proposals.parsed)
    assert answers[0][0] != OK
