"""Every RPC at a member that has missed a change of the rules (AUT-19).

The call arrives while the member is cut off, and the links heal while it waits.
"""

from typing import Any

import pytest

from jepsen.simulator.calls import unary
from kvstore.api.errors import (
    AUTH_FAILED,
    AUTH_OLD_REVISION,
    MEMBER_NOT_LEARNER,
    PERMISSION_DENIED,
    UNHEALTHY,
    USER_EMPTY,
    Status,
)
from kvstore.api.rpcs import find_rpc
from kvstore.pb import rpc_pb2
from kvstore.server.auth.checks import RULES, Access
from kvstore.server.auth.jwt_tokens import JwtTokens
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.rpc import OK
from tests.harness.scenario import Scenario
from tests.harness.scenario_users import KEY, change, log_in

LEASE = 7
SEAT = {"leader": {"name": b"name", "key": KEY, "rev": 1, "lease": LEASE}}
FIELDS: dict[str, dict[str, Any]] = {
    **{name: {"key": KEY} for name in ("Range", "RangeStream", "DeleteRange", "Unlock")},
    **{name: {"ID": LEASE} for name in ("LeaseRevoke", "LeaseKeepAlive")},
    **{name: {"name": b"name", "lease": LEASE} for name in ("Lock", "Campaign")},
    **{name: {"name": b"name"} for name in ("Leader", "Observe")},
    "Put": {"key": KEY, "value": b"value"},
    "Txn": {"success": [{"request_put": {"key": KEY}}]},
    "LeaseTimeToLive": {"ID": LEASE, "keys": True},
    "MemberAdd": {"peerURLs": ["http://other:2380"], "isLearner": True},
    "MemberUpdate": {"peerURLs": ["http://other:2380"]},
    "MemberList": {"linearizable": True},
    "Alarm": {"action": rpc_pb2.AlarmRequest.ACTIVATE, "alarm": rpc_pb2.NOSPACE, "memberID": 1},
    "Downgrade": {"version": "3.5"},
    "Proclaim": SEAT,
    "Resign": SEAT,
}
PATHS = {path.rpartition("/")[2]: path for path in RULES}

LOCAL = {"Watch", "Status", "LeaseKeepAlive", "MoveLeader"}
"""Decided by the rules that the asked member knows, as in etcd. SECURITY.md names them."""
LOCAL_WITHOUT_LEADER = {"Snapshot", "Defragment", "Hash", "HashKV", "LeaseLeases"}
"""Needed to rescue a cluster. They touch only what this member had before the rules changed."""
CHECKED = sorted(PATHS.keys() - LOCAL - {"Authenticate"})
REFUSALS = {status.message for status in (USER_EMPTY, PERMISSION_DENIED, AUTH_OLD_REVISION)}


class Guarded(Scenario):
    """A cluster with a leased key and two users of role root. Authentication is still off."""

    def __init__(self) -> None:
        super().__init__(0)
        self.behind = self.followers[0]
        for user in ("root", "admin"):
            change(self, "UserAdd", name=user, hashedPassword="unused")
            change(self, "UserGrantRole", user=user, role="root")
        assert self.answer(self.leader, "LeaseGrant", ID=LEASE, TTL=600) == OK
        assert self.answer(self.leader, "Put", value=b"leased", lease=LEASE) == OK
        self.run(6.0)  # members may be changed once all have been connected for five seconds

    def begin(self, node: Node, name: str, token: str, **fields: Any) -> list[Status]:
        """Make a call; the list gets its status."""
        fields = {**FIELDS.get(name, {}), **fields}
        if name in ("MemberRemove", "MemberUpdate", "MemberPromote"):
            fields["ID"] = self.followers[1].id
        ends: list[Status] = []
        unary(
            self.simulation.loop,
            node,
            PATHS[name],
            "client",
            find_rpc(PATHS[name][1:]).request(**fields).SerializeToString(),
            lambda status, _: ends.append(status),
            metadata={"token": token} if token else {},
            timeout_s=20.0,
        )
        return ends

    def answers(
        self, node: Node, names: list[str], token: str = "", **fields: Any
    ) -> dict[str, Status]:
        """Make calls at once, and heal all links while they are under way."""
        ends = {name: self.begin(node, name, token, **fields) for name in names}
        self.run(0.1)
        self.simulation.network.heal()
        self.until(lambda: all(ends.values()))
        return {name: status for name, [status] in ends.items()}

    def answer(self, node: Node, name: str, token: str = "", **fields: Any) -> Status:
        return self.answers(node, [name], token, **fields)[name]

    def lock_out(self, who: str) -> str:
        """Take a caller's rights away while a member is cut off. Return the caller's token."""
        if who == "stranger":
            self.isolate(self.behind)
            change(self, "AuthEnable")
            return ""
        change(self, "AuthEnable")
        token = log_in(self, "admin")
        self.run(1.0)
        self.isolate(self.behind)
        change(self, "UserRevokeRole", name="admin", role="root")
        return token


def refused_calls(who: str, without: set[str]) -> list[str]:
    """Return the RPCs that the newest rules refuse to this caller."""
    return [
        name
        for name in CHECKED
        if name not in without
        and (who == "stranger" or RULES[PATHS[name]].access is not Access.IDENTITY)
    ]


def not_refused(answers: dict[str, Status]) -> dict[str, Status]:
    return {name: status for name, status in answers.items() if status.message not in REFUSALS}


@pytest.mark.parametrize("who", ["stranger", "former admin"])
def test_a_member_that_lags_refuses_by_the_newest_rules(who: str) -> None:
    scenario = Guarded()
    token = scenario.lock_out(who)
    # LeaseTimeToLive times out: its question to the leader is lost on the cut link.
    names = refused_calls(who, without={"LeaseTimeToLive"})
    assert not_refused(scenario.answers(scenario.behind, names, token)) == {}


@pytest.mark.parametrize("who", ["stranger", "former admin"])
def test_a_call_that_waits_for_a_leader_is_refused_by_the_newest_rules(who: str) -> None:
    scenario = Guarded()
    token = scenario.lock_out(who)
    scenario.until(lambda: not scenario.behind.member.raft.leader)
    earlier = {"MemberAdd": UNHEALTHY, "MemberPromote": MEMBER_NOT_LEARNER}
    answers = scenario.answers(
        scenario.behind, refused_calls(who, without=LOCAL_WITHOUT_LEADER), token
    )
    assert not_refused(answers).items() <= earlier.items()


def test_a_login_sees_that_authentication_was_enabled_elsewhere() -> None:
    """AUT-03: after "not enabled", the client would go on without a token."""
    scenario = Guarded()
    scenario.lock_out("stranger")
    assert scenario.answer(scenario.behind, "Authenticate") == AUTH_FAILED


@pytest.mark.medium
@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("name", ["Put", "Txn", "LeaseGrant", "Lock", "AuthDisable"])
def test_a_token_is_good_at_a_member_that_has_missed_auth_enable(name: str, signed: bool) -> None:
    scenario = Guarded()
    for node in scenario.nodes if signed else ():
        tokens = JwtTokens("HS256", private=b"s" * 64, public=b"", ttl_s=300)
        node.member.applier.users.store.tokens = tokens
    scenario.lock_out("stranger")
    assert scenario.answer(scenario.behind, name, log_in(scenario, "admin")) == OK


@pytest.mark.parametrize("token", ["nonsense", "made-up.1", "made-up.999999"])
def test_any_token_is_ignored_while_authentication_is_off(token: str) -> None:
    """AUT-03."""
    scenario = Guarded()
    assert scenario.answer(scenario.behind, "Put", token) == OK
