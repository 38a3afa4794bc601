"""Under CI, a missing prerequisite fails the run."""

import pytest

from tests.harness import skips

WAYS = {
    "marker": "@pytest.mark.skipif(True, reason={!r})\ndef test(): pass",
    "call": "def test(): pytest.skip({!r})",
    "fixture": "@pytest.fixture\ndef tool(): pytest.skip({!r})\ndef test(tool): pass",
    "module": "pytest.skip({!r}, allow_module_level=True)",
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("ci", "reason", "passes"),
    [("true", "no curl", False), ("false", "no curl", True), ("1", "opt-in: set X", True)],
)
def test_only_an_opt_in_test_may_be_skipped_under_ci(
    pytester, monkeypatch, way, ci, reason, passes
):
    monkeypatch.setenv("CI", ci)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(
        test_skipped="import pytest\n" + WAYS[way].format(reason),
        test_other="import pytest\n@pytest.mark.xfail\ndef test(): assert False",
    )
    result = pytester.runpytest_inprocess("-ra", plugins=[skips])
    assert (result.ret == pytest.ExitCode.OK) == passes
    assert reason in result.stdout.str()
