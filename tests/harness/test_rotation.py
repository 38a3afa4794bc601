"""The shares of CI lose no test."""

from collections import Counter

from tests.harness import rotation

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
