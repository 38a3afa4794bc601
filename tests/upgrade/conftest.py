"""Releases, unpacked once for all tests."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

import pytest

from tests.upgrade.versions import RELEASES, Version, unpack


@pytest.fixture(autouse=True)
def _no_forked_members(real_starts: None) -> None:
    """An upgrade is a start."""


@pytest.fixture(scope="session")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Version]:
    return cache(lambda release: unpack(release, tmp_path_factory.mktemp("release")))


@pytest.fixture(params=RELEASES)
def release(request: pytest.FixtureRequest, unpacked: Callable[[str], Version]) -> Version:
    """Each release in turn."""
    return unpacked(request.param)
