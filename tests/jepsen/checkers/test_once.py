"""Bursts of large values: each put is counted once, whatever was open."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jepsen.checkers import once
from jepsen.history import Op, Outcome
from kvstore.cluster.recording.records import Validity

OK, INFO, FAIL = Outcome.OK, Outcome.INFO, Outcome.FAIL


def put(start: int, end: int, revision: int = 0, outcome: Outcome = OK, key: str = "k") -> Op:
    return Op(0, "burst", "put", key, 600_000, start, end, outcome, None, revision)


def read(start: int, version: int, revision: int) -> Op:
    result = {"k": [version, revision]} if version else {}
    return Op(1, "burst", "read", "", None, start, start + 5, OK, result, 99)


@pytest.mark.parametrize(
    ("ops", "kind"),
    [
        ([put(0, 5, 2), read(10, 1, 2)], ""),
        ([put(0, 5, 2), put(6, 9, 3), read(10, 2, 3)], ""),
        ([put(0, 5, 2), read(10, 0, 0)], "lost write"),
        ([put(0, 5, 2), put(6, 9, 3), read(10, 1, 2)], "lost write"),
        ([put(0, 5, 2), read(10, 2, 3)], "written twice"),
        ([put(0, 5, outcome=FAIL), read(10, 1, 2)], "written twice"),
        ([put(0, 5, outcome=INFO), read(10, 0, 0)], ""),
        ([put(0, 5, outcome=INFO), read(10, 1, 2)], ""),
        ([put(0, 5, outcome=INFO), read(10, 2, 3)], "written twice"),
        ([put(0, 12, 2), read(10, 0, 0)], ""),
        ([put(0, 12, 2), read(10, 1, 2)], ""),
        # The second one was lost, and the first one came again in its place.
        ([put(0, 5, 2), put(6, 9, 3), read(10, 2, 7)], "older value came again"),
        ([read(10, 1, 2)], "written twice"),
    ],
)
def test_puts_are_counted_by_versions(ops: list[Op], kind: str) -> None:
    verdict = once.check(ops)
    assert [finding.kind for finding in verdict.findings] == [kind] * bool(kind)
    assert verdict.validity is (Validity.INVALID if kind else Validity.VALID)


def test_without_a_read_nothing_is_proven() -> None:
    assert once.check([put(0, 5, 2)]).validity is Validity.UNKNOWN


@given(st.integers(0, 1 << 32))
@settings(max_examples=100, deadline=None)
def test_a_right_server_is_accepted_whatever_was_open(seed: int) -> None:
    """Puts overlap, take effect at some moment in between, and some are never answered."""
    random = Random(seed)
    moments = []
    for _ in range(30):
        start = random.randrange(1000)
        end = start + random.randrange(1, 200)
        moments.append((random.uniform(start, end), start, end))
    ops, version, revision, newest = list[Op](), 0, 1, 0
    for _, start, end in sorted(moments):
        if random.random() < 0.3:
            op = read(start, version, newest)
            op.end = end
        else:
            revision += 1
            version, newest = version + 1, revision
            op = put(start, end, revision, random.choice((OK, OK, INFO)))
        ops.append(op)
    assert once.check(ops).findings == []
