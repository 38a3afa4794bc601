"""A run is unknown if the program could do no work, or the load gave it none."""

import pytest

from kvstore.api.operations import Action, Operation, Span
from kvstore.cluster.recording.calls import Call, Watch
from kvstore.cluster.recording.run import Change, Process, Recording, Role
from kvstore.testing.chaos import untested
from kvstore.testing.checks.run import Run

OLD_PATH = Call(0, 1, "/v3alpha/kv/range", code="HTTP 404")
DENIED = Call(0, 1, "Range", code="PERMISSION_DENIED")
WATCH = Call(0, 9, "Watch", code="UNAVAILABLE", watches=[Watch(Span(b"a/", b"a0"), 0, first=2)])
READ = Call(0, 1, "Range", request=Operation(Action.GET, b"a/1"))


@pytest.mark.parametrize(
    ("calls", "is_untested"),
    [
        ([OLD_PATH], True),
        ([Call(0, 1, "/version"), OLD_PATH], True),
        ([Call(0, 1, "Authenticate"), Call(0, 1, "Status"), DENIED], True),
        ([OLD_PATH, DENIED, READ], False),
        ([WATCH], False),
        ([Call(0, 1, "get", code="404 Not Found")], False),
        ([Call(0, 1, "/health"), Call(0, 1, "/health", code="HTTP 503")], False),
    ],
)
def test_one_call_must_succeed_that_is_not_a_health_check_or_a_login(calls, is_untested):
    clause = untested.no_call_succeeded(Recording(processes=[Process("program", calls)]))
    assert clause.startswith("none of its calls succeeded") == is_untested


@pytest.mark.parametrize("call", [WATCH, READ, Call(0, 1, "Lock", b"a")])
@pytest.mark.parametrize(("key", "has_missed"), [(b"a/1", False), (b"b/1", True)])
def test_the_load_must_change_a_key_that_the_program_depends_on(call, key, has_missed):
    load = Process("load", [Call(2, 3, "Put", key, revision=2)], role=Role.LOAD)
    program = Process("program", [call, Call(4, 5, "Put", b"a/1", revision=3)])
    changes = [Change(3, 2, key, '"x"'), Change(5, 3, b"a/1", '"own"')]
    run = Run(Recording(processes=[program, load], changes=changes, end=9))
    assert bool(untested.load_missed(run)) == has_missed


@pytest.mark.parametrize(("call", "has_missed"), [(READ, False), (WATCH, True)])
def test_a_load_without_calls_may_use_the_programs_own_api(call, has_missed):
    processes = [Process("program", [call]), Process("load", role=Role.LOAD)]
    assert bool(untested.load_missed(Run(Recording(processes=processes, end=9)))) == has_missed
