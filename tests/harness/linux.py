"""Skips for what other systems lack."""

import pytest

from kvstore.system import needs_linux


def only_on_linux(what: str) -> pytest.MarkDecorator:
    """Return a mark for a test. `what` is the subject of "... needs Linux"."""
    return pytest.mark.skipif(bool(why := needs_linux(what)), reason=why)


def skip_unless_linux(what: str) -> None:
    """Skip the running test, from a fixture or a tool that it uses."""
    if why := needs_linux(what):
        pytest.skip(why)
