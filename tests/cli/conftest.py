import logging

import pytest


@pytest.fixture(autouse=True)
def restored_logging():
    """A command that runs in this process replaces the handlers by one on a captured stream."""
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    for handler in set(root.handlers) - set(handlers):
        root.removeHandler(handler)
        handler.close()
    root.setLevel(level)
    logging.captureWarnings(False)
