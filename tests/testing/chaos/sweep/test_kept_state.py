"""A sweep does not blame a controller for what it keeps on purpose when its objects are gone."""

import pytest

from tests.kube.control_plane import missing
from tests.kube.sweeps import run

WHY_NOT = missing()
pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(WHY_NOT), reason=str(WHY_NOT))]


def test_a_shared_pool_need_not_shrink(tmp_path):
    code, output = run(tmp_path, "pools", "--faults=lose-answer")
    assert (code, "comparing what the instances have shared" in output) == (0, True), output


def test_the_verdict_says_that_a_count_which_only_grows_is_not_compared(tmp_path):
    code, output = run(tmp_path, "counts-attempts", "--faults=lose-answer")
    assert (code, "What they write is not compared" in output) == (0, True), output


def test_the_verdict_names_a_shared_write_that_came_too_late_to_be_tested(tmp_path):
    code, output = run(tmp_path, "pools-late", "--faults=lose-answer")
    assert (code, "came late: patch configmaps shared." in output) == (0, True), output
