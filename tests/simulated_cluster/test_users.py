"""Users whose permissions change while members lag, crash and get snapshots."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from jepsen.simulator.auth_oracle import needs
from jepsen.simulator.calls import unary
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation
from kvstore.api.errors import PERMISSION_DENIED, REQUEST_TOO_MANY_REQUESTS, EtcdError, Status
from kvstore.pb import rpc_pb2
from kvstore.server.services.auth import THREADS
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.rpc import OK
from tests.harness.scenario import Scenario
from tests.harness.scenario_users import KEY, change, log_in

USER_ADD = "/etcdserverpb.Auth/UserAdd"
REVOKE = {"role": "readers", "key": KEY}
Range, Put, Delete = rpc_pb2.RangeRequest, rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest
Op = rpc_pb2.RequestOp


@pytest.mark.parametrize("http2", [False, True])
@pytest.mark.long
def test_users_are_judged_and_a_run_is_a_function_of_its_seed(http2: bool) -> None:
    plan = Plan(4, members=3, clients=5, transactors=1, watchers=1, chaos_s=20.0, changes=False)
    around = RandomConfig(users=True, http2=http2)
    first, second = (Simulation(plan, around).run() for _ in range(2))
    assert first == second
    seen = ("answered", "denied", "write", "login", "AuthEnable", "RoleGrantPermission")
    assert [what for what in seen if not first.counts.get(f"users: {what}")] == []


def read(scenario: Scenario, node: Node, token: str) -> list[Status]:
    """Read the key as a user; the list gets the outcome."""
    ends: list[Status] = []
    unary(
        scenario.simulation.loop,
        node,
        "/etcdserverpb.KV/Range",
        "reader",
        Range(key=KEY).SerializeToString(),
        lambda status, _: ends.append(status),
        metadata={"token": token},
    )
    return ends


def test_a_member_starts_again_while_authentication_is_on(guarded: Scenario) -> None:
    """It publishes itself through the log, without a user."""
    node = guarded.followers[0]
    guarded.run(2.0)  # its backend has it on disk
    node.crash()
    node.start()
    guarded.until(lambda: node.published)
    assert node.serves


def test_a_revoked_permission_is_gone_on_a_member_that_lags(guarded: Scenario) -> None:
    """AUT-19: it may answer only after it has caught up, and then by what holds now."""
    token, behind = log_in(guarded, "reader"), guarded.followers[0]
    guarded.run(1.0)
    before = read(guarded, behind, token)
    guarded.until(lambda: bool(before))
    assert before == [OK]
    guarded.isolate(behind)
    change(guarded, "RoleRevokePermission", **REVOKE)
    after = read(guarded, behind, token)
    guarded.run(0.2)
    assert after == []
    guarded.simulation.network.heal()
    guarded.until(lambda: bool(after))
    assert after == [PERMISSION_DENIED]


def test_a_permission_revoked_before_a_snapshot_is_gone_after_it(guarded: Scenario) -> None:
    """The entry that revoked it never reaches this member (etcd 14571)."""
    token, behind = log_in(guarded, "reader"), guarded.followers[0]
    guarded.leave_behind(behind)
    change(guarded, "RoleRevokePermission", **REVOKE)
    for number in range(200):
        change(guarded, "RoleAdd", name=f"other {number}")
    guarded.simulation.network.heal()
    guarded.until(lambda: "snapshot installed" in guarded.simulation.checks.counts)
    guarded.run(3.0)
    store = behind.member.applier.users.store
    assert store.enabled
    assert not store.permissions.of("reader").read.covers(KEY)
    refused = read(guarded, behind, token)
    guarded.until(lambda: bool(refused))
    assert refused != [OK]


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (Range(key=b"a", range_end=b"c"), {(False, b"a", b"c")}),
        (Put(key=b"a"), {(True, b"a", b"")}),
        (Put(key=b"a", prev_kv=True), {(True, b"a", b""), (False, b"a", b"")}),
        (Delete(key=b"a", range_end=b"c"), {(True, b"a", b"c")}),
        (
            rpc_pb2.TxnRequest(
                compare=[rpc_pb2.Compare(key=b"a")],
                success=[
                    Op(request_txn=rpc_pb2.TxnRequest(failure=[Op(request_put=Put(key=b"b"))]))
                ],
                failure=[Op(request_range=Range(key=b"c"))],
            ),
            {(False, b"a", b""), (True, b"b", b""), (False, b"c", b"")},
        ),
    ],
)
def test_the_judge_knows_what_a_request_needs(
    request_: Any, expected: set[tuple[bool, bytes, bytes]]
) -> None:
    assert set(needs(request_)) == expected


def test_connections_take_turns_to_hash_passwords(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the connection with too many is refused, and cancelled calls free their places."""
    limit = 20
    monkeypatch.setattr("kvstore.server.services.auth.MAX_WAITING", limit)
    scenario = Scenario(1)
    ends: list[str] = []

    async def add(peer: str, number: int) -> None:
        user = rpc_pb2.AuthUserAddRequest(name=f"{peer}{number}", password="secret")
        try:
            await scenario.leader.parts.router.invoke(USER_ADD, {}, user.SerializeToString(), peer)
        except EtcdError as error:
            assert error.status == REQUEST_TOO_MANY_REQUESTS
            ends.append("refused")
        else:
            ends.append(peer)

    async def clients() -> None:
        cancelled = [asyncio.create_task(add("busy", -1 - number)) for number in range(limit)]
        for _ in range(3):
            await asyncio.sleep(0)
        for task in cancelled:
            task.cancel()
        await asyncio.wait(cancelled)
        await asyncio.gather(*(add("busy", n) for n in range(limit + 11)), add("quiet", 0))

    scenario.leader.aio.call_soon(scenario.leader.aio.create_task, clients())
    scenario.until(lambda: len(ends) == limit + 12)
    assert Counter(ends) == {"refused": 11 - THREADS, "busy": limit + THREADS, "quiet": 1}
    # It starts in the second round of the threads, and a hash of the third may overtake it.
    assert [each for each in ends if each != "refused"].index("quiet") < 3 * THREADS < limit
