"""A token that ends while its call waits: expiry does not fail the call, revocation does."""

from typing import cast

import pytest

from jepsen.simulator.calls import unary
from kvstore.api.errors import INVALID_AUTH_TOKEN, EtcdError, Status
from kvstore.api.rpcs import find_rpc
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.calls import Call, Plan
from kvstore.testing.simulation.machines.rpc import OK
from tests.harness.scenario import Scenario
from tests.harness.scenario_users import change, log_in

RANGE = rpc_pb2.RangeRequest(key=b"a", range_end=b"b")
REQUESTS = {
    "KV/Range": RANGE,
    "KV/Txn": rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_range=RANGE)]),
    "Lease/LeaseLeases": rpc_pb2.LeaseLeasesRequest(),
    "Auth/UserList": rpc_pb2.AuthUserListRequest(),
}
MUCH_LATER_S = 1e6


@pytest.mark.parametrize("revoked", [False, True])
def test_waiting_calls_outlive_their_token_unless_it_is_revoked(
    guarded: Scenario, revoked: bool
) -> None:
    token, node = log_in(guarded, "root"), guarded.followers[0]
    ends: list[Status] = []

    def call_all() -> None:
        ends.clear()
        for name, request in REQUESTS.items():
            unary(
                guarded.simulation.loop,
                node,
                find_rpc(name).path,
                "root",
                request.SerializeToString(),
                lambda status, _: ends.append(status),
                metadata={"token": token},
            )

    guarded.run(1.0)
    guarded.isolate(node)
    if revoked:
        change(guarded, "UserChangePassword", name="root", hashedPassword="new")
    call_all()
    guarded.run(0.2)
    assert ends == []
    node.member.applier.users.token_time = lambda: MUCH_LATER_S
    guarded.simulation.network.heal()
    guarded.until(lambda: len(ends) == len(REQUESTS))
    assert set(ends) == {INVALID_AUTH_TOKEN if revoked else OK}
    call_all()
    guarded.until(lambda: len(ends) == len(REQUESTS))
    assert set(ends) == {INVALID_AUTH_TOKEN}


def test_a_snapshot_keeps_its_caller_but_new_requests_of_a_stream_do_not(guarded: Scenario) -> None:
    metadata = {b"token": log_in(guarded, "root").encode()}
    parts = guarded.leader.parts
    snapshot, *streams = (
        Call(cast(Plan, parts.router.plan(find_rpc(name).path, metadata)), None, 0)
        for name in ("Maintenance/Snapshot", "Watch/Watch", "Lease/LeaseKeepAlive")
    )
    identify = parts.core.callers.identify
    root = identify(snapshot)
    assert list(map(identify, streams)) == [root, root]
    guarded.leader.member.applier.users.token_time = lambda: MUCH_LATER_S
    assert identify(snapshot) == root
    for stream in streams:
        with pytest.raises(EtcdError, match=INVALID_AUTH_TOKEN.message):
            identify(stream)
