"""The pytest options for `simulate`. Keep this module small: every pytest run imports it."""

import contextlib
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path


def _to_stderr(text: str) -> None:
    print(f"simulate: {text}", file=sys.stderr, flush=True)


def _temporary_folder() -> Path:
    return Path(tempfile.mkdtemp(prefix="simulate-"))


@dataclass(slots=True)
class Settings:
    """The settings of one test, and what it reports back.

    Attributes:
        seeds: the number of seeds that must pass. It overrides the test's own number.
        seconds: the search ends after this real time.
        status: replaces the last status on a terminal; "" removes it. None without a terminal.
        log: shows a line at once, even if the test's output is captured.
        new_folder: creates the folder for one report.
        saved: the failures of the last run, by the number of their search within the test.
        failures: the failures of this run, keyed like `saved`.
        summaries: the texts to show if the test passes, since pytest then hides its output.
    """

    seeds: int | None = None
    seconds: float | None = None
    first_seed: int = 1
    processes: int = 1
    status: Callable[[str], None] | None = None
    log: Callable[[str], None] = _to_stderr
    new_folder: Callable[[], Path] = _temporary_folder
    saved: dict[str, str] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)
    summaries: list[str] = field(default_factory=list)
    searches: int = 0

    def say(self, text: str) -> None:
        print(text)
        self.summaries.append(text)


_in_use: list[Settings] = []


def current() -> Settings:
    """Return the settings of the running test, or else the defaults."""
    return _in_use[-1] if _in_use else Settings()


@contextlib.contextmanager
def using(settings: Settings) -> Iterator[Settings]:
    _in_use.append(settings)
    try:
        yield settings
    finally:
        _in_use.pop()
