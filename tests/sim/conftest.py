"""The option that repeats one seed: ``python -m pytest tests/sim -k one_seed --sim-seed=17``."""

from __future__ import annotations

import pytest

from tests.harness.story import ended_stories  # noqa: F401

SEED = 3
"""One is enough here: a long test runs hundreds on all cores."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sim-seed", type=int, default=SEED, help="the seed to run in this process")


@pytest.fixture
def sim_seed(request: pytest.FixtureRequest) -> int:
    return int(request.config.getoption("--sim-seed", default=SEED))
