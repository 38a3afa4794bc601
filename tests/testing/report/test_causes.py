"""A verdict names only the faults that the failing process has felt before it failed."""

import pytest

from kvstore.testing.report import causes
from kvstore.testing.report.program_run import Call, Process
from kvstore.testing.report.records import Fault

S = 10**9
QUICK = Call(5 * S, 5 * S + 1000, "Put")


@pytest.mark.parametrize(
    ("name", "target", "call", "touched"),
    [
        ("kill", "m1", QUICK, False),
        ("kill", "m1", Call(5 * S, 5 * S, "Put", code="UNAVAILABLE"), True),
        ("kill", "m1", Call(8 * S, 8 * S, "Put", code="UNAVAILABLE"), False),
        ("slow", "m1", Call(5 * S, 6 * S, "Put"), True),
        ("slow", "m1", Call(0, 9 * S, "Watch", code="CANCELLED"), False),
        ("nospace", "", QUICK, False),
        ("nospace", "", Call(5 * S, 5 * S, "Alarm"), True),
        ("lose-answer", "", QUICK, False),
        ("lose-answer", "", Call(5 * S, 5 * S, "Put", fault="lose-answer"), True),
        ("fail", "", Call(5 * S, 5 * S, "Put", fault="lose-answer"), False),
        ("pause-holder", "copy 1", QUICK, True),
        ("pause-holder", "copy 2", QUICK, False),
        ("expire-lease", "", Call(0, 0, "LeaseGrant"), True),
        ("expire-lease", "", QUICK, False),
    ],
)
def test_a_fault_touches_a_process_through_its_calls_or_directly(name, target, call, touched):
    fault, process = Fault(name, [target], 4 * S, 6 * S, effect=1), Process("copy 1", [call])
    assert causes.touching([fault], [process], 10 * S) == [fault] * touched
    assert causes.touching([fault], [process], 3 * S) == []


def test_of_many_faults_the_last_ones_are_named():
    faults = [Fault("kill", ["m0"], n * S, n * S) for n in range(6)]
    assert causes.listed(faults).startswith("2 earlier faults, kill m0 at 2.0 s, ")
