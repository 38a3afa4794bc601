"""Calls that are open, and tokens that are out, when users or roles change."""

from types import SimpleNamespace

import pytest

from jepsen.simulator.calls import call_to
from kvstore.api.errors import AUTH_OLD_REVISION, INVALID_AUTH_TOKEN, PERMISSION_DENIED, EtcdError
from kvstore.api.rpcs import find_rpc
from kvstore.server.auth.jwt_tokens import JwtTokens
from kvstore.server.auth.tokens import Identity
from kvstore.server.services.callers import Callers
from kvstore.server.services.watch_rights import LOGIN_NEEDED, PASSWORD_CHANGED
from kvstore.testing.simulation.machines.rpc import OK
from tests.harness.scenario_users import KEY, change, log_in

QUEUE = {"key": b"q/", "range_end": b"q0"}
EVENTS = {
    "permission": (
        lambda s: change(s, "RoleRevokePermission", role="readers", **QUEUE),
        PERMISSION_DENIED,
    ),
    "password": (lambda s: change(s, "UserChangePassword", name="reader"), INVALID_AUTH_TOKEN),
    "other role": (lambda s: change(s, "RoleAdd", name="other"), None),
    "expiry": (lambda s: setattr(s.leader.member.applier.users, "token_time", lambda: 1e6), None),
}
"""What happens during a call, and the error that it must cause."""


class Call:
    """A call to the leader or to `node`, which has had a second to answer."""

    def __init__(self, scenario, token, method, /, node=None, **fields):
        rpc, node = find_rpc(method), node or scenario.leader
        self.responses, self.ends = [], []
        self._scenario, self._request = scenario, rpc.request
        self._call = call_to(node)(
            scenario.simulation.loop,
            node,
            rpc.path,
            "client",
            metadata={"token": token},
            on_message=lambda data: self.responses.append(rpc.response.FromString(data)),
            on_end=self.ends.append,
        )
        self.send(last=not rpc.client_streaming, **fields)

    def send(self, *, last=False, **fields):
        self._call.send(self._request(**fields).SerializeToString(), last=last)
        self._scenario.run(1.0)


def as_root(scenario, method, **fields):
    [response] = Call(scenario, log_in(scenario, "root"), method, **fields).responses
    return response


@pytest.fixture
def token(guarded):
    """The token of a user who may use a queue, at whose head is another key."""
    change(guarded, "RoleGrantPermission", name="readers", perm={"permType": 2, **QUEUE})
    as_root(guarded, "KV/Put", key=b"q/first")
    return log_in(guarded, "reader")


@pytest.mark.parametrize("method", ["v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign"])
@pytest.mark.parametrize("event", EVENTS)
def test_a_waiter_wins_unless_its_access_was_revoked(guarded, token, method, event):
    happen, error = EVENTS[event]
    as_root(guarded, "Lease/LeaseGrant", ID=7, TTL=600)
    waiter = Call(guarded, token, method, name=b"q", lease=7)
    happen(guarded)
    assert waiter.ends == []
    as_root(guarded, "KV/DeleteRange", key=b"q/first")
    assert [end.message for end in waiter.ends] == [(error or OK).message]
    assert as_root(guarded, "KV/Range", **QUEUE).count == (0 if error else 1)


@pytest.mark.parametrize("event", EVENTS)
def test_an_observer_sees_the_next_leader_unless_its_access_was_revoked(guarded, token, event):
    happen, error = EVENTS[event]
    observer = Call(guarded, token, "v3electionpb.Election/Observe", name=b"q")
    as_root(guarded, "KV/Put", key=b"q/second")
    happen(guarded)
    as_root(guarded, "KV/DeleteRange", key=b"q/first")
    assert observer.responses[-1].kv.key == (b"q/first" if error else b"q/second")
    assert [end.message for end in observer.ends] == ([error.message] if error else [])


@pytest.fixture
def store(guarded):
    """The leader's users, with JWTs."""
    store = guarded.leader.member.applier.users.store
    store.tokens = JwtTokens("HS256", private=b"s" * 64, public=b"", ttl_s=1e12)
    return store


