"""The model refuses what etcd refuses, and changes nothing then."""

from random import Random

import pytest

from jepsen.model import RULES, access
from jepsen.model.rule import Refused
from jepsen.model.state import State, User
from kvstore.api import errors
from kvstore.api.rpcs import find_rpc
from kvstore.pb.auth_pb2 import Permission
from kvstore.pb.rpc_pb2 import NOSPACE, RangeRequest
from tests.jepsen.rounds.senders import ALL_RPCS

PUT = {"request_put": {"key": b"a"}}


def send(state, rpc, **fields):
    return RULES[rpc](state, find_rpc(rpc).request(**fields), find_rpc(rpc).response())


def test_every_rpc_but_watch_has_a_rule():
    assert {*ALL_RPCS} - RULES.keys() == {"Watch/Watch"}


@pytest.mark.parametrize(
    ("rpc", "fields", "status"),
    [
        ("KV/Put", {"key": b"a", "lease": 7}, errors.LEASE_NOT_FOUND),
        ("KV/Put", {"key": b"b", "ignore_value": True}, errors.KEY_NOT_FOUND),
        ("KV/Txn", {"failure": [PUT, {"request_txn": {"success": [PUT]}}]}, errors.DUPLICATE_KEY),
        (
            "KV/Txn",
            {"success": [PUT, {"request_range": {"key": b"a", "revision": 9}}]},
            errors.FUTURE_REV,
        ),
        ("KV/Range", {"key": b"a", "revision": 1}, errors.COMPACTED),
        ("KV/Compact", {"revision": 2}, errors.COMPACTED),
    ],
)
def test_a_refused_request_has_its_own_error_and_no_effect(rpc, fields, status):
    state = State()
    send(state, "KV/Put", key=b"a", value=b"1")
    send(state, "KV/Compact", revision=2)
    with pytest.raises(Refused) as raised:
        send(state, rpc, **fields)
    assert raised.value.statuses == (status,)
    assert (state.store.revision, state.store.live[b"a"].value) == (2, b"1")


def test_a_full_cluster_takes_deletions_but_no_puts():
    state = State()
    send(state, "KV/Put", key=b"a")
    send(state, "Maintenance/Alarm", action="ACTIVATE", memberID=1, alarm=NOSPACE)
    with pytest.raises(Refused):
        send(state, "KV/Put", key=b"a")
    assert send(state, "KV/DeleteRange", key=b"a").deleted == 1


def test_a_revocation_deletes_the_keys_of_its_lease_in_one_revision():
    state = State()
    send(state, "Lease/LeaseGrant", ID=7, TTL=3600)
    for key, lease in ((b"a", 7), (b"b", 7), (b"c", 7), (b"b", 0)):
        send(state, "KV/Put", key=key, lease=lease)
    send(state, "Lease/LeaseRevoke", ID=7)
    assert ([*state.store.live], state.store.revision) == ([b"b"], 6)


@pytest.mark.parametrize("seed", range(20))
def test_a_user_may_read_a_range_exactly_if_the_permissions_cover_each_key_in_it(seed):
    def draw():
        return sorted(random.sample(range(1, 9), 2))

    random, state = Random(seed), State()
    granted = [draw() for _ in range(3)]
    state.auth.enabled = True
    state.auth.users["ann"] = User("secret", {"0", "1", "2"})
    for role, (start, end) in enumerate(granted):
        state.auth.roles[str(role)] = {(bytes([start]), bytes([end])): Permission.READ}
    covered = {key for start, end in granted for key in range(start, end)}
    for start, end in (draw() for _ in range(20)):
        request = RangeRequest(key=bytes([start]), range_end=bytes([end]))
        is_allowed = access.is_allowed(state, "ann", "KV/Range", request)
        assert is_allowed == covered.issuperset(range(start, end))
