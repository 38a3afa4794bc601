"""The verdicts on recordings of real programs stay as they are, however their keys are spelt."""

from random import Random

import pytest

from tests.harness.sampling import rest_long
from tests.testing.checks.labelled import ON_LOSSES, ROWS
from tests.testing.checks.renaming import ALPHABETS, Renaming

EVERY_ROW = pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)


@EVERY_ROW
def test_the_pinned_verdicts_blame_no_correct_program_and_keep_what_was_found(row):
    assert row.label == "bug" or row.strict != "invalid"
    assert row.released != "invalid" or row.denied == "invalid"


@pytest.mark.medium
@EVERY_ROW
def test_a_recording_gets_its_pinned_verdicts(row):
    run = row.recording()
    assert row.verdict(run) == row.strict
    assert row.verdict(run, ON_LOSSES) == row.denied


@pytest.mark.medium
@pytest.mark.parametrize("alphabet", rest_long(ALPHABETS, after=1))
@EVERY_ROW
def test_renaming_the_keys_changes_no_verdict(row, alphabet):
    original = row.recording()
    run = Renaming(Random(row.name), ALPHABETS[alphabet], original)(original)
    keys = [{change.key for change in each.changes} for each in (run, original)]
    assert len(keys[0]) == len(keys[1])
    assert keys[0].isdisjoint(keys[1])
    assert row.verdict(run) == row.strict
    assert row.verdict(run, ON_LOSSES) == row.denied
