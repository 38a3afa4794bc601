"""Clients that speak HTTP/2 to the members' own ports."""

import pytest

from jepsen.simulator.calls import call_to, unary
from kvstore.api.errors import Code, Status
from kvstore.pb import rpc_pb2
from kvstore.testing.simulation.machines.http2 import WINDOWS
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.rpc import OK, REFUSED
from tests.harness.scenario import Scenario

RANGE, PUT, WATCH = (f"/etcdserverpb.{name}" for name in ("KV/Range", "KV/Put", "Watch/Watch"))
HTTP2 = RandomConfig(http2=True)


def test_a_bulk_load_waits_for_a_slow_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Through a follower, with three times as much as may wait for the log."""
    monkeypatch.setattr("kvstore.server.node.proposals.MAX_WAITING_BYTES", 1_000_000)
    monkeypatch.setattr("kvstore.server.node.proposals.RECOUNT_BYTES", 1)
    monkeypatch.setattr("kvstore.server.http2.upload_memory.BACKLOG_BYTES", 300_000)
    scenario = Scenario(0, around=HTTP2)
    nodes = scenario.simulation.nodes
    for node in nodes:
        node.disk.write_s = 0.2
    follower = next(node for node in nodes if node is not scenario.leader)
    loop, ends = scenario.simulation.loop, list[Status]()
    for number in range(30):
        put = rpc_pb2.PutRequest(key=b"%d" % number, value=bytes(100_000)).SerializeToString()
        unary(loop, follower, PUT, f"client {number % 3}", put, lambda end, _: ends.append(end))
    scenario.until(lambda: len(ends) == 30)
    assert ends == [OK] * 30


@pytest.mark.long
def test_long_messages_cross_small_windows() -> None:
    """Both ways, whatever window a client draws."""
    scenario = Scenario(0, around=HTTP2)
    node, value = scenario.leader, b"v" * (3 * WINDOWS[2])
    answers: list[tuple[Status, bytes]] = []

    def done(status: Status, body: bytes) -> None:
        answers.append((status, body))

    loop = scenario.simulation.loop
    for number in range(8):
        key = b"%d" % number
        put = rpc_pb2.PutRequest(key=key, value=value).SerializeToString()
        unary(loop, node, PUT, f"client {number}", put, done)
        scenario.until(lambda: len(answers) == 1)
        assert answers.pop()[0] == OK
        asked = rpc_pb2.RangeRequest(key=key).SerializeToString()
        unary(loop, node, RANGE, f"client {number}", asked, done)
        scenario.until(lambda: len(answers) == 1)
        status, body = answers.pop()
        assert (status, rpc_pb2.RangeResponse.FromString(body).kvs[0].value) == (OK, value)


def test_a_stopping_member_ends_its_streams_and_refuses_further_calls() -> None:
    scenario = Scenario(1, around=HTTP2)
    node, loop = scenario.followers[0], scenario.simulation.loop
    ends: list[Status] = []
    messages: list[bytes] = []
    watch = call_to(node)(
        loop, node, WATCH, "client", on_message=messages.append, on_end=ends.append
    )
    create = rpc_pb2.WatchCreateRequest(key=b"a")
    watch.send(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
    scenario.until(lambda: bool(messages))
    gone: list[bool] = []
    node.terminate(lambda: gone.append(True))
    scenario.until(lambda: bool(gone))
    assert [end.code for end in ends] == [Code.UNAVAILABLE]
    request = rpc_pb2.RangeRequest(key=b"a").SerializeToString()
    unary(loop, node, RANGE, "client", request, lambda status, _: ends.append(status))
    scenario.until(lambda: len(ends) == 2)
    assert ends[1] == Status(Code.UNAVAILABLE, REFUSED)