@pytest.mark.parametrize("ahead", [-1, 0, 1])
def test_a_jwt_reads_only_at_its_own_auth_revision(guarded, store, ahead):
    token = store.tokens.issue(Identity("reader", store.revision + ahead), "", 0, 0.0)
    for method, fields in (
        ("KV/Range", {"key": KEY}),
        ("KV/Range", {"key": KEY, "serializable": True}),
        ("KV/Txn", {"success": [{"request_range": {"key": KEY}}]}),
        ("KV/Txn", {}),
    ):
        assert Call(guarded, token, method, **fields).ends == [AUTH_OLD_REVISION if ahead else OK]


def test_root_sees_the_keys_of_a_lease_even_with_an_outdated_jwt(guarded, store):
    token = store.tokens.issue(Identity("root", store.revision), "", 0, 0.0)
    Call(guarded, token, "Lease/LeaseGrant", ID=7, TTL=600)
    Call(guarded, token, "KV/Put", key=KEY, lease=7)
    change(guarded, "RoleAdd", name="other")
    [response] = Call(guarded, token, "Lease/LeaseTimeToLive", ID=7, keys=True).responses
    assert response.keys == [KEY]


def test_an_outdated_jwt_must_log_in_again_for_a_key_that_has_just_left_its_lease(guarded, store):
    """The leader's answer to TimeToLive names the key, but this member no longer checks it."""
    token = store.tokens.issue(Identity("reader", store.revision - 1), "", 0, 0.0)
    callers = Callers(guarded.leader.member.applier.users, read_index=None, applied_index=None)
    with pytest.raises(EtcdError, match=AUTH_OLD_REVISION.message):
        callers.check_keys(SimpleNamespace(credentials=token), [KEY])


@pytest.mark.parametrize(
    ("event", "end"),
    [("other role", OK), ("permission", PERMISSION_DENIED), ("password", AUTH_OLD_REVISION)],
)
def test_a_waiter_with_a_jwt_fails_only_for_its_own_revocation(guarded, token, store, event, end):
    def new_token(user):
        return store.tokens.issue(Identity(user, store.revision), "", 0, 0.0)

    waiter = Call(guarded, new_token("reader"), "v3lockpb.Lock/Lock", name=b"q")
    EVENTS[event][0](guarded)
    Call(guarded, new_token("root"), "KV/DeleteRange", key=b"q/first")
    assert [each.message for each in waiter.ends] == [end.message]


def test_a_waiter_without_a_login_fails_if_authentication_is_turned_on(guarded, token):
    change(guarded, "AuthDisable")
    waiter = Call(guarded, "none", "v3lockpb.Lock/Lock", name=b"q")
    change(guarded, "AuthEnable")
    assert waiter.ends == []
    as_root(guarded, "KV/DeleteRange", key=b"q/first")
    assert [each.message for each in waiter.ends] == [INVALID_AUTH_TOKEN.message]


REVOCATIONS = {
    "UserDelete": {"name": "reader"},
    "UserRevokeRole": {"name": "reader", "role": "readers"},
    "RoleDelete": {"role": "readers"},
    "RoleRevokePermission": {"role": "readers", **QUEUE},
    "RoleGrantPermission": {"name": "readers", "perm": {"permType": "WRITE", **QUEUE}},
}
DENIED = f"rpc error: code = PermissionDenied desc = {PERMISSION_DENIED.message}"


def values(watch):
    return [event.kv.value for response in watch.responses for event in response.events]


def cancellations(watch):
    return {each.watch_id: each.cancel_reason for each in watch.responses if each.canceled}


@pytest.mark.parametrize("revocation", REVOCATIONS)
def test_a_watch_and_an_observer_end_with_their_permission(guarded, token, revocation):
    """WCH-52, CON-13."""
    watch = Call(guarded, token, "Watch/Watch", create_request=QUEUE)
    observer = Call(guarded, token, "v3electionpb.Election/Observe", name=b"q")
    as_root(guarded, "KV/Put", key=b"q/first", value=b"old")
    change(guarded, revocation, **REVOCATIONS[revocation])
    as_root(guarded, "KV/Put", key=b"q/first", value=b"secret")
    assert (values(watch), cancellations(watch), watch.ends) == ([b"old"], {0: DENIED}, [])
    assert [response.kv.value for response in observer.responses] == [b"", b"old"]
    assert len(observer.ends) == 1


