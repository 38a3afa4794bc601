"""A run is untested if its program was away for most of the faults, which come from 1 to 61 s."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.operations import Action, Operation, Span
from kvstore.cluster.recording.calls import Call, Ending, Hit, Renewal, Watch
from kvstore.cluster.recording.records import Fault
from kvstore.cluster.recording.run import Exit, Process, Reach, Recording
from kvstore.testing.checks import absence
from kvstore.testing.checks.run import Run

S = 10**9


def put(at_s, *, fails=False):
    at = round(at_s * S)
    call = Call(at, at + 1000, "Put", b"a", request=Operation(Action.PUT, b"a"))
    return replace(call, code="UNAVAILABLE", hits=(Hit(at, "fail"),)) if fails else call


def run(calls, exit_s=None, changes=()):
    healing = (exit_s or 61) * S
    faults = [Fault("fail", [], at, at + 2 * S, effect=1) for at in range(S, int(healing), 3 * S)]
    exits = [Exit(healing, "exited with code 0")] if exit_s else []
    program = Process("program", sorted(calls, key=lambda call: call.start), exits=exits)
    return Run(
        Recording(
            processes=[program],
            changes=changes,
            faults=faults,
            reach={"fail": Reach.CALLS},
            healing=healing,
            end=healing + 10 * S,
        )
    )


def away(calls, exit_s=None, *, is_service=True):
    unspent = (61 - (exit_s or 61)) * S
    found = absence.find(run(calls, exit_s), unspent_ns=unspent, is_service=is_service)
    return found.fact if found else ""


@given(st.integers(2, 70).filter(lambda last: last != 31), st.booleans())
def test_a_silence_counts_exactly_if_it_takes_more_than_half_of_the_time(last_s, has_probes):
    probes = [Call(at * S, at * S, "Status") for at in range(70 * has_probes)]
    fact = away([*map(put, range(last_s + 1)), *probes])
    assert fact.startswith(f"it fell silent at {last_s}.0 s") == (last_s < 31)


@given(st.lists(st.booleans(), max_size=20), st.booleans())
def test_a_job_whose_last_call_has_worked_may_end_at_any_time(failures, is_service):
    calls = [put(1 + at, fails=fails) for at, fails in enumerate([*failures, False])]
    assert away(calls, len(calls) + 1, is_service=is_service) == ""


@pytest.mark.parametrize(
    ("outcomes", "is_service", "has_quit"),
    [
        ("..x", False, True),
        (".x.x", False, False),
        (".x.xxx", False, False),
        (".x.xxx", True, True),
        (".xxx.xxx", True, False),
    ],
)
def test_a_program_has_quit_if_it_ends_with_a_failure_that_it_never_got_over(
    outcomes, is_service, has_quit
):
    calls = [put(1 + at / 5, fails=each == "x") for at, each in enumerate(outcomes)]
    fact = away(calls, 3, is_service=is_service)
    assert fact.startswith("it quit at 3.0 s, after fail at 1.0 s") == has_quit


def test_a_service_has_quit_even_if_another_thread_worked_while_it_shut_down():
    renewals = [Renewal(S, 7, 5), Renewal(3 * S, 7, 0)]
    stream = Call(S, 3 * S, "LeaseKeepAlive", renewals=renewals)
    assert away([stream, put(2), put(3.5)], 4).startswith("it quit at 4.0 s")
    assert away([stream, *map(put, range(9))], 9) == ""


@pytest.mark.parametrize(("ending", "is_silent"), [(Ending.OPEN, False), (Ending.COMPACTED, True)])
def test_an_open_watch_is_a_call_but_a_stream_without_one_is_not(ending, is_silent):
    watch = Watch(Span(b"a"), 0, first=2, end=(5 if is_silent else 71) * S, ending=ending)
    assert bool(away([Call(0, 71 * S, "Watch", code="OPEN", watches=[watch])])) == is_silent


def test_a_long_pause_between_two_calls_is_named_with_both_ends():
    assert away([put(0), put(2), put(55)]).startswith("it made no call from 2.0 to 55.0 s")
