"""What all tests share: how many run at a time, in which order, and how members are started."""

import contextlib
import gc
import os
import signal
import sys
import tempfile
import zlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from kvstore.cluster.processes import launch
from kvstore.system.limits import OPEN_MAX, raise_open_files
from kvstore.testing.fixtures.lifetimes import Pool
from tests.harness.launcher import Launcher

pytest_plugins = [f"tests.harness.{name}" for name in ("cpu_times", "skips", "selection", "shards")]

TESTS = Path(__file__).parent
SIZES = {
    **{TESTS / name: "medium" for name in ("e2e", "upgrade")},
    **{TESTS / name: "long" for name in ("clients", "dashboard/web", "kube", "regressions")},
}
"""Folder -> the marker that all its tests get. A test that has both markers is long."""
SHORT = "not medium and not long"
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
FIRST = (
    "simulated_cluster/test_recorded_seeds.py",
    "jepsen/rounds/test_chaos.py",
    "client/test_faults.py",
    "kube/test_apiserver.py",
    "package/test_installed.py",
    "testing/chaos/test_strict.py",
    "testing/checks/test_checks.py",
    "kube/test_sweep.py",
    "testing/simulation/test_search.py",
    "cli/repair/test_printed_steps.py",
    "testing/checks/test_incidents.py",
    "cli/repair/test_rules.py",
    "docs/test_tutorials.py",
)
"""Modules that would prolong the end of a run if they began late. Those that mostly compute
alternate with those that mostly wait."""
LAST = "simulated_cluster/test_simulator.py"
"""Its seeds use both cores while the other workers finish. Beside all other tests, they would
take a third more CPU time."""


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Short tests hardly wait, and those of real processes mostly do."""
    cores = os.cpu_count() or 1
    return cores + 1 if config.getoption("shard") else 3 * cores


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare each worker of a short run the imports of the other folders."""
    return (collection_path in SIZES and config.getoption("markexpr") == SHORT) or None


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(
    config: pytest.Config, items: list[pytest.Item]
) -> Iterator[None]:
    """Mark whole folders; once tests are chosen by their marks, order the modules."""
    for folder, size in SIZES.items():
        for item in items:
            if str(item.path).startswith(f"{folder}{os.sep}"):
                item.add_marker(size)
    yield
    if hasattr(config, "workerinput") and not config.getoption("shard"):
        items.sort(key=_place_in_run)


def _place_in_run(item: pytest.Item) -> tuple[int, int]:
    """Mix the folders: in some all tests wait, and the cores would idle while they ran together."""
    module = item.nodeid.partition("::")[0].removeprefix("tests/")
    if module in FIRST:
        return 0, FIRST.index(module)
    if module == LAST:
        return 2, 0
    return 1, zlib.crc32(module.encode())


@pytest.fixture(scope="session", autouse=True)
def launcher() -> Iterator[Launcher]:
    """Fork the members of every `kvstore.testing.Cluster`."""
    with contextlib.closing(Launcher()) as launcher, pytest.MonkeyPatch.context() as patch:
        patch.setattr(launch, "ProcessGroup", launcher)
        yield launcher


@pytest.fixture(scope="session", autouse=True)
def _no_inherited_options() -> None:
    """Keep this run's options from the runs of pytest that tests start."""
    os.environ.pop("PYTEST_ADDOPTS", None)


@pytest.fixture(scope="session", autouse=True)
def _no_inherited_cluster() -> None:
    """Keep the tests' faults from the developer's own local cluster."""
    os.environ.pop("KVSTORE_LOCAL_DIR", None)


@pytest.fixture(scope="module", autouse=True)
def _no_idle_clusters(_etcd_pool: Pool) -> Iterator[None]:
    """Let only the tests of one module share clusters: an idle one costs more than a fork."""
    yield
    _etcd_pool.close()


@pytest.fixture(scope="module", autouse=True)
def _no_dead_calls() -> Iterator[None]:
    """Collect finished gRPC calls: each keeps its closed channel dialling, five times a second."""
    yield
    _collect_and_freeze()


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A directory for Unix sockets. On macOS, `tmp_path` is longer than their limit."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        yield Path(directory)


@pytest.fixture
def real_starts(launcher: Launcher, monkeypatch: pytest.MonkeyPatch) -> None:
    """Start members as a user does, in a test of starting or of upgrades."""
    monkeypatch.setattr(launcher, "enabled", False)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    is_short_run = terminalreporter.config.getoption("markexpr") == SHORT
    if is_short_run and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        terminalreporter.line("No short test matches. `make test-long` runs the others.")


def pytest_collection_finish() -> None:
    _collect_and_freeze()


def _collect_and_freeze() -> None:
    """Hide what lives on from the garbage collector, or it takes a quarter of the time."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(trylast=True)  # after Hypothesis has loaded its profile
def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("hypothesis_seed") is not None:
        settings.register_profile("seeded", settings(), derandomize=False)
        settings.load_profile("seeded")
    if sys.platform == "darwin":
        raise_open_files(OPEN_MAX)  # from 256
        os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/tmp")  # TMPDIR is too long for sockets
    gc.set_threshold(50_000)  # rarely, as in a command
    # Started in the background by a shell they ignore Ctrl-C, and so would all that they start.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """The summaries of hundreds of simulated tests would hide the failures."""
    report.sections[:] = [each for each in report.sections if each[0] != "simulate"]
