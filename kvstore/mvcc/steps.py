"""Long work cut into slices: generators that yield between slices and return the result.

The caller may do other work between slices (the server yields to its event loop), or run the
generator to its end with `drain`. Closing a generator early releases what it pinned.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TypeVar

Result = TypeVar("Result")
Steps = Generator[None, None, Result]

SLICE_KEYS = 1000
"""Keys or revisions that a slice looks at: about two milliseconds of work."""

SLICE_BYTES = 1 << 20
"""Bytes of values after which a slice ends early."""


def in_one_slice(work: Callable[[], Result]) -> Steps[Result]:
    """Turn a function into steps."""
    yield from ()
    return work()


def drain(steps: Steps[Result]) -> Result:
    """Run all steps without pausing and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: Result = stop.value
            return result
