"""The wheel that the tests of this directory install."""

from pathlib import Path

import pytest

from tests.package.environments import build_wheel


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("wheel"))
