"""Progress reports for long operations on snapshots."""

from __future__ import annotations

from collections.abc import Callable

Progress = Callable[[str, int, int], None]
"""Gets the name of the current step, its bytes done, and its total (0: unknown). Must be cheap."""


def unreported(step: str, done: int, total: int) -> None:
    """Ignore the progress."""
