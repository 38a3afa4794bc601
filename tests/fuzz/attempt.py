"""Runs one input through one decoder, and decides whether that is a failure.

A decoder may return anything or raise one of its own errors. Any other exception is a failure, and
so is an input that takes too much CPU time or memory. CPU time does not depend on how
busy the machine is.
"""

import signal
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from types import FrameType
from typing import Final

MAX_SECONDS: Final = 1.0
"""CPU time that one input may take. Normal ones take microseconds."""
MAX_BYTES: Final = 16 << 20
"""Memory that any input may take; a decompressed message may have 2 MB."""
MAX_BYTES_PER_BYTE: Final = 1000
"""Additional memory allowed for each byte of the input."""


class TooSlow(BaseException):
    """An input takes too long. Not an `Exception`, so that no decoder handles it."""


class TooLarge(Exception):
    """An input takes too much memory."""


@dataclass(frozen=True, slots=True)
class Target:
    """One decoder.

    Attributes:
        name: also the name of the folder with its failing inputs.
        decode: decodes an input, and asserts what must hold for the result.
        seeds: returns valid inputs, from which fuzzing starts. They are the same each time.
        errors: what `decode` may raise.
        max_bytes: length up to which inputs are tried.
    """

    name: str
    decode: Callable[[bytes], object]
    seeds: Callable[[], Sequence[bytes]]
    errors: tuple[type[Exception], ...] = ()
    max_bytes: int = 2048


def attempt(target: Target, data: bytes, seconds: float = MAX_SECONDS) -> None:
    """Decode an input. Any exception from this function is a failure.

    `tracemalloc` must be tracing, otherwise memory is not limited.
    """
    tracemalloc.reset_peak()
    before, _ = tracemalloc.get_traced_memory()
    with _cpu_limit(seconds), suppress(*target.errors):
        target.decode(data)
    _, peak = tracemalloc.get_traced_memory()
    if peak - before > MAX_BYTES + MAX_BYTES_PER_BYTE * len(data):
        raise TooLarge(f"{len(data)} bytes take {(peak - before) >> 20} MiB of memory")


@contextmanager
def _cpu_limit(seconds: float) -> Iterator[None]:
    """Raise `TooSlow` inside the block once it has used `seconds` of CPU time."""

    def interrupt(number: int, frame: FrameType | None) -> None:
        raise TooSlow(f"more than {seconds:g} s of processor time")

    before = signal.signal(signal.SIGPROF, interrupt)
    signal.setitimer(signal.ITIMER_PROF, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)
