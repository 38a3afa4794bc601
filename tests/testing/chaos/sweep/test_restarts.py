"""A sweep allows for the time that a restart takes, but not for work that it loses."""

import pytest

from tests.kube.control_plane import missing
from tests.kube.sweeps import cells, run

WHY_NOT = missing()
pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(WHY_NOT), reason=str(WHY_NOT))]


@pytest.mark.parametrize(
    ("habit", "exit_code", "result"), [("", 1, "FAILED"), ("never-idle", 0, "not reached")]
)
def test_work_that_is_not_resumed_after_a_crash_fails_only_if_there_was_time_for_it(
    tmp_path, habit, exit_code, result
):
    code, output = run(tmp_path, f"skips-half-done {habit}", "--faults=kill-copy")
    assert code == exit_code, output
    assert {stage for stage, _, _ in cells(output, result)} == {"deleted"}, output
    assert ("but were not judged: Widget w-" in output) == (result == "not reached"), output


def test_a_supervised_controller_may_exit_at_each_fault_however_long_that_takes(tmp_path):
    habits = "exits-at-errors starts-slowly"
    code, output = run(tmp_path, habits, "--supervised", "--faults=lose-answer")
    assert code == 0, output
    assert not cells(output, "not reached"), output


def test_a_supervised_controller_fails_if_a_fault_leaves_it_in_a_crash_loop(tmp_path):
    options = ("--supervised", "--faults=lose-answer", "--timeout=30")
    code, output = run(tmp_path, "exits-at-conflicts", *options)
    assert (code, "crash loop" in output) == (1, True), output
