"""Errors need an explanation, and each RPC that was sent needs a success."""

from dataclasses import replace

import pytest

from jepsen import history
from jepsen.checkers.calls import OPERATOR, RUN, check_calls, untested_rpcs
from jepsen.cli import check
from jepsen.history import CallCount, CallError, Op, Outcome
from jepsen.rounds.absent_rpcs import absent_rpcs
from kvstore.api import errors
from kvstore.api.errors import Code, Status
from kvstore.api.version import version_lines
from kvstore.cluster.recording.records import NS_PER_S, Fault, Validity

LOCK = "v3lockpb.Lock/Lock"
UNIMPLEMENTED = Status(Code.UNIMPLEMENTED, "unknown method RangeStream")


def failure(rpc, status, *fields, sender="set"):
    return CallError(rpc, sender, "m0", 10, 20, f"{status.code.name}: {status.message}", [*fields])


def validity(error, *others, succeeded=1):
    return check_calls([CallCount(error.rpc, 0, 10, 2, succeeded), error, *others]).validity


@pytest.mark.parametrize(
    "status",
    [
        errors.TIMEOUT,
        errors.REQUEST_TOO_MANY_REQUESTS,
        errors.RAFT_PROPOSAL_DROPPED,
        errors.INVALID_AUTH_TOKEN,
        errors.AUTH_OLD_REVISION,
        errors.NOT_SUPPORTED_FOR_LEARNER,
        Status(Code.DEADLINE_EXCEEDED, "Deadline Exceeded"),
        Status(Code.UNKNOWN, errors.TIMEOUT_DUE_TO_LEADER_FAIL.message),
        Status(Code.UNKNOWN, "auth: revision in header is old"),
        Status(Code.INTERNAL, "Internal error from Core"),
    ],
)
def test_an_error_of_a_fault_is_no_finding_but_proves_nothing(status):
    assert validity(failure("KV/Put", status)) is Validity.VALID
    assert validity(failure("KV/Put", status), succeeded=0) is Validity.UNKNOWN


@pytest.mark.parametrize(
    "status",
    [
        errors.DUPLICATE_KEY,
        errors.LEASE_EXIST,
        errors.PERMISSION_DENIED,
        errors.ELECTION_NO_LEADER,
        errors.CORRUPT,
        UNIMPLEMENTED,
        Status(Code.INTERNAL, "internal error: KeyError"),
        Status(Code.UNKNOWN, "something odd"),
    ],
)
def test_any_other_error_is_a_finding_even_among_successes(status):
    assert validity(failure("KV/Txn", status, "revision", "lease")) is Validity.INVALID


@pytest.mark.parametrize(
    ("status", "field"),
    [
        (errors.COMPACTED, "revision"),
        (errors.FUTURE_REV, "revision"),
        (errors.LEASE_NOT_FOUND, "lease"),
        (errors.KEY_NOT_FOUND, "ignore_value"),
    ],
)
def test_the_state_explains_only_an_error_about_what_the_request_names(status, field):
    assert validity(failure("KV/Txn", status, field)) is Validity.VALID
    assert validity(failure("KV/Txn", status, field), succeeded=0) is Validity.UNKNOWN
    assert validity(failure("KV/Txn", status)) is Validity.INVALID


@pytest.mark.parametrize(
    ("status", "rpc", "other"),
    [
        (errors.NO_SPACE, "KV/Put", "KV/Range"),
        (errors.USER_NOT_FOUND, "Auth/UserGet", "Auth/UserList"),
        (errors.LOCK_SESSION_EXPIRED, LOCK, "v3lockpb.Lock/Unlock"),
        (Status(Code.UNKNOWN, "input/output error"), "Maintenance/Defragment", "KV/Put"),
    ],
)
def test_some_errors_belong_to_certain_rpcs(status, rpc, other):
    assert validity(failure(rpc, status)) is Validity.VALID
    assert validity(failure(other, status)) is Validity.INVALID


def test_corruption_is_explained_only_while_a_member_has_damaged_files():
    corrupt, damage = failure("KV/Put", errors.CORRUPT), Fault("damaged-backend", ["m1"], 0, 30)
    later = replace(corrupt, start=60 * NS_PER_S, end=61 * NS_PER_S)
    assert validity(corrupt, damage) is Validity.VALID
    assert validity(later, damage) is Validity.INVALID
    assert validity(corrupt, replace(damage, name="kill")) is Validity.INVALID


def test_only_the_operator_calls_without_a_login():
    assert validity(failure("KV/Put", errors.USER_EMPTY, sender=OPERATOR)) is Validity.VALID
    assert validity(failure("KV/Put", errors.USER_EMPTY, sender=RUN)) is Validity.INVALID


def test_a_refusal_that_a_workload_asks_for_counts_as_a_success():
    denied = failure("KV/Put", errors.PERMISSION_DENIED, sender="users")
    revoked = failure("Lease/LeaseRevoke", errors.LEASE_NOT_FOUND, sender="requests")
    assert validity(denied, succeeded=0) is validity(revoked, succeeded=0) is Validity.VALID
    assert validity(replace(revoked, sender="lease"), succeeded=0) is Validity.UNKNOWN


def test_a_call_that_never_got_a_response_is_untested():
    records = [CallCount(LOCK, 0, 0, sent=1), CallCount("KV/Put", 0, 0, sent=1, succeeded=1)]
    assert untested_rpcs(records) == [LOCK]
    assert check_calls(records).note == f"sent, but never succeeded: {LOCK} (no response)"


def test_an_rpc_that_the_version_lacks_is_named_as_not_checked():
    count = CallCount("KV/RangeStream", 0, 0, sent=1, absent=True)
    verdict = check_calls([count, failure(count.rpc, UNIMPLEMENTED)])
    assert verdict.validity is Validity.VALID
    assert verdict.note == "not checked, because this version of the server lacks KV/RangeStream"
    assert check_calls([count, failure(count.rpc, errors.DUPLICATE_KEY)]).findings


def test_only_an_etcd_before_3_7_lacks_range_streams():
    assert absent_rpcs("etcd Version: 3.6.14\nGit SHA: 1\n") == {"KV/RangeStream"}
    assert absent_rpcs("etcd Version: 3.7.1\n") == absent_rpcs(version_lines()) == set()
    assert absent_rpcs("") == set()


def test_a_finding_has_the_operation_that_failed_or_else_the_call():
    error = failure("KV/Put", errors.DUPLICATE_KEY)
    op = Op(3, "set", "add", "", 1, 5, 25, Outcome.FAIL, member="m0", error=error.error)
    [finding] = check_calls([replace(op, end=9), op, error]).findings
    assert (finding.kind, finding.ops, finding.time) == ("unexplained error", [op], 20)
    [finding] = check_calls([error]).findings
    assert (finding.wrong.workload, finding.wrong.f) == ("set", "KV/Put")


@pytest.mark.parametrize(
    ("status", "succeeded", "code"),
    [(errors.TIMEOUT, 1, 0), (errors.DUPLICATE_KEY, 1, 1), (errors.TIMEOUT, 0, 3)],
)
def test_a_history_file_keeps_the_verdict_on_its_calls(status, succeeded, code, tmp_path):
    answered = Op(0, "another", "put", "k", 1, 0, 5, Outcome.OK, revision=2)
    records = [answered, CallCount("KV/Put", 1, 10, 2, succeeded), failure("KV/Put", status)]
    history.write(tmp_path / "h.jsonl", records)
    assert list(history.read(tmp_path / "h.jsonl")) == records
    assert check.main([str(tmp_path / "h.jsonl"), f"--report={tmp_path}/report.html"]) == code
