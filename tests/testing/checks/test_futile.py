"""A run in which an operator never managed a write proves nothing."""

from dataclasses import replace

import pytest

from kvstore.cluster.recording.records import Validity
from kvstore.cluster.recording.run import Exit, Process, Role
from kvstore.testing.checks.futile import failing_kinds, never_wrote
from kvstore.testing.checks.verdict import judge
from tests.testing.checks.kube_recordings import LEASES, S, fault, lost, recording, renewal, write

BROKEN, FORBIDDEN, MISSING = "500 Internal Server Error", "403 Forbidden", "404 Not Found"
FAULTS = [fault("fail", 10, 12), fault("partition", 20, 22, "m1")]
FELT = write(11, method="get", code=BROKEN, hit="fail")
REFUSED = write(11, method="create", code=BROKEN, hit="fail")
PASSED = [Exit(50 * S, "exited with code 0")]


def creates(code, times_s=(1, 2, 30)):
    return [write(at_s, method="create", code=code) for at_s in times_s]


def run(*calls, **options):
    return recording([FELT, write(40, method="get"), *calls], faults=FAULTS, **options)


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize(
    ("code", "advice"),
    [(BROKEN, "webhook"), (FORBIDDEN, "RBAC"), (MISSING, "namespace"), ("418", "its own output")],
)
def test_the_run_is_unknown_and_names_the_request_its_status_and_a_remedy(strict, code, advice):
    verdict = judge(run(*creates(code), REFUSED, write(3, code=code), exits=PASSED), strict=strict)
    assert verdict.validity is Validity.UNKNOWN
    assert f'never managed a write: "create secrets" failed 3 times with {code}; ' in verdict.reason
    assert advice in verdict.reason


def test_a_failure_of_the_program_comes_first():
    crashed = run(*creates(BROKEN), exits=[Exit(50 * S, "exited with code 1", failed=True)])
    assert judge(crashed).validity is Validity.INVALID


@pytest.mark.parametrize(
    "call",
    [
        renewal(5, "a"),
        renewal(5, "a", "configmaps/lock"),
        write(5, "events/note", "create"),
        write(5, "/apis/authorization.k8s.io/v1/subjectaccessreviews", "create", revision=0),
        write(5, "configmaps/there", "create", code="409 Conflict"),
    ],
)
def test_a_lease_an_event_a_review_or_an_object_that_exists_is_not_a_success(call):
    assert never_wrote(run(*creates(BROKEN), call))


@pytest.mark.parametrize(
    "call",
    [write(5), write(5, revision=0), lost(write(5)), lost(write(5, method="delete", revision=0))],
)
def test_one_accepted_write_is_enough_even_without_an_answer_or_a_change(call):
    assert never_wrote(run(*creates(BROKEN), call)) == ""


def test_the_writes_of_any_copy_count_but_not_those_of_the_load():
    assert never_wrote(recording(creates(BROKEN), [write(5)])) == ""
    assert never_wrote(run(*creates(BROKEN), others=[Process("load", [write(5)], role=Role.LOAD)]))


@pytest.mark.parametrize(
    "calls",
    [
        [],
        [renewal(5, "a"), write(6, LEASES + "leader", code="409 Conflict")],
        [write(5, "events/note", "create", code=FORBIDDEN)],
        [*creates("409 Conflict"), write(5, method="delete", code=MISSING)],
        [write(5, code="OPEN")],
        creates(BROKEN, [21]),
        [REFUSED, *creates("409 Conflict", [30])],
    ],
)
def test_a_program_that_had_nothing_to_write_or_may_have_written_stays_valid(calls):
    assert judge(run(*calls)).validity is Validity.VALID


def test_writes_that_all_fell_into_faults_matter_only_without_an_exit_or_a_check():
    assert "faults refused its 1 write" in never_wrote(run(REFUSED))
    assert never_wrote(run(REFUSED, exits=PASSED)) == ""
    assert never_wrote(run(REFUSED, others=[Process("check", exits=PASSED, role=Role.CHECK)])) == ""


def test_no_fault_explains_a_rejection_and_a_delay_explains_no_error():
    assert FORBIDDEN in never_wrote(run(*creates(FORBIDDEN, [21])))
    assert BROKEN in never_wrote(run(write(5, code=BROKEN, hit="delay")))


def test_an_operator_that_cannot_create_its_lease_has_never_managed_a_write():
    clause = never_wrote(run(write(5, LEASES + "leader", "create", code=MISSING)))
    assert '"create leases" failed 1 time with 404' in clause


def test_nothing_is_concluded_if_earlier_calls_were_dropped():
    assert never_wrote(replace(run(*creates(BROKEN)), whole_from=S)) == ""


def test_a_kind_of_request_that_never_works_is_named_beside_those_that_do():
    calls = [write(5), *creates(FORBIDDEN), write(6, "pods", "list", code=FORBIDDEN)]
    kinds = [clause.partition(";")[0] for clause in failing_kinds(run(*calls))]
    assert kinds == [
        '"create secrets" failed 3 times with 403 Forbidden',
        '"list pods" failed 1 time with 403 Forbidden',
    ]


@pytest.mark.parametrize(
    "calls",
    [
        [*creates(BROKEN), write(31, method="create")],
        [REFUSED, *creates(BROKEN, [21])],
        [write(at_s, "pods/a", "get", code=MISSING) for at_s in range(5)],
        [write(5, "pods/a/status", code="409 Conflict")],
    ],
)
def test_a_fault_a_missing_object_or_a_lost_race_is_not_worth_a_note(calls):
    assert list(failing_kinds(run(*calls))) == []


def test_a_request_into_a_container_is_not_taken_for_a_mistake_in_the_manifests():
    tries = [write(at_s, "pods/web-0/exec", "create", code=MISSING) for at_s in (1, 2, 30)]
    [note] = failing_kinds(run(*tries))
    assert f'"create pods/exec" failed 3 times with {MISSING}; no container runs here' in note
