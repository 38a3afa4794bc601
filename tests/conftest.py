"""What all tests share: how many run at a time, in which order, and how members are started."""

from __future__ import annotations

import contextlib
import gc
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from kvstore.testing import processes
from tests.harness.launcher import Launcher

pytest_plugins = ["tests.harness.cpu_times"]

TESTS = Path(__file__).parent
LONG_FOLDERS = ("clients", "jepsen", "kube", "ui")
"""All that is in them is marked as long."""
# No result may depend on chance, or on how busy a machine is. `make test-long` is thorough.
settings.register_profile(
    "quick",
    max_examples=30,
    derandomize=True,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("thorough", settings.get_profile("quick"), max_examples=300)
settings.load_profile("quick")
LONGEST = (
    "test_under_all_faults_and_all_workloads_every_promise_is_kept",
    "test_promises_hold_under_faults",
)
"""They take minutes, so each is the first test of a worker."""


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    """Two workers a core: tests of real processes mostly wait."""
    return 2 * (os.cpu_count() or 1)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare each worker of a short run the imports of the long folders."""
    is_long = collection_path.name in LONG_FOLDERS and collection_path.parent == TESTS
    return (is_long and config.getoption("markexpr") == "not long") or None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> Iterator[None]:
    """Mark the long folders; once tests are chosen by their marks, put the longest ones first."""
    folders = tuple(f"{TESTS / folder}{os.sep}" for folder in LONG_FOLDERS)
    for item in items:
        if str(item.path).startswith(folders):
            item.add_marker(pytest.mark.long)
    yield
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", 1))
    for number, item in enumerate([item for item in items if item.name in LONGEST]):
        items.remove(item)
        items.insert(number * (len(items) // workers), item)  # where a worker's share begins


@pytest.fixture(scope="session", autouse=True)
def launcher() -> Iterator[Launcher]:
    """Fork the members of every `kvstore.testing.Cluster`."""
    with contextlib.closing(Launcher()) as launcher, pytest.MonkeyPatch.context() as patch:
        patch.setattr(processes, "ProcessGroup", launcher)
        yield launcher


@pytest.fixture
def real_starts(launcher: Launcher, monkeypatch: pytest.MonkeyPatch) -> None:
    """Start members as a user does, in a test of starting or of upgrades."""
    monkeypatch.setattr(launcher, "enabled", False)


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector, or it takes a quarter of the time."""
    gc.collect()
    gc.freeze()


def pytest_configure(config: pytest.Config) -> None:
    gc.set_threshold(10_000)  # as in a member
    # Started in the background by a shell they ignore Ctrl-C, and so would all that they start.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
