"""Who may send which request while authentication is on."""

from __future__ import annotations

from typing import Any

import pytest

from kvstore.api.errors import EtcdError
from kvstore.api.rpcs import find_rpc, rpcs_of
from kvstore.pb import election_pb2, lock_pb2, rpc_pb2
from kvstore.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    LeaseKeepAliveRequest,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from kvstore.server.auth.checks import RULES, Access
from kvstore.server.auth.guard import Guard
from kvstore.server.auth.store import AuthStore
from kvstore.server.auth.tokens import Identity
from kvstore.server.lease.lessor import Lessor
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.auth.stores import READ, READWRITE, WRITE, Grant, as_user, enabled_store

SERVICES = (
    "KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth", "v3lockpb.Lock",
    "v3electionpb.Election",
)  # fmt: skip
PATHS = [rpc.path for service in SERVICES for rpc in rpcs_of(service)]

MINE, SHARED, FREE = 1, 2, 3
"""Leases: with a key that ann may write, with one more that she may not, and without keys."""


class Server:
    """The parts that decide, with user ann."""

    def __init__(self, *grants: Grant) -> None:
        self.store: AuthStore = enabled_store(*grants)
        lessor = Lessor(MemoryBackend(), min_ttl=1)
        for lease_id in (MINE, SHARED, FREE):
            lessor.grant(lease_id, 60, 0.0)
        lessor.attach(MINE, b"rw/1")
        lessor.attach(SHARED, b"rw/2")
        lessor.attach(SHARED, b"x")
        self.guard = Guard(self.store, lessor)

    def answer(self, name: str, request: Any, identity: Identity | None) -> str:
        """Return the error's text without its prefix, or "ok"."""
        try:
            self.guard.check(find_rpc(name).path, request, identity)
        except EtcdError as error:
            return error.message.removeprefix("etcdserver: ")
        return "ok"

    def lets(self, name: str, request: Any) -> bool:
        """Return whether ann may send a request."""
        answer = self.answer(name, request, as_user(self.store, "ann"))
        assert answer in ("ok", "permission denied")
        return answer == "ok"


@pytest.fixture
def server() -> Server:
    """Ann may read r/, write w/ and do both in rw/."""
    return Server((READ, b"r/", b"r0"), (WRITE, b"w/", b"w0"), (READWRITE, b"rw/", b"rw0"))


def test_every_rpc_has_a_rule() -> None:
    assert sorted(RULES) == sorted(PATHS)
    assert len(RULES) == 49


@pytest.mark.parametrize("path", PATHS)
def test_nobody_gets_past_a_rule_without_an_identity(server: Server, path: str) -> None:
    """AUT-17."""
    name = path[1:].removeprefix("etcdserverpb.")
    expected = "ok" if RULES[path].access is Access.OPEN else "user name is empty"
    request = find_rpc(name).request()
    assert server.answer(name, request, None) == expected
    assert server.answer(name, request, Identity("", 1)) == expected


@pytest.mark.parametrize("path", [path for path in PATHS if RULES[path].access is Access.ROOT])
def test_what_only_root_may_do(server: Server, path: str) -> None:
    """AUT-16, AUT-22, AUT-28: whatever the revision of the login."""
    name = path[1:].removeprefix("etcdserverpb.")
    request = find_rpc(name).request()
    assert server.answer(name, request, Identity("ann", 1)) == "permission denied"
    assert server.answer(name, request, Identity("root", 1)) == "ok"
    assert server.answer(name, request, Identity("deleted", 1)) == "user name not found"


@pytest.mark.parametrize("path", PATHS)
def test_root_may_do_everything_and_everybody_may_while_auth_is_off(
    server: Server, path: str
) -> None:
    """AUT-03, AUT-22."""
    name = path[1:].removeprefix("etcdserverpb.")
    request = find_rpc(name).request()
    assert server.answer(name, request, as_user(server.store, "root")) == "ok"
    server.store.auth_disable()
    assert server.answer(name, request, None) == "ok"


@pytest.mark.parametrize("name", ["Lease/LeaseGrant", "Cluster/MemberList", "Maintenance/Status"])
def test_what_any_identity_may_do(server: Server, name: str) -> None:
    """AUT-26, AUT-29."""
    assert server.answer(name, find_rpc(name).request(), Identity("ann", 1)) == "ok"


