"""The checks and the verdict on requests to kube-apiserver. Healing is at 10 s, the end at 30 s."""

from dataclasses import replace

import pytest

from kvstore.api.operations import Span
from kvstore.cluster.recording.calls import Call, Ending, Hit, Watch
from kvstore.cluster.recording.records import Fault, Validity
from kvstore.cluster.recording.run import Change, Exit, Process, Reach, Recording, Role
from kvstore.testing.checks.verdict import judge

S = 10**9
PODS = Span(b"/registry/pods/", b"/registry/pods0")
SERVER = Process("kube-apiserver", role=Role.SERVER)
CUT = Call(
    S,
    5 * S,
    "watch",
    code="UNAVAILABLE",
    hits=(Hit(5 * S, "refuse-copy"),),
    watches=[Watch(PODS, S, 2, first=2, last=1, end=5 * S, ending=Ending.CUT)],
)


def request(at_s, method="get", **fields):
    return Call(at_s * S, at_s * S, method, b"/leases/a", "kube-apiserver", **fields)


def verdict(calls, *others, exits=(), target="program", end_s=30, changes=()):
    processes = [Process("program", sorted(calls, key=lambda c: c.start), exits=exits), *others]
    recording = Recording(
        processes=processes,
        changes=changes or [Change(6 * S, 2, b"/registry/pods/a", "Pod a")],
        faults=[Fault("refuse-copy", [target], 5 * S, 9 * S, effect=1)],
        reach={"refuse-copy": Reach.CONNECTIONS},
        healing=10 * S,
        end=end_s * S,
    )
    return judge(recording, strict=True)


@pytest.mark.parametrize(("leads_until_s", "errors"), [(5, []), (30, ["watch-abandoned"])])
def test_only_a_former_leader_may_leave_its_watch_broken(leads_until_s, errors):
    methods = {at: "update" if at < leads_until_s else "get" for at in range(30)}
    election = [request(at, method, holder="a", ttl=8) for at, method in methods.items()]
    assert verdict([CUT, *election]).errors == errors


@pytest.mark.parametrize(("end_s", "errors"), [(70, []), (80, ["watch-abandoned"])])
def test_a_client_of_kube_apiserver_may_back_off_for_a_minute(end_s, errors):
    calls = [CUT, *map(request, range(end_s))]
    judged = verdict(calls, SERVER, end_s=end_s)
    assert (judged.errors, bool(judged.wait_ns)) == (errors, not errors)
    assert ("No control run" if errors else "had yet to mend") in judged.notes[0]


def test_a_watch_without_a_resource_version_that_loses_a_deletion_is_a_warning():
    changes = [
        Change(0, 1, b"/registry/pods/a", "Pod a"),
        Change(6 * S, 2, b"/registry/pods/a", None),
    ]
    resumed = Watch(PODS, 9 * S, first=3, last=2, end=30 * S, initial=True)
    later = Call(9 * S, 30 * S, "watch", code="OPEN", watches=[resumed])
    [found] = verdict([CUT, later], changes=changes).found
    assert str(found).startswith("warning watch-gap")
    resumed.lists = True
    assert verdict([CUT, later], changes=changes).found == []


@pytest.mark.parametrize(("exit_s", "validity"), [(5.2, Validity.UNKNOWN), (8, Validity.VALID)])
def test_an_exit_at_the_end_of_a_watch_is_not_a_pass(exit_s, validity):
    exits = [Exit(round(exit_s * S), "exited with code 0")]
    assert verdict([CUT], SERVER, exits=exits).validity is validity


def test_a_watch_that_begins_with_all_objects_leaves_no_gap():
    resumed = Watch(PODS, 9 * S, first=3, last=2, end=30 * S)
    for watch, errors in ((resumed, ["watch-gap"]), (replace(resumed, initial=True), [])):
        later = Call(9 * S, 30 * S, "watch", code="OPEN", watches=[watch])
        assert verdict([CUT, later], SERVER, end_s=80).errors == errors


@pytest.mark.parametrize(
    ("method", "code", "errors"),
    [
        ("get", "404 Not Found", []),
        ("create", "409 Conflict", []),
        ("update", "409 Conflict", ["no-recovery"]),
    ],
)
def test_to_learn_whether_an_object_exists_is_not_a_failure(method, code, errors):
    calls = [request(1, method), *(request(at, method, code=code) for at in range(9, 30))]
    assert verdict(calls).errors == errors


def test_the_calls_of_kube_apiserver_are_neither_judged_nor_counted():
    server = replace(SERVER, calls=[replace(CUT, method="Watch")])
    judged = verdict([request(1), request(20)], server)
    assert (judged.validity, judged.found) == (Validity.UNKNOWN, [])


@pytest.mark.parametrize(
    ("target", "named"), [("program", True), ("kube-apiserver", True), ("copy 2", False)]
)
def test_a_crash_during_a_refusal_is_put_down_to_it_although_no_call_shows_it(target, named):
    judged = verdict([request(1)], exits=[Exit(6 * S, "exited with code 1", True)], target=target)
    assert ("refuse-copy" in judged.reason) is named
