"""The draw can be repeated, and the runner reports what chaos said."""

import subprocess
import sys
from pathlib import Path
from threading import Event

import pytest

from tests.mutants.planted import draw, runner
from tests.mutants.planted.registry import bugs
from tests.mutants.planted.server import program
from tests.mutants.programs import write_wrapper


@pytest.mark.parametrize("number", draw.SIZES)
def test_the_planted_bugs_are_those_that_the_seed_draws(number):
    planted = [bug.number for bug in bugs().values() if bug.draw == number]
    assert sorted(planted) == sorted(draw.drawn(number))
    assert len(planted) == draw.SIZES[number]


def test_the_invented_draw_has_ten_bugs_without_a_number_from_etcd():
    assert [bug.number for bug in bugs().values() if bug.draw == draw.INVENTED] == [""] * 10


def test_only_bugs_of_users_or_tls_get_those_options():
    for bug in bugs().values():
        arguments = runner.chaos_arguments(bug, Path("server"), 1, Path("out"))
        assert ("--user=app:secret" in arguments, "--tls" in arguments) == (bug.users, bug.tls)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("printed", "ending", "verdict", "finding"),
    [
        ("3 s FOUND a lost key", "signal.pause()", "invalid", "3 s FOUND a lost key"),
        ("Invalid: a lost key\nreport: x", "sys.exit(1)", "invalid", "Invalid: a lost key"),
        ("Valid\nreport: x", "sys.exit(0)", "valid", "Valid"),
        ("Unknown: no call\nreport: x", "sys.exit(3)", "unknown", "Unknown: no call"),
        ("KeyError", "sys.exit(1)", "no verdict", "KeyError"),
    ],
)
def test_a_run_ends_with_its_verdict_or_its_first_finding(
    printed, ending, verdict, finding, tmp_path
):
    stand_in = f"import signal, sys; print({printed!r}, flush=True); {ending}"
    outcome = runner.run([sys.executable, "-c", stand_in], tmp_path / "output.txt", Event())
    assert (outcome.verdict, outcome.finding) == (verdict, finding)
    assert (tmp_path / "output.txt").read_text().startswith(printed)


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--help", "--version"])
def test_a_wrapper_answers_like_the_server(flag, tmp_path):
    wrapper = write_wrapper(tmp_path / "server", program(next(iter(bugs()))))
    expected = subprocess.check_output([sys.executable, "-m", "kvstore", "server", flag])
    assert subprocess.check_output([wrapper, flag], cwd=tmp_path) == expected
