"""The options of a sweep, and its table."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen.cli import arguments
from kvstore.cli.chaos import program_command
from kvstore.cli.chaos.invocation import Invocation
from kvstore.testing.chaos import samples
from kvstore.testing.chaos.sweep import faults, timed
from kvstore.testing.report import coverage

FOLDER = Path(__file__).parents[3] / "detection" / "operator"
SWEEP = ["--kubernetes", "--compare", *(f"--apply={FOLDER / n}.yaml" for n in ("crd", "sample"))]
USUAL = ["fail-write", "lose-answer", "silence-watch"]


def plan_of(*words):
    typed, options, program = arguments.parse([*SWEEP, *words, "--", "true"])
    return program_command.plan_of(Invocation(typed, options, (), Path(), program))


@pytest.mark.parametrize(
    ("options", "at_each_write", "timed_plan"),
    [
        ("", USUAL, ["compact-watch", "fail"]),
        ("--copies=2 --restartable", [*USUAL, "kill-copy"], ["cut-copy", "compact-watch", "fail"]),
        ("--faults=lose-answer", ["lose-answer"], None),
        ("--faults=kill-leader,fail-write", ["fail-write"], "as without a sweep"),
        ("--steps=fail@2,lose-answer@5", ["lose-answer"], "as without a sweep"),
        ("--seconds=30", USUAL, "as without a sweep"),
    ],
)
def test_the_options_choose_the_faults(options, at_each_write, timed_plan):
    plan = plan_of(*options.split())
    first = timed.timed_plan(plan, has_lease=True, has_anonymous_writes=False)
    assert faults.aimed(plan) == at_each_write
    assert ("as without a sweep" if first is plan else first and first.faults) == timed_plan


@pytest.mark.parametrize(
    ("file", "more", "message"),
    [
        ("deployment", (), "is not a version of a sample"),
        ("sample", ["--load=true"], "without --load"),
    ],
)
def test_an_update_that_would_not_be_tested_is_refused(capsys, file, more, message):
    with pytest.raises(SystemExit):
        plan_of(f"--update={FOLDER / file}.yaml", *more)
    assert message in capsys.readouterr().err


def maps(values):
    return st.dictionaries(st.sampled_from("abc"), values)


OBJECTS = maps(st.recursive(st.integers(0, 2) | st.lists(st.just(1)), maps, max_leaves=5))


def merged(target, patch):
    if not isinstance(patch, dict):
        return patch
    target = target if isinstance(target, dict) else {}
    whole = target | {name: merged(target.get(name), value) for name, value in patch.items()}
    return {name: value for name, value in whole.items() if value is not None}


@given(OBJECTS, OBJECTS)
def test_an_update_leads_to_the_new_version_and_keeps_what_the_program_has_added(old, new):
    patch = samples.merge_patch(old | {"labels": {"mine": "1"}}, new)
    stored = old | {"status": 1, "labels": {"mine": "1", "its": "2"}}
    assert merged(stored, patch) == new | {"status": 1, "labels": {"its": "2"}}


def test_a_name_in_the_table_stays_text():
    name = "<i>\x1b[2J"
    table = coverage.Coverage(["a", "b"], {name: {name: {"a": coverage.Result.NOT_REACHED}}})
    assert "<i>" not in coverage.render(table)
    assert "\x1b" not in "".join(coverage.lines(table))
    assert coverage.lines(table)[-1].endswith("  not reached  -")
