"""Whether a run proved anything: what was done, and what the faults did."""

import pytest

from jepsen.rounds.judging import worth
from kvstore.cluster.recording.records import Fault, Validity


def fault(name: str, effect: int) -> Fault:
    return Fault(name, [], 0, 1, effect=effect)


@pytest.mark.parametrize(
    ("effects", "validity"),
    [
        ({"kill": [1], "pause": [0]}, Validity.UNKNOWN),
        ({"kill": [1], "pause": [0, 1]}, Validity.VALID),
        ({f"f{n}": [min(n, 1)] for n in range(20)}, Validity.VALID),
        ({f"f{n}": [min(n // 3, 1)] for n in range(20)}, Validity.UNKNOWN),
        ({**{f"f{n}": [1] for n in range(20)}, "pause": [0, 0]}, Validity.UNKNOWN),
    ],
)
def test_faults_without_effect_make_a_run_worthless(
    effects: dict[str, list[int]], validity: Validity
) -> None:
    """All but one of many kinds that missed the only time it came."""
    faults = [fault(name, effect) for name, each in effects.items() for effect in each]
    verdict = worth(faults, [])
    assert verdict.validity is validity, verdict


@pytest.mark.parametrize(("kinds", "validity"), [(20, Validity.VALID), (5, Validity.UNKNOWN)])
def test_a_fault_that_the_machine_withstands_counts_as_one_kind_that_missed(
    kinds: int, validity: Validity
) -> None:
    """However often it came, as a fast disk cannot be slowed down."""
    faults = [fault(f"f{n}", 1) for n in range(kinds - 1)]
    slow = [Fault("slow-disk", [], 0, 1, may_miss=True)] * 3
    verdict = worth([*faults, *slow], [])
    assert verdict.validity is validity, verdict
    assert "without any effect: slow-disk" in verdict.note
