"""The shares of CI lose no test, and a change runs the tests that it touches."""

import os
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from tests.harness import rotation

BASE = Path(__file__).parents[2] / ".ci" / "base"
MODULE = """
import pytest
pytestmark = pytest.mark.medium

def test_medium(): pass

@pytest.mark.long
def test_long(): pass

@pytest.mark.long
def test_seeds(share): pass
"""


def test_consecutive_shares_run_a_long_test_once_and_the_others_each_time(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeini("[pytest]\nmarkers =\n medium\n long")
    required = ("tests/kube/test_apiserver", "tests/upgrade/test_data")
    modules = [*required, *(f"tests/e2e/test_{number}" for number in range(8))]
    pytester.makepyfile(**dict.fromkeys(modules, MODULE))

    def passed(*options):
        run = pytester.inline_run(*options, plugins=[rotation])
        return [report.nodeid for report in run.listoutcomes()[0]]

    everything = passed()
    assert len(everything) == 3 * len(modules)
    shares = [passed(f"--share={1001 + step}") for step in range(rotation.SHARES)]
    assert all(len(share) < len(everything) for share in shares)
    assert Counter(test for share in shares for test in share) == {
        test: 1 if test.endswith("long") and not test.startswith(required) else rotation.SHARES
        for test in everything
    }


BEFORE = """
import pytest

LIMIT = 1

def helper(): return LIMIT

@pytest.fixture
def cluster(): return helper()

def test_with_fixture(cluster): assert cluster

@pytest.mark.parametrize("size", [1])
def test_plain(size): assert size
"""


@pytest.fixture
def git(pytester, monkeypatch):
    """Run git in a repository whose branch main has one commit, from 1 January at 10:00."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)

    def git(*words, at="01 10:00"):
        monkeypatch.setenv("GIT_COMMITTER_DATE", f"2027-01-{at}:00 +0000")
        identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com"]
        return subprocess.check_output(["git", *identity, *words], text=True).strip()

    pytester.makeini("[pytest]")
    pytester.makepyfile(test_old=BEFORE)
    git("init", "--quiet", "--initial-branch=main")
    git("add", ".")
    git("commit", "--quiet", "--message=First")
    return git


def run_changed(pytester, *options):
    return pytester.inline_run("--changed-since=main", *options, plugins=[rotation])


def names(reports):
    return {report.nodeid.partition("::")[2] for report in reports}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ("assert size", "assert size > 0", {"test_plain[1]"}),
        ("[1]", "[2]", {"test_plain[2]"}),
        ("LIMIT = 1", "LIMIT = 2", {"test_with_fixture"}),
        ("LIMIT = 1", "LIMIT = 1\ndef test_new(): assert LIMIT", {"test_new"}),
        ("LIMIT = 1", "LIMIT = 1\npytestmark = []", {"test_with_fixture", "test_plain[1]"}),
        ("fixture\n", "fixture(autouse=True)\n", {"test_with_fixture", "test_plain[1]"}),
        (": assert size", ":\n    'Say why.'\n    assert (size)  # and how", set()),
        ("import pytest", "import os, pytest", set()),
    ],
)
def test_an_edit_selects_the_tests_whose_code_it_changes(pytester, git, old, new, expected):
    pytester.makepyfile(test_old=BEFORE.replace(old, new))
    git("switch", "--quiet", "--create", "change")
    git("commit", "--quiet", "--all", "--message=Edit")
    assert names(run_changed(pytester).listoutcomes()[0]) == expected


@pytest.mark.medium
def test_a_new_file_is_selected_and_a_moved_one_is_not(pytester, git):
    git("mv", "test_old.py", "test_moved.py")
    pytester.makepyfile(test_added="def test_added(): assert True")
    git("add", ".")
    pytester.makepyfile(test_untracked="class TestUntracked:\n    def test_it(self): assert True")
    assert names(run_changed(pytester).listoutcomes()[0]) == {
        "test_added",
        "TestUntracked::test_it",
    }


@pytest.mark.medium
def test_a_changed_test_runs_with_every_share_until_its_time_is_over(pytester, git):
    pytester.makepyfile(test_old=BEFORE.replace("assert size", "assert size > 0"))
    for options, runs in (([], rotation.SHARES), (["--changed-seconds=0"], 1)):
        passed, skipped = Counter(), Counter()
        for number in range(rotation.SHARES):
            outcomes = run_changed(pytester, f"--share={number}", *options).listoutcomes()
            passed.update(names(outcomes[0]))
            skipped.update(names(outcomes[1]))
        assert passed == {"test_plain[1]": runs, "test_with_fixture": 1}
        assert skipped == Counter({"test_plain[1]": rotation.SHARES - runs})


@pytest.mark.medium
def test_an_unknown_commit_is_refused(pytester, git, capsys):
    assert run_changed(pytester, "--changed-since=mian").ret == pytest.ExitCode.USAGE_ERROR
    assert "no commit 'mian'" in capsys.readouterr().err


def commit(git, at):
    git("commit", "--quiet", "--allow-empty", "--message=Next", at=at)
    return git("rev-parse", "HEAD")


def base(directory="."):
    return subprocess.check_output([BASE], cwd=directory, text=True).strip()


@pytest.mark.medium
def test_the_base_of_a_branch_is_where_it_left_main(git):
    left = commit(git, "01 10:01")
    commit(git, "01 10:02")
    git("switch", "--quiet", "--create", "change", left)
    for at in ("01 10:03", "09 10:00"):
        commit(git, at)
        assert base() == left


@pytest.mark.medium
def test_the_base_of_commits_on_main_is_what_the_remote_has(git, monkeypatch):
    pushed = commit(git, "01 10:01")
    git("clone", "--quiet", ".", "clone")
    monkeypatch.chdir("clone")
    commit(git, "01 10:02")
    assert base() == pushed


@pytest.mark.medium
def test_in_a_fresh_clone_of_main_a_fix_keeps_the_base_and_later_work_moves_it(git):
    def base_of_clone(name):
        git("clone", "--quiet", ".", name)
        return base(name)

    assert base_of_clone("young") == git("rev-parse", "HEAD")
    before_midnight = commit(git, "01 23:00")
    commit(git, "02 05:00")
    commit(git, "02 07:00")
    assert base_of_clone("change") == before_midnight
    fix = commit(git, "02 10:00")
    assert base_of_clone("fix") == before_midnight
    commit(git, "02 19:00")
    assert base_of_clone("later") == fix
