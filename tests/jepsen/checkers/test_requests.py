"""The checker of workload ``requests`` accepts the responses of the model, and no others."""

from dataclasses import replace
from typing import Any

import pytest

from jepsen.checkers.leases import NS_PER_S
from jepsen.checkers.requests import FUTURE, REQUESTS, check_requests, difference, to_json
from jepsen.history import Op, Outcome
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import run
from kvstore.api import errors
from kvstore.api.errors import COMPACTED, FUTURE_REV, KEY_NOT_FOUND, LEASE_NOT_FOUND, NO_LEADER
from kvstore.cluster.recording.records import Validity
from kvstore.pb.kv_pb2 import KeyValue


def answered(f: str, request: Any, revision: int, **response: Any) -> Op:
    return Op(0, REQUESTS, f, "p/", request, 0, 0, Outcome.OK, [revision, response])


def refused(f: str, request: Any, error: Any) -> Op:
    text = f"{error.code.name}: {error.message}"
    return Op(0, REQUESTS, f, "p/", request, 0, 0, Outcome.FAIL, error=text)


def read(at: int, *kvs: Any, **fields: Any) -> Op:
    found = {"kvs": [*kvs], "count": len(kvs)} if kvs else {}
    return answered("range", A | fields, at, **found)


def kinds(*ops: Op) -> list[str]:
    """Judge operations that follow `GRANT` and `PUT`, one each second."""
    timed = (
        replace(op, start=second * NS_PER_S, end=op.end or second * NS_PER_S)
        for second, op in enumerate((GRANT, PUT, *ops))
    )
    return [finding.kind for finding in check_requests(timed).findings]


A: dict[str, Any] = {"key": "a"}
GRANT = answered("grant", {"ID": 7, "TTL": 60}, 1)
PUT = answered("put", A | {"value": "x", "lease": 7}, 5)
KV = PUT.value | {"create_revision": 5, "mod_revision": 5, "version": 1}
REVOKE = answered("revoke", {"ID": 7}, 8)
HALF_WRONG = {"success": [{"request_delete_range": A}, {"request_put": {"key": "b", "lease": 9}}]}


def test_a_wrong_response_is_reported_once_with_its_field_and_the_last_write():
    wrong = read(6, KV | {"version": 2})
    [finding] = check_requests([GRANT, PUT, read(6, KV), wrong, wrong]).findings
    assert finding.text.endswith("got 2 as response.kvs[0].version, instead of 1")
    assert finding.ops == [PUT, wrong]


def test_a_past_revision_reads_as_it_was():
    assert kinds(read(6, revision=4), read(6, KV, revision=5)) == []
    assert kinds(read(6, KV, revision=4)) == ["wrong answer"]


def test_only_a_serializable_read_may_be_stale_and_it_must_fit_its_revision():
    assert kinds(read(4, serializable=True), read(5, KV)) == []
    assert kinds(read(5, serializable=True)) == ["wrong answer"]
    assert kinds(read(4)) == ["stale answer"]


def test_a_write_needs_a_new_revision():
    assert kinds(PUT) == ["stale answer"]


def test_revision_bounds_are_inclusive_and_do_not_change_the_count():
    assert kinds(read(5, KV, min_mod_revision=5, max_create_revision=5)) == []
    assert kinds(answered("range", A | {"min_mod_revision": 6}, 5, count=1)) == []


def test_a_put_keeps_what_it_ignores():
    put = answered("put", A | {"ignore_value": True, "ignore_lease": True}, 6)
    assert kinds(put, read(6, KV | {"mod_revision": 6, "version": 2})) == []


def test_a_revocation_deletes_exactly_the_attached_keys_at_its_revision():
    assert kinds(REVOKE, read(8), read(8, KV, revision=7)) == []
    assert kinds(REVOKE, read(8, KV)) == ["wrong answer"]
    assert kinds(answered("put", A | {"value": "y"}, 6), REVOKE, read(8)) == ["wrong answer"]


