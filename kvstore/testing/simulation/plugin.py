"""pytest's options, cache, progress line and summary for `simulate`. `testing.plugin` loads it."""

import argparse
import hashlib
import os
import secrets
import sys
import textwrap
from collections.abc import Generator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Final

import pytest

from kvstore.testing.simulation.settings import Settings, using

SECTION: Final = "simulate"
_SETTINGS: Final = pytest.StashKey[Settings]()
_FIRST_SEED: Final = pytest.StashKey[int]()
_MAX_RANDOM_SEED: Final = 1_000_000_000


def add_options(parser: pytest.Parser) -> None:
    add = parser.getgroup("simulate", "kvstore.testing.simulate").addoption
    add("--simulate-seeds", type=_count, metavar="N", help="number of seeds to run per test")
    add(
        "--simulate-seconds",
        type=_seconds,
        metavar="S",
        help="run each test with as many seeds as fit into S seconds",
    )
    add(
        "--simulate-start",
        type=_start,
        default=1,
        metavar="SEED",
        help="first seed to run: a number, or 'random' (default: 1)",
    )
    add(
        "--simulate-jobs",
        type=_jobs,
        default=1,
        metavar="N",
        help="number of processes that run a test's seeds, or 'auto' for one per CPU (default: 1)",
    )


def _whole_number(text: str, minimum: int, other: str = "") -> int:
    if not (text.isascii() and text.isdecimal()) or int(text) < minimum:
        raise argparse.ArgumentTypeError(f"expected a whole number from {minimum}{other}: {text!r}")
    return int(text)


def _count(text: str) -> int:
    return _whole_number(text, 1)


def _start(text: str) -> int | None:
    return None if text == "random" else _whole_number(text, 0, ", or random")


def _seconds(text: str) -> float:
    from kvstore.text.quantities import seconds  # late, because every pytest run loads this module

    return seconds(text)


def _jobs(text: str) -> int:
    return (os.cpu_count() or 1) if text == "auto" else _whole_number(text, 1, ", or auto")


def pytest_configure(config: pytest.Config) -> None:
    start = getattr(config, "workerinput", {}).get(SECTION, config.getoption("simulate_start", 1))
    config.stash[_FIRST_SEED] = secrets.randbelow(_MAX_RANDOM_SEED) if start is None else start


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Pass the first seed to an xdist worker, so that all workers share a random start."""
    node.workerinput[SECTION] = node.config.stash[_FIRST_SEED]


def pytest_report_header(config: pytest.Config) -> list[str]:
    is_random = config.getoption("simulate_start", 1) is None
    return [f"simulate: --simulate-start={config.stash[_FIRST_SEED]}"] if is_random else []


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any]:
    config = item.config
    cache = getattr(item.config, "cache", None)
    key = f"kvstore/simulate/{hashlib.sha256(item.nodeid.encode(errors='replace')).hexdigest()}"
    saved = cache.get(key, {}) if cache is not None else {}
    item.stash[_SETTINGS] = settings = Settings(
        seeds=config.getoption("simulate_seeds", None),
        seconds=config.getoption("simulate_seconds", None),
        first_seed=config.stash[_FIRST_SEED],
        processes=config.getoption("simulate_jobs", 1),
        status=partial(_show, config) if _can_overwrite(config) else None,
        log=partial(_log, item),
        saved=saved if isinstance(saved, dict) else {},
    )
    # A hook cannot request the fixture tmp_path_factory. `-p no:tmpdir` removes the factory.
    if (factory := getattr(config, "_tmp_path_factory", None)) is not None:
        settings.new_folder = partial(factory.mktemp, "simulate-")
    with using(settings):
        outcome = yield
    # Save failures only if the test failed, as it may expect them. An interrupted test keeps its
    # cache.
    keep = settings.failures if outcome.excinfo is not None else {}
    if cache is not None and settings.searches and keep != saved and (keep or not outcome.excinfo):
        cache.set(key, keep)


def _terminal(config: pytest.Config) -> Any:
    """Return pytest's reporter, or None if the user cannot see its output."""
    is_xdist_worker = hasattr(config, "workerinput")
    return None if is_xdist_worker else config.pluginmanager.get_plugin("terminalreporter")


def _can_overwrite(config: pytest.Config) -> bool:
    terminal = _terminal(config)
    return terminal is not None and bool(terminal.isatty) and os.getenv("TERM") != "dumb"


def _uncaptured(config: pytest.Config) -> AbstractContextManager[object]:
    capture = config.pluginmanager.get_plugin("capturemanager")
    return nullcontext() if capture is None else capture.global_and_fixture_disabled()


def _show(config: pytest.Config, text: str) -> None:
    """Show progress after pytest's own, then move the cursor back so that it gets overwritten."""
    writer = config.get_terminal_writer()
    text = f" {text}"[: max(0, writer.fullwidth - writer.width_of_current_line - 1)].rstrip()
    with _uncaptured(config):
        print(f"{text}\x1b[K" + "\b" * len(text), end="", flush=True)


def _log(item: pytest.Item, text: str) -> None:
    """Write a whole line between the lines of pytest."""
    line = f"{item.nodeid}: {text}"
    with _uncaptured(item.config):
        if (terminal := _terminal(item.config)) is None:
            # An xdist worker shares only stderr with the main process, which may be in mid-line.
            print(f"\n{line}", file=sys.stderr, flush=True)
            return
        terminal.ensure_newline()  # pytest then repeats the name before the test's result
        if item.config.get_terminal_writer().width_of_current_line:  # the dots of -q
            terminal.line("")
        terminal.line(line)
        terminal.flush()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Attach the summary as a report section, which also reaches xdist's main process."""
    outcome = yield
    if (settings := item.stash.get(_SETTINGS, None)) is not None:
        del item.stash[_SETTINGS]
        if settings.summaries:
            outcome.get_result().sections.append((SECTION, "\n".join(settings.summaries)))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Print the summaries of the passed tests. With -s, they have been printed already."""
    captured = config.getoption("capture", "") != "no"
    reports = terminalreporter.stats.get("passed", []) if captured else []
    summaries = [(r.nodeid, text) for r in reports for name, text in r.sections if name == SECTION]
    if summaries:
        terminalreporter.section(SECTION)
    for test, text in summaries:
        terminalreporter.line(f"{test}\n{textwrap.indent(text, '  ')}")
