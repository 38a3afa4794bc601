"""A verdict names only the faults that the failing process has felt before it failed."""

import pytest

from kvstore.cluster.recording import causes
from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.records import Fault, Sample
from kvstore.cluster.recording.run import Process, Recording
from kvstore.nemesis.catalogue import SIMULATED

S = 10**9
QUICK = Call(5 * S, 5 * S + 1000, "Put", member="m1")
LOST = Call(5 * S, 5 * S, "Put", hits=(Hit(5 * S, "lose-answer"),))
REACH = {name: kind.reach for name, kind in SIMULATED.items()}


def touching(fault, calls, until=10 * S, samples=()):
    recording = Recording(faults=[fault], reach=REACH, samples=samples)
    return causes.Causes(recording).touching([Process("copy 1", calls)], until)


@pytest.mark.parametrize(
    ("name", "target", "call", "touched"),
    [
        ("kill", "m1", QUICK, False),
        ("kill", "m1", Call(5 * S, 5 * S, "Put", code="UNAVAILABLE"), True),
        ("kill", "m1", Call(8 * S, 8 * S, "Put", code="UNAVAILABLE"), False),
        ("kill", "m1", Call(0, 5 * S, "Watch", code="UNAVAILABLE", hits=(Hit(S, "delay"),)), True),
        ("kill", "m1", Call(0, 9 * S, "Watch", code="UNAVAILABLE"), False),
        ("restart", "m1", Call(0, 5 * S, "Watch", code="CANCELLED"), True),
        ("restart", "m1", Call(0, 5 * S, "Watch", code="CANCELLED", given_up=True), False),
        ("slow", "m1", Call(5 * S, 6 * S, "Put"), True),
        ("slow", "m1", Call(0, 9 * S, "Watch", code="OPEN"), False),
        ("nospace", "", QUICK, False),
        ("nospace", "", Call(5 * S, 5 * S, "Alarm"), True),
        ("lose-answer", "", QUICK, False),
        ("lose-answer", "", LOST, True),
        ("fail", "", LOST, False),
        ("pause-holder", "copy 1", QUICK, True),
        ("pause-holder", "copy 2", QUICK, False),
        ("expire-lease", "", Call(0, 0, "LeaseGrant", lease=1), True),
        ("expire-lease", "", QUICK, False),
    ],
)
def test_a_fault_touches_a_process_through_its_calls_or_directly(name, target, call, touched):
    fault = Fault(name, [target], 4 * S, 6 * S, effect=1)
    assert touching(fault, [call]) == [fault] * touched
    assert touching(fault, [call], until=3 * S) == []


@pytest.mark.parametrize(("target", "touched"), [("m0", True), ("m2", False)])
def test_a_process_that_moves_away_from_a_killed_member_is_touched(target, touched):
    fault = Fault("kill", [target], 4 * S, 6 * S, effect=1)
    assert touching(fault, [Call(S, S, "Put", member="m0"), QUICK]) == [fault] * touched


def test_a_fault_of_an_unknown_kind_is_an_error():
    with pytest.raises(KeyError, match="lose-anser"):
        touching(Fault("lose-anser", [], 0, 0, effect=1), [QUICK])


def test_every_kind_is_named_and_a_frequent_one_is_counted():
    faults = [Fault("delay" if n else "expire-lease", [], n * S, n * S) for n in range(6)]
    assert causes.listed(faults) == "expire-lease at 0.0 s, delay 5 times from 1.0 to 5.0 s"


@pytest.mark.parametrize(("resumes", "touched"), [(62, True), (95, False)])
def test_a_process_that_is_silent_for_just_the_time_of_a_fault_could_not_connect(resumes, touched):
    times = [n * S // 10 for n in (*range(39), resumes)]
    fault = Fault("kill", ["m0"], 4 * S, 6 * S, effect=1)
    assert touching(fault, [Call(at, at, "Put", member="m0") for at in times]) == [fault] * touched


@pytest.mark.parametrize(
    ("slow", "answers_at_s", "touched"),
    [("m0", 10, True), ("m0", 7, False), ("m0", 99, False), ("m1", 10, False)],
)
def test_a_silence_may_last_as_long_as_the_killed_member_takes_to_start(
    slow, answers_at_s, touched
):
    calls = [Call(n * S // 10, n * S // 10, "Put", member="m0") for n in (*range(39), 115)]
    down = {"error": "UNAVAILABLE"}
    samples = [Sample(at * S, {slow: down if at < answers_at_s else {}}) for at in range(4, 20)]
    fault = Fault("kill", ["m0"], 4 * S, 6 * S, effect=1)
    assert touching(fault, calls, 20 * S, samples) == [fault] * touched