def test_only_the_watches_of_a_stream_that_lose_their_permission_end(guarded, token):
    watch = Call(guarded, token, "Watch/Watch", create_request=QUEUE)
    watch.send(create_request={"key": KEY})
    watch.send(create_request={"key": b"q/first"})
    change(guarded, "RoleGrantPermission", name="readers", perm={"key": b"q/first"})
    change(guarded, "RoleRevokePermission", role="readers", **QUEUE)
    for key in (KEY, b"q/first", b"q/second"):
        as_root(guarded, "KV/Put", key=key, value=key)
    assert (values(watch), cancellations(watch)) == ([KEY, b"q/first"], {0: DENIED})


@pytest.mark.parametrize("event", ["expiry", "other role"])
def test_a_watch_outlives_its_token(guarded, token, event):
    watch = Call(guarded, token, "Watch/Watch", create_request=QUEUE)
    EVENTS[event][0](guarded)
    change(guarded, "RoleGrantPermission", name="readers", perm={"key": b"more"})
    as_root(guarded, "KV/Put", key=b"q/first", value=b"new")
    assert (values(watch), cancellations(watch), watch.ends) == ([b"new"], {}, [])


@pytest.mark.parametrize("is_signed", [False, True])
def test_a_new_password_ends_the_watches_of_the_old_one(guarded, token, request, is_signed):
    """WCH-52, AUT-14."""
    if is_signed:
        request.getfixturevalue("store")
        token = log_in(guarded, "reader")
    watch = Call(guarded, token, "Watch/Watch", create_request=QUEUE)
    change(guarded, "UserChangePassword", name="reader", hashedPassword="new")
    renewed = Call(guarded, log_in(guarded, "reader"), "Watch/Watch", create_request=QUEUE)
    change(guarded, "RoleRevokePermission", role="readers", key=KEY)
    as_root(guarded, "KV/Put", key=b"q/first", value=b"secret")
    assert (values(watch), watch.ends) == ([], [PASSWORD_CHANGED])
    assert (values(renewed), renewed.ends) == ([b"secret"], [])


def test_calls_without_a_login_end_when_authentication_is_turned_on(guarded, token):
    change(guarded, "AuthDisable")
    watch = Call(guarded, "none", "Watch/Watch", create_request=QUEUE)
    observer = Call(guarded, "none", "v3electionpb.Election/Observe", name=b"q")
    change(guarded, "UserDelete", name="reader")
    assert watch.ends == observer.ends == []
    change(guarded, "AuthEnable")
    as_root(guarded, "KV/Put", key=b"q/first", value=b"secret")
    assert (values(watch), watch.ends) == ([], [LOGIN_NEEDED])
    assert (len(observer.responses), len(observer.ends)) == (1, 1)


@pytest.mark.parametrize("event", ["permission", "password", "other role"])
def test_a_snapshot_ends_a_watch_only_if_it_brings_a_revocation(guarded, token, event):
    behind = guarded.followers[0]
    watch = Call(guarded, token, "Watch/Watch", node=behind, create_request=QUEUE)
    guarded.leave_behind(behind)
    EVENTS[event][0](guarded)
    as_root(guarded, "KV/Put", key=b"q/first", value=b"new")
    for number in range(200):
        change(guarded, "RoleAdd", name=f"other {number}")
    guarded.simulation.network.heal()
    guarded.until(lambda: "snapshot installed" in guarded.simulation.checks.counts)
    guarded.run(3.0)
    assert (values(watch), cancellations(watch), watch.ends) == {
        "permission": ([], {0: DENIED}, []),
        "password": ([], {}, [PASSWORD_CHANGED]),
        "other role": ([b"new"], {}, []),
    }[event]
