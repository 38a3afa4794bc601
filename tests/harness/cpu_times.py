"""A pytest plugin that lists the tests and modules that use the most CPU time.

    make test ARGS=--cpu-times=30

On few cores, CPU time decides how long a run takes; ``--durations`` mostly finds tests that wait.
A child process counts for the test that waits for its end, so a shared cluster counts for the last
test that uses it.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--cpu-times", type=int, default=0, metavar="N", help="show the N most expensive tests"
    )


def _used_s() -> float:
    return sum(os.times()[:4])


_BEGAN = pytest.StashKey[float]()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.config.getoption("cpu_times"):
        item.stash[_BEGAN] = _used_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.when == "teardown" and _BEGAN in item.stash:
        report.cpu_s = _used_s() - item.stash[_BEGAN]  # xdist sends a report's attributes along
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    count = terminalreporter.config.getoption("cpu_times")
    if not count:
        return
    tests, modules = Counter[str](), Counter[str]()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if hasattr(report, "cpu_s"):
                tests[report.nodeid] += report.cpu_s
                modules[report.nodeid.partition("::")[0]] += report.cpu_s
    for name, seconds in (("modules", modules), ("tests", tests)):
        terminalreporter.section(f"CPU time of {name}: {seconds.total():.0f} s in all")
        for what, used in seconds.most_common(count):
            terminalreporter.line(f"{used:7.2f} s  {what}")
