"""A pytest plugin that runs a share of the long tests and the changed ones, as CI does.

    make test-long ARGS='--share=7 --changed-since=main'

Any `SHARES` consecutive numbers together run every test. A share does not divide a module, because
its tests may use one cluster.
"""

from __future__ import annotations

import math
import subprocess
import time
import zlib

import pytest

from tests.harness.changes import changed_names
from tests.harness.skips import OPT_IN

SHARES = 4
IN_EVERY_SHARE = ("tests/kube/", "tests/upgrade/")
_DEADLINE = pytest.StashKey[float]()
"""The time after which a changed test outside the share no longer starts."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", type=int, metavar="N", help=f"run 1/{SHARES} of the long tests")
    parser.addoption(
        "--changed-since",
        metavar="COMMIT",
        help="run the tests that were added or changed since then, besides those of --share",
    )
    parser.addoption(
        "--changed-seconds",
        type=float,
        default=math.inf,
        metavar="S",
        help="start no changed test outside the share after this time",
    )


def pytest_configure(config: pytest.Config) -> None:
    if (commit := config.getoption("changed_since")) is not None:
        verify = ["git", "rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}"]
        if subprocess.run(verify, cwd=config.rootpath, capture_output=True, check=False).returncode:
            raise pytest.UsageError(f"--changed-since: git knows no commit {commit!r}")


@pytest.fixture
def share(pytestconfig: pytest.Config) -> int | None:
    """This run's share, if any. A test that takes it is in every share, and divides its work."""
    number = pytestconfig.getoption("share")
    return None if number is None else number % SHARES


def _is_in_share(item: pytest.Function, number: int) -> bool:
    module = item.nodeid.partition("::")[0]
    is_medium = item.get_closest_marker("medium") and not item.get_closest_marker("long")
    always = is_medium or module.startswith(IN_EVERY_SHARE) or "share" in item.fixturenames
    return always or zlib.crc32(module.encode()) % SHARES == number % SHARES


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    number, commit = config.getoption("share"), config.getoption("changed_since")
    if number is None and commit is None:
        return
    changed = changed_names(config.rootpath, commit) if commit else {}
    deadline = time.monotonic() + config.getoption("changed_seconds")
    shared, added, others = [], [], []
    for item in items:
        top_level_name = item.nodeid.split("::")[1].partition("[")[0]
        if number is not None and _is_in_share(item, number):
            shared.append(item)
        elif top_level_name in changed.get(item.path, ()):
            item.stash[_DEADLINE] = deadline
            added.append(item)
        else:
            others.append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = [*added, *shared]  # the changed tests come first, because they have a deadline


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if time.monotonic() >= item.stash.get(_DEADLINE, math.inf):
        pytest.skip(f"{OPT_IN} {item.nodeid} has changed, but --changed-seconds have passed")
