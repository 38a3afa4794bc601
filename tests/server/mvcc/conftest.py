"""Fixtures: a fresh member on each backend, small limits, and a store beside its model."""

import pytest

from tests.harness.kv_member import member  # noqa: F401
from tests.harness.sampling import rest_long
from tests.server.mvcc.limits import SHORT_SLICE, lower_limits
from tests.server.mvcc.meter import Meter

pytest.register_assert_rewrite("tests.server.mvcc.workload")

from tests.server.mvcc.workload import Workload  # noqa: E402


@pytest.fixture(params=rest_long(range(24), after=6))
def workload(request, monkeypatch):
    """Seed 0 has the limits that ship. With the others, a dozen keys reach every limit."""
    seed = request.param
    if seed:
        lower_limits(
            monkeypatch,
            SLICE_KEYS=1 + seed % 4,
            SLICE_BYTES=(300, 60)[seed % 2],
            PART_BYTES=50,
            CHANGES_KEPT=(100, 1, 6)[seed % 3],
            KEPT_BYTES=2000,
            SPARE_BYTES=300,
            LONG_RANGE=3,
            RANGES_NOTED=2,
            WRITTEN_BYTES=1000,
            WRITTEN_VALUE_BYTES=100,
        )
    return Workload(seed)


@pytest.fixture
def short_slices(monkeypatch):
    lower_limits(monkeypatch, SLICE_KEYS=SHORT_SLICE)


@pytest.fixture
def meter(monkeypatch):
    return Meter(monkeypatch)
