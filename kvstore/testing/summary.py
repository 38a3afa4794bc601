"""Carries what a passing test has to say to pytest's summary, since pytest hides its output."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

_collectors: list[list[str]] = []


def publish(text: str) -> None:
    """Print a text, and keep it for the summary if pytest is running a test."""
    print(text)
    for texts in _collectors[-1:]:
        texts.append(text)


@contextlib.contextmanager
def collecting() -> Iterator[list[str]]:
    """Return the list to which published texts are added."""
    _collectors.append([])
    try:
        yield _collectors[-1]
    finally:
        _collectors.pop()
