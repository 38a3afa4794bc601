"""A draw reports what the tests of a package would say of each changed file."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.medium

SOURCE = """
class Votes:
    def __init__(self, voters=3):
        self.voters = voters

    @property
    def quorum(self):
        return self.voters // 2 + 1

    def has_won(self, votes):
        return votes >= self.quorum

def count_down(number):
    while number:
        number -= 1
    return number

def unused():
    return True
"""
TESTS = """
import pytest
from poll.votes import Votes, count_down

def test_quorum():
    assert [Votes().quorum, Votes(5).quorum] == [2, 3]
    assert Votes().has_won(3)
    assert count_down(1) == 0

@pytest.mark.medium
def test_boundary():
    assert Votes().has_won(2)
"""


@pytest.fixture
def draw(pytester):
    pytester.makeini("[pytest]\nmarkers = medium")
    pytester.makepyfile(**{"poll/votes": SOURCE, "tests/poll/test_votes": TESTS})
    env = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}
    command = [sys.executable, "-m", "tests.mutants.drawn", "poll"]
    return lambda: subprocess.run(command, env=env, capture_output=True, text=True, timeout=300)


def test_exactly_the_changes_that_no_short_test_notices_survive(draw):
    done = draw()
    assert done.returncode == 0, done.stdout + done.stderr
    survivors = [line for line in done.stdout.splitlines() if line.startswith("  + ")]
    assert survivors == ["  + return votes > self.quorum", "  + return False"]
    assert "Caught 9 of 11 mutants" in done.stdout


@pytest.mark.parametrize("tests", ["def test(): assert False", "import missing", ""])
def test_no_share_is_reported_unless_tests_pass_without_a_mutant(draw, tests):
    Path("tests/poll/test_votes.py").write_text(tests)
    done = draw()
    assert done.returncode == 1
    assert "must have short tests that pass" in done.stderr
    assert "Caught" not in done.stdout
