"""A pytest plugin that runs a share of the long tests, as CI does.

    make test-long ARGS=--share=7

Any `SHARES` consecutive numbers together run every test. A module is not divided, because its tests
may use one cluster.
"""

from __future__ import annotations

import zlib

import pytest

SHARES = 4
IN_EVERY_SHARE = ("tests/kube/", "tests/upgrade/")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", type=int, metavar="N", help=f"run 1/{SHARES} of the long tests")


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
    if (number := config.getoption("share")) is not None:
        config.hook.pytest_deselected(items=[i for i in items if not _is_in_share(i, number)])
        items[:] = [item for item in items if _is_in_share(item, number)]
