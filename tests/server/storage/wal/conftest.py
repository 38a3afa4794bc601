import pytest

from tests.server.storage.wal.disk import Disk


@pytest.fixture
def disk(tmp_path):
    with pytest.MonkeyPatch.context() as patch:
        yield Disk(tmp_path / "wal", patch)
