import pytest

from tests.docs.terminal import Terminal


@pytest.fixture
def shell():
    """A test chooses other shells with a parameter of this name."""
    return "bash"


@pytest.fixture
def terminal(tmp_path, shell):
    with Terminal(tmp_path, shell) as opened:
        yield opened