def test_alarms_may_be_seen_but_not_changed(server: Server) -> None:
    """AUT-28, AUT-29."""
    alarm = rpc_pb2.AlarmRequest
    assert server.lets("Maintenance/Alarm", alarm())
    assert not server.lets("Maintenance/Alarm", alarm(action=alarm.ACTIVATE))
    assert not server.lets("Maintenance/Alarm", alarm(action=alarm.DEACTIVATE))


def test_users_may_see_themselves_and_their_roles(server: Server) -> None:
    """AUT-29."""
    assert server.lets("Auth/UserGet", rpc_pb2.AuthUserGetRequest(name="ann"))
    assert not server.lets("Auth/UserGet", rpc_pb2.AuthUserGetRequest(name="root"))
    assert server.lets("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="some"))
    assert not server.lets("Auth/RoleGet", rpc_pb2.AuthRoleGetRequest(role="root"))


@pytest.mark.parametrize(
    ("name", "request_", "allowed"),
    [
        ("Range", RangeRequest(key=b"r/1"), True),
        ("Range", RangeRequest(key=b"r/", range_end=b"r0"), True),
        ("Range", RangeRequest(key=b"r/", range_end=b"r1"), False),
        ("Range", RangeRequest(key=b"r/", range_end=b"\0"), False),
        ("Range", RangeRequest(key=b"w/1"), False),
        ("RangeStream", RangeRequest(key=b"r/1"), True),
        ("RangeStream", RangeRequest(key=b"w/1"), False),
        ("Put", PutRequest(key=b"w/1"), True),
        ("Put", PutRequest(key=b"r/1"), False),
        ("Put", PutRequest(key=b"w/1", prev_kv=True), False),
        ("Put", PutRequest(key=b"rw/1", prev_kv=True), True),
        ("Put", PutRequest(key=b"w/1", lease=MINE), True),
        ("Put", PutRequest(key=b"w/1", lease=SHARED), False),
        ("Put", PutRequest(key=b"w/1", lease=999), True),
        ("DeleteRange", DeleteRangeRequest(key=b"w/", range_end=b"w0"), True),
        ("DeleteRange", DeleteRangeRequest(key=b"w/", range_end=b"w1"), False),
        ("DeleteRange", DeleteRangeRequest(key=b"w/1", prev_kv=True), False),
        ("DeleteRange", DeleteRangeRequest(key=b"rw/1", prev_kv=True), True),
    ],
)
def test_requests_for_keys(server: Server, name: str, request_: Any, allowed: bool) -> None:
    """AUT-23, AUT-24, AUT-26."""
    assert server.lets(f"KV/{name}", request_) is allowed


GOOD = RequestOp(request_put=PutRequest(key=b"w/1"))
BAD = [
    RequestOp(request_put=PutRequest(key=b"r/1")),
    RequestOp(request_put=PutRequest(key=b"w/1", prev_kv=True)),
    RequestOp(request_put=PutRequest(key=b"w/1", lease=SHARED)),
    RequestOp(request_range=RangeRequest(key=b"w/1")),
    RequestOp(request_delete_range=DeleteRangeRequest(key=b"r/1")),
    RequestOp(request_txn=TxnRequest(compare=[Compare(key=b"w/1")])),
]


@pytest.mark.parametrize("bad", BAD)
def test_a_transaction_needs_everything_in_it(server: Server, bad: RequestOp) -> None:
    """AUT-25: compares and both branches, at any depth."""
    readable = Compare(key=b"r/", range_end=b"r0")
    assert server.lets("KV/Txn", TxnRequest(compare=[readable], success=[GOOD], failure=[GOOD]))
    for txn in (TxnRequest(success=[GOOD, bad]), TxnRequest(failure=[GOOD, bad])):
        assert not server.lets("KV/Txn", txn)
        nested = RequestOp(request_txn=txn)
        assert not server.lets("KV/Txn", TxnRequest(success=[nested]))
        assert not server.lets("KV/Txn", TxnRequest(failure=[nested]))


def test_a_transaction_needs_read_on_what_it_compares(server: Server) -> None:
    """AUT-25."""
    for compare in (Compare(key=b"w/1"), Compare(key=b"r/1", range_end=b"r1")):
        assert not server.lets("KV/Txn", TxnRequest(compare=[compare], success=[GOOD]))


def test_a_watch_needs_its_whole_interval(server: Server) -> None:
    """AUT-23, WCH-52."""

    def watching(key: bytes, end: bytes) -> WatchRequest:
        return WatchRequest(create_request=WatchCreateRequest(key=key, range_end=end))

    assert server.lets("Watch/Watch", watching(b"r/", b"r0"))
    assert not server.lets("Watch/Watch", watching(b"r/", b"\0"))
    assert not server.lets("Watch/Watch", watching(b"", b"\0"))
    assert server.lets("Watch/Watch", WatchRequest(progress_request={}))


@pytest.mark.parametrize("name", ["LeaseRevoke", "LeaseKeepAlive"])
def test_a_lease_is_changed_by_who_may_write_all_its_keys(server: Server, name: str) -> None:
    """AUT-26."""
    request = {"LeaseRevoke": LeaseRevokeRequest, "LeaseKeepAlive": LeaseKeepAliveRequest}[name]
    allowed = {i: server.lets(f"Lease/{name}", request(ID=i)) for i in (MINE, SHARED, FREE, 999)}
    assert allowed == {MINE: True, SHARED: False, FREE: True, 999: True}


def test_the_keys_of_a_lease_are_shown_to_who_may_read_them(server: Server) -> None:
    """AUT-27."""
    ask = LeaseTimeToLiveRequest
    assert server.lets("Lease/LeaseTimeToLive", ask(ID=MINE, keys=True))
    assert not server.lets("Lease/LeaseTimeToLive", ask(ID=SHARED, keys=True))
    assert server.lets("Lease/LeaseTimeToLive", ask(ID=SHARED))
    assert not server.lets("Lease/LeaseLeases", LeaseLeasesRequest())
    assert Server((READ, b"a", b"\0")).lets("Lease/LeaseLeases", LeaseLeasesRequest())


def test_locks_and_elections_need_what_their_transactions_would(server: Server) -> None:
    """CON-01, CON-02."""
    seat = election_pb2.LeaderKey(name=b"rw/x", key=b"rw/x/1")
    allowed = [
        ("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"rw/x", lease=MINE)),
        ("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"rw/x")),
        ("v3lockpb.Lock/Unlock", lock_pb2.UnlockRequest(key=b"w/x/1")),
        ("v3electionpb.Election/Leader", election_pb2.LeaderRequest(name=b"r/x")),
        ("v3electionpb.Election/Proclaim", election_pb2.ProclaimRequest(leader=seat)),
    ]
    refused = [
        ("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"rw/x", lease=SHARED)),
        ("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"w/x", lease=MINE)),
        ("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"r/x")),
        ("v3lockpb.Lock/Unlock", lock_pb2.UnlockRequest(key=b"r/x/1")),
        ("v3electionpb.Election/Campaign", election_pb2.CampaignRequest(name=b"r/x", lease=MINE)),
        ("v3electionpb.Election/Observe", election_pb2.LeaderRequest(name=b"w/x")),
        ("v3electionpb.Election/Resign", election_pb2.ResignRequest()),
    ]
    assert [name for name, request in allowed if not server.lets(name, request)] == []
    assert [name for name, request in refused if server.lets(name, request)] == []


def test_an_old_login_gets_no_keys(server: Server) -> None:
    """AUT-16, AUT-19: not even root's. Leases without keys do not depend on permissions."""
    old, old_root = Identity("ann", server.store.revision - 1), Identity("root", 1)
    text = "revision of auth store is old"
    assert server.answer("KV/Range", RangeRequest(key=b"r/1"), old) == text
    assert server.answer("KV/Range", RangeRequest(key=b"r/1"), old_root) == text
    assert server.answer("Lease/LeaseRevoke", LeaseRevokeRequest(ID=MINE), old) == text
    assert server.answer("Lease/LeaseRevoke", LeaseRevokeRequest(ID=FREE), old) == "ok"
    assert server.answer("Lease/LeaseRevoke", LeaseRevokeRequest(ID=MINE), old_root) == "ok"


def test_a_deleted_user_is_denied_keys(server: Server) -> None:
    """AUT-22, AUT-30."""
    answer = server.answer("KV/Put", PutRequest(key=b"w/1"), as_user(server.store, "deleted"))
    assert answer == "permission denied"


def test_a_change_of_permissions_counts_at_once(server: Server) -> None:
    """AUT-21."""
    assert server.lets("KV/Range", RangeRequest(key=b"r/1"))
    server.store.user_revoke_role(rpc_pb2.AuthUserRevokeRoleRequest(name="ann", role="some"))
    assert not server.lets("KV/Range", RangeRequest(key=b"r/1"))
