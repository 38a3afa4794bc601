"""The option that repeats one seed: ``python -m pytest tests/sim -k one_seed --sim-seed=17``."""

from __future__ import annotations

import pytest

from tests.harness.story import ended_stories  # noqa: F401

SEEDS = 4
"""Seeds that are run one by one; `test_simulator` runs hundreds more on all cores."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sim-seed", type=int, default=None, help="run this seed alone")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "sim_seed" in metafunc.fixturenames:
        only = metafunc.config.getoption("--sim-seed", default=None)
        seeds = range(SEEDS) if only is None else [only]
        metafunc.parametrize("sim_seed", seeds, ids=[f"seed-{seed}" for seed in seeds])
