"""CI runs the same set every time, and a change adds the tests that it touches."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness import fixed_set, selection
from tests.kube.control_plane import missing
from tests.upgrade.versions import LAST_RELEASE, RELEASES

ROOT = Path(__file__).parents[2]
BASE = ROOT / ".ci" / "base"
MODULE = f"""
import pytest
pytestmark = pytest.mark.medium

def test_medium(): pass

@pytest.mark.long
def test_long(): pass

@pytest.mark.long
@pytest.mark.parametrize("release", {list(RELEASES)})
def test_release(release): pass
"""


def test_the_fixed_set_has_the_medium_tests_the_listed_ones_and_two_releases(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setattr(fixed_set, "LONG_TESTS", ("e2e/test_listed.py::test_long",))
    pytester.makeini("[pytest]\nmarkers =\n medium\n long")
    modules = ("tests/e2e/test_listed", "tests/e2e/test_other", "tests/upgrade/test_data")
    pytester.makepyfile(**dict.fromkeys(modules, MODULE))

    def passed(*options):
        run = pytester.inline_run(*options, plugins=[selection])
        return {report.nodeid for report in run.listoutcomes()[0]}

    assert len(passed()) == len(modules) * (2 + len(RELEASES))
    assert passed("--fixed-set") == {
        *(f"{module}.py::test_medium" for module in modules),
        "tests/e2e/test_listed.py::test_long",
        "tests/upgrade/test_data.py::test_long",
        "tests/upgrade/test_data.py::test_release[0.1.0]",
        f"tests/upgrade/test_data.py::test_release[{LAST_RELEASE}]",
    }


@pytest.mark.medium
def test_each_entry_of_the_fixed_set_names_a_long_test():
    """Otherwise a test would drop out of CI when it is renamed."""
    # Without kube-apiserver, the modules that need it are skipped before they list their tests.
    absent = ("kube/",) if missing() else ()
    entries = [entry for entry in fixed_set.LONG_TESTS if not entry.startswith(absent)]
    paths = {ROOT / "tests" / entry.partition("::")[0] for entry in entries}
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-m", "long"]
    listed = subprocess.check_output([*command, *filter(Path.exists, paths)], cwd=ROOT, text=True)
    outdated = [entry for entry in entries if f"tests/{entry}" not in listed]
    assert outdated == [], "correct these entries of LONG_TESTS in tests/harness/fixed_set.py"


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
    return pytester.inline_run("--changed-since=main", *options, plugins=[selection])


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
def test_a_changed_test_runs_on_top_of_the_fixed_set_and_only_once(pytester, git, monkeypatch):
    monkeypatch.setattr(fixed_set, "LONG_TESTS", ("test_old.py::test_with_fixture",))

    def passed():
        reports = run_changed(pytester, "--fixed-set").listoutcomes()[0]
        return [report.nodeid.partition("::")[2] for report in reports]

    assert passed() == ["test_with_fixture"]
    pytester.makepyfile(test_old=BEFORE.replace("assert ", "assert 0 < "))
    assert passed() == ["test_with_fixture", "test_plain[1]"]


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
def test_in_a_fresh_clone_of_main_the_change_is_the_commits_of_six_hours(git):
    def base_of_clone(name):
        git("clone", "--quiet", ".", name)
        return base(name)

    assert base_of_clone("young") == git("rev-parse", "HEAD")
    earlier_work = commit(git, "01 23:00")
    first = commit(git, "02 05:00")
    commit(git, "02 10:59")
    assert base_of_clone("change") == earlier_work
    commit(git, "02 11:01")
    assert base_of_clone("later") == first


def test_every_entry_of_the_fixed_set_names_a_test_that_exists():
    """After a move, CI would otherwise leave the test out without a word."""
    for entry in fixed_set.LONG_TESTS:
        place, _, name = entry.partition("::")
        path = ROOT / "tests" / place
        assert path.exists(), entry
        assert not name or f"def {name.partition('[')[0]}" in path.read_text(), entry
