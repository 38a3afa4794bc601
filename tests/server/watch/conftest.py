"""Fixtures of the watch tests."""

import pytest

from kvstore.server.watch import unsynced


@pytest.fixture
def no_backlogs(monkeypatch):
    """Send the events of each slice at once, so that a test sees where slices end."""
    monkeypatch.setattr(unsynced, "HELD_BYTES", 0)