@pytest.mark.parametrize(
    ("f", "fields", "error"),
    [
        ("txn", HALF_WRONG, LEASE_NOT_FOUND),
        ("revoke", {"ID": 7}, LEASE_NOT_FOUND),
        ("put", A | {"ignore_value": True}, KEY_NOT_FOUND),
        ("range", A | {"revision": FUTURE}, FUTURE_REV),
    ],
)
def test_an_error_must_come_exactly_if_the_state_calls_for_it(f, fields, error):
    assert kinds(REVOKE, refused(f, fields, error)) == []
    assert kinds(REVOKE, answered(f, fields, 9)) == ["wrongly accepted"]
    assert kinds(refused("put", PUT.value, error)) == ["wrongly refused"]


@pytest.mark.parametrize("error", [errors.DUPLICATE_KEY, errors.LEASE_EXIST, errors.EMPTY_KEY])
def test_a_valid_request_must_not_get_an_error_that_no_fault_explains(error):
    assert kinds(refused("put", PUT.value, error)) == ["wrongly refused"]
    assert kinds(refused("range", A | {"revision": FUTURE}, error)) == ["wrongly refused"]


@pytest.mark.parametrize("error", [NO_LEADER, errors.CORRUPT, errors.PERMISSION_DENIED])
def test_a_fault_or_a_change_of_permissions_may_make_any_request_fail(error):
    assert kinds(refused("put", PUT.value, error)) == []


def test_a_server_may_lack_streams_but_no_other_request():
    unknown = errors.Status(errors.Code.UNIMPLEMENTED, "unknown method")
    assert kinds(refused("stream", A, unknown)) == []
    assert kinds(refused("range", A, unknown)) == ["wrongly refused"]


def test_the_branch_that_is_not_taken_causes_no_error():
    assert kinds(answered("txn", {"failure": HALF_WRONG["success"]}, 5, succeeded=True)) == []


@pytest.mark.parametrize("error", [LEASE_NOT_FOUND, NO_LEADER])
def test_a_refused_transaction_writes_nothing(error):
    assert kinds(refused("txn", HALF_WRONG, error), read(6)) == ["wrong answer"]


def test_an_unknown_outcome_ends_the_check_of_a_prefix_only_after_a_write():
    assert kinds(replace(REVOKE, outcome=Outcome.INFO), read(6, KV), read(8)) == []
    assert kinds(replace(read(5), outcome=Outcome.INFO), read(8)) == ["wrong answer"]


def test_a_prefix_is_not_judged_when_its_lease_may_have_expired():
    assert kinds(replace(read(8), end=60 * NS_PER_S)) == []


def test_a_compaction_can_overtake_a_stream_but_not_a_current_range():
    assert kinds(refused("stream", A, COMPACTED)) == []
    assert kinds(refused("range", A, COMPACTED)) == ["wrongly refused"]


@pytest.mark.parametrize(
    "proof",
    [
        refused("range", A | {"revision": 3}, COMPACTED),
        replace(answered("compact", 4, 5), workload="another"),
    ],
)
def test_no_read_is_answered_below_a_compaction_that_was_known_before(proof):
    assert kinds(proof, read(5, revision=3)) == ["read below a compaction"]
    assert kinds(proof, read(5, revision=4)) == []
    assert kinds(replace(proof, end=9 * NS_PER_S), read(5, revision=3)) == []


def test_the_lease_of_a_key_without_a_value_is_left_out_only_for_a_read_of_keys():
    assert to_json(KeyValue(key=b"a", lease=7)) == A
    assert to_json(KeyValue(key=b"a", lease=7), keys_only=False) == {**A, "lease": 7}


def test_a_difference_names_the_keys_that_only_one_list_has():
    got = {"count": 5, "kvs": [{"key": key} for key in "bcdef"]}
    expected = {"count": 2, "kvs": [{"key": key} for key in "ab"]}
    assert difference(got, expected, "response") == (
        "got response.kvs without 'a', and with 'c', 'd', 'e' and 1 more, which it must not have"
    )


def test_a_history_without_a_response_proves_nothing():
    assert check_requests([refused("range", A, NO_LEADER)]).validity is Validity.UNKNOWN


@pytest.mark.medium
def test_drawn_requests_pass_in_a_simulated_run():
    plan = Plan(0, members=1, clients=8, transactors=0, watchers=0, workload=REQUESTS, chaos_s=10.0)
    assert run(plan).counts["requests succeeded"] > 50
