"""Which problems get a line in the log."""

from kvstore.server.problems import MAX_PROBLEMS, REPEAT_S, Problems


def test_a_problem_is_logged_once_until_some_time_has_passed() -> None:
    now = 0.0
    problems = Problems(lambda: now)
    assert problems.is_due(1, "refused")
    now = REPEAT_S - 1
    assert not problems.is_due(1, "refused")
    assert problems.is_due(2, "refused")
    now = REPEAT_S
    assert problems.is_due(1, "refused")
    assert not problems.is_due(1, "refused")


def test_max_problems_bounds_the_lines_however_different_they_are() -> None:
    now = 0.0
    problems = Problems(lambda: now)
    assert sum(problems.is_due(number) for number in range(10_000)) == MAX_PROBLEMS
    now = REPEAT_S
    assert problems.is_due(10_000)
