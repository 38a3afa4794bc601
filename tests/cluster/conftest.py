import pytest

from tests.harness.servers import program  # noqa: F401


@pytest.fixture
def no_task_errors(caplog: pytest.LogCaptureFixture):
    """Fail if a task of a proxy has raised, which asyncio only logs."""
    yield
    records = [*caplog.get_records("call"), *caplog.records]
    assert [record.getMessage() for record in records if record.name == "asyncio"] == []
