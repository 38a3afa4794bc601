"""Dividing the modules among the workers neither loses nor repeats a test."""

from pathlib import Path

import pytest

MODULE = """
with open("imports", "a") as file:
    print(__name__, file=file)

def test_one(): pass
def test_two(): pass
"""


@pytest.fixture
def run(pytester, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(**dict.fromkeys(("test_a", "sub/test_b", "sub/test_c"), MODULE))
    options = ("-pxdist.plugin", "-ptests.harness.shards", "-n2", "--shard")
    return lambda *words: pytester.runpytest_subprocess(*options, *words, timeout=120)


@pytest.mark.medium
def test_each_module_is_imported_and_run_once(run):
    result = run()
    result.assert_outcomes(passed=6)
    assert sorted(Path("imports").read_text().split()) == ["test_a", "test_b", "test_c"]
    assert "[100%]" in result.stdout.str()


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "passed"), [("test_a.py::test_one", 1), ("test_a.py sub -k two", 3), ("-n0", 6)]
)
def test_selected_tests_run_once(run, words, passed):
    result = run(*words.split())
    result.assert_outcomes(passed=passed)
    assert result.ret == pytest.ExitCode.OK


@pytest.mark.long
@pytest.mark.parametrize("code", ["import missing", "os._exit(0)", "def test(): os._exit(0)"])
def test_a_shard_that_cannot_run_to_its_end_fails_the_run(run, pytester, code):
    pytester.makepyfile(test_d=f"import os\n{code}")
    assert run().ret == pytest.ExitCode.TESTS_FAILED


@pytest.mark.long
def test_only_the_last_failures_are_run_again(run, pytester):
    pytester.makepyfile(test_d="def test(): assert False")
    run().assert_outcomes(passed=6, failed=1)
    run("--lf").assert_outcomes(failed=1)
