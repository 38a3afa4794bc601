"""Only what a program does of its own accord makes a fault worth its time."""

import pytest

from kvstore.api.operations import Span
from kvstore.cluster.faults.calls import SCRATCH_KEY
from kvstore.cluster.proxies.rpcs.activity import Need
from kvstore.cluster.recording.calls import Call, Ending, Renewal, Watch
from kvstore.cluster.recording.run import Change, Exit, Process, Recording
from kvstore.testing.chaos import habits
from kvstore.testing.checks.run import Run

S = 10**9
EVERYTHING = Span(b"\0", b"\0")
WATCHES = [
    Watch(EVERYTHING, S, first=1, end=10 * S, ending=Ending.COMPACTED),
    Watch(EVERYTHING, 14 * S, first=1, end=30 * S),
]
"""It replaces its watch from 10 to 14 s."""


def needs(*calls, changes=()):
    stream = Call(S, 30 * S, "Watch", code="OPEN", watches=WATCHES)
    program = Process("program", sorted([stream, *calls], key=lambda call: call.start))
    run = Run(Recording(processes=[program], changes=changes, end=30 * S))
    return set(habits.last_met(run, started=S)) - {Need.WATCH}


def call(at_s, method, **fields):
    return Call(round(at_s * S), round(at_s * S), method, **fields)


@pytest.mark.parametrize(("at_s", "counts"), [(0.5, 0), (5, 1), (12, 0), (14.5, 0), (20, 1)])
def test_a_call_of_the_start_or_of_a_recovery_is_not_a_habit(at_s, counts):
    assert needs(call(at_s, "Range")) == ({Need.CALL} if counts else set())
    assert needs(call(at_s, "Put")) == ({Need.CALL, Need.WRITE} if counts else set())


@pytest.mark.parametrize("loops", [False, True])
def test_the_writes_of_a_later_start_are_a_habit_only_in_a_loop(loops):
    calls, exits = [call(0.5, "Put"), call(11, "Put")], [Exit(10 * S, "exited with code 0")]
    run = Run(Recording(processes=[Process("program", calls, exits=exits)], end=30 * S))
    assert (Need.WRITE in habits.last_met(run, S, loops=loops)) == loops


def test_a_retry_is_not_a_habit_but_the_call_after_it_is():
    retry = [call(14.5, "Range", code="UNAVAILABLE"), call(17, "Range")]
    assert needs(*retry) == set()
    assert needs(*retry, call(25, "Range")) == {Need.CALL}


def test_a_renewed_lease_is_a_habit_until_it_has_ended():
    def stream(*ttls):
        renewals = [Renewal((16 + at) * S, 7, ttl) for at, ttl in enumerate(ttls)]
        return call(16, "LeaseKeepAlive", renewals=renewals)

    assert needs(stream(60, 60)) == {Need.CALL, Need.LEASE}
    assert needs(stream(60, 0)) == set()


@pytest.mark.parametrize(("key", "found"), [(b"a", {Need.EVENT}), (SCRATCH_KEY, set())])
def test_only_the_events_of_others_give_a_silent_watch_something_to_miss(key, found):
    assert needs(changes=[Change(20 * S, 2, key, "1")]) == found
