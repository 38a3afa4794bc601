"""The pytest plugin. Each fixture is a `kvstore.testing.Cluster` that is already serving.

``etcd`` (one member) and ``etcd_cluster`` (three) are new for each test. ``shared_etcd`` and
``shared_etcd_cluster`` last for the session, and are healed and emptied between tests. A marker
sets their options::

    @pytest.mark.etcd(size=5, flags=["--quota-backend-bytes=1000000"])

``control_plane`` is Kubernetes on a new cluster of three. It has a marker too::

    @pytest.mark.control_plane(nodes=2)

During the test, etcdctl's variables lead to its cluster, unless the marker has
``environment=False``. A client that has found another cluster by itself raises RuntimeError.

Every pytest run in the environment loads this module. So it imports the rest of the package only
inside fixtures, and uses nothing newer than pytest 8.4.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Callable, Generator, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pytest

from kvstore.system import needs_posix
from kvstore.testing.simulation import plugin as simulation

if TYPE_CHECKING:
    from kvstore.cluster.cluster import Cluster
    from kvstore.cluster.kubernetes.control_plane import ControlPlane
    from kvstore.testing.fixtures.lifetimes import Pool

OPTIONS: Final = (
    "size",
    "flags",
    "program",
    "links",
    "client_links",
    "call_faults",
    "tls",
    "users",
    "import_file",
    "environment",
)
"""Options of the marker. All but the last are passed to `Cluster`."""

_REPORTS: Final = pytest.StashKey[dict[str, Callable[[], str]]]()
"""The reports of a test's clusters, by fixture name."""
_FAILED: Final = pytest.StashKey[bool]()
_CLUSTERS: Final = pytest.StashKey[list["Cluster"]]()
_USED: Final = pytest.StashKey[list["Cluster"]]()
"""Like `_CLUSTERS`, but a cluster stays while the test's other fixtures are torn down."""


def pytest_addoption(parser: pytest.Parser) -> None:
    simulation.add_options(parser)


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(simulation)
    config.addinivalue_line("markers", f"etcd({', '.join(OPTIONS)}): options of the etcd fixtures")
    config.addinivalue_line("markers", "control_plane(nodes): options of the fixture control_plane")


@pytest.hookimpl(hookwrapper=True, tryfirst=True)  # outermost, so it sees xfail's verdict
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the faults and the members' logs to the report of a failure."""
    outcome = yield
    if _REPORTS not in item.stash:
        return
    report = outcome.get_result()
    if report.failed:
        item.stash[_FAILED] = True
        for name, text in item.stash[_REPORTS].items():
            report.sections.append((f"{name}: faults and logs", text()))
    if report.when == "teardown":
        del item.stash[_REPORTS]
        item.stash[_FAILED] = False  # the test may be run again


@pytest.fixture
def etcd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """A new, running `Cluster` of one member. ``etcd.endpoints[0]`` is its address."""
    yield from _serving(request, tmp_path, 1)


@pytest.fixture
def etcd_cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """A new, running `Cluster` of three members. The network links between them can be cut."""
    yield from _serving(request, tmp_path, 3)


@pytest.fixture
def shared_etcd(request: pytest.FixtureRequest, _etcd_pool: Pool) -> Iterator[Cluster]:
    """Like `etcd`, but shared. Each test starts with no faults, and only imported keys."""
    with _etcd_pool.borrow(_options(request, 1), partial(_reporting, request)) as cluster:
        _export(request, cluster)
        yield cluster


@pytest.fixture
def shared_etcd_cluster(request: pytest.FixtureRequest, _etcd_pool: Pool) -> Iterator[Cluster]:
    """Like `etcd_cluster`, but shared in the same way as `shared_etcd`."""
    with _etcd_pool.borrow(_options(request, 3), partial(_reporting, request)) as cluster:
        _export(request, cluster)
        yield cluster


@pytest.fixture
def control_plane(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ControlPlane]:
    """A running `ControlPlane` with ``request_faults=True``, backed by a three-member cluster.

    During the test, the environment variable KUBECONFIG names the control plane's kubeconfig file.
    """
    from kvstore.cluster.kubernetes import programs
    from kvstore.cluster.kubernetes.control_plane import ControlPlane

    programs.require(programs.APISERVER)
    marker = request.node.get_closest_marker("control_plane") or pytest.mark.control_plane.mark
    if marker.args or set(marker.kwargs) - {"nodes"}:
        raise pytest.UsageError("@pytest.mark.control_plane takes only nodes, such as nodes=2")
    with (
        contextlib.contextmanager(_serving)(request, tmp_path, 3, call_faults=True) as cluster,
        ControlPlane(cluster, request_faults=True, **marker.kwargs) as plane,
    ):
        plane.start()
        _lead_to(request, plane.environment)
        reports = request.node.stash[_REPORTS]
        reports["Kubernetes"] = plane.report
        yield plane
        text = plane.report()
        reports["Kubernetes"] = lambda: text


@pytest.fixture(autouse=True)
def _etcd_variables(request: pytest.FixtureRequest) -> None:
    """Act before the test's other fixtures, so that none reaches the developer's cluster."""
    # Another plugin or the project may have a fixture of the same name.
    definitions = getattr(getattr(request.node, "_fixtureinfo", None), "name2fixturedefs", {})
    names = []
    for name in ("etcd", "etcd_cluster", "shared_etcd", "shared_etcd_cluster", "control_plane"):
        for fixture in definitions.get(name, ())[-1:]:
            if fixture.func.__module__ == __name__ or name in fixture.argnames:
                if why := needs_posix(f"the fixture {name}"):
                    pytest.fail(why, pytrace=False)
                names.append(name)
    if names:
        _export(request, None)
    if "control_plane" in names:
        from kvstore.testing.fixtures.variables import KUBECONFIG_TOO_EARLY

        _lead_to(request, {"KUBECONFIG": KUBECONFIG_TOO_EARLY})


@pytest.fixture(scope="session")
def _etcd_pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pool]:
    from kvstore.testing.fixtures.lifetimes import Pool

    with contextlib.closing(Pool(tmp_path_factory.getbasetemp())) as pool:
        yield pool


def _serving(
    request: pytest.FixtureRequest, tmp_path: Path, size: int, **defaults: Any
) -> Iterator[Cluster]:
    from kvstore.testing.fixtures.lifetimes import temporary

    options = defaults | _options(request, size)
    directory = tmp_path / "etcd"
    if directory.exists():  # another fixture or the test has created it
        directory = Path(tempfile.mkdtemp(prefix="etcd-", dir=tmp_path))
    failed = partial(request.node.stash.get, _FAILED, False)
    with temporary(directory, options, keep_data=failed) as cluster, _reporting(request, cluster):
        cluster.start()
        _export(request, cluster)
        yield cluster


def _export(request: pytest.FixtureRequest, cluster: Cluster | None) -> None:
    """Point etcdctl's variables at the test's cluster, and away from the developer's own."""
    from kvstore.cluster.processes.no_proxy import exemptions
    from kvstore.testing.fixtures.variables import variables_of, yielding_to_flags

    if _USED not in request.node.stash:
        _refuse_strays(request.node)
    clusters = request.node.stash.setdefault(_CLUSTERS, [])
    if cluster is not None:
        request.node.stash[_USED].append(cluster)
        clusters.append(cluster)
        request.addfinalizer(partial(clusters.remove, cluster))
    # Share the test's monkeypatch: two instances could undo in the wrong order and leak a variable.
    patch: pytest.MonkeyPatch = request.getfixturevalue("monkeypatch")
    _set_variables(patch, exemptions(os.environ))
    marker = request.node.get_closest_marker("etcd")
    if marker is not None and not marker.kwargs.get("environment", True):
        return
    variables = variables_of(clusters)
    _lead_to(request, variables)
    popen = subprocess.Popen
    if isinstance(popen, type):  # the test may have replaced it with a mock
        patch.setattr(popen, "__init__", yielding_to_flags(popen.__init__, variables))


def _refuse_strays(test: pytest.Item) -> None:
    """Until the test has ended, let clients without endpoints use only its clusters."""
    from kvstore.testing.fixtures.strays import refusing_strays

    stack = contextlib.ExitStack()
    test.addfinalizer(stack.close)
    used = test.stash.setdefault(_USED, [])
    stack.callback(test.stash.__delitem__, _USED)  # the test may be run again
    stack.enter_context(refusing_strays(partial(_endpoints_of, used)))


def _endpoints_of(clusters: list[Cluster]) -> list[str]:
    return [endpoint for cluster in clusters for endpoint in cluster.endpoints]


def _lead_to(request: pytest.FixtureRequest, variables: Mapping[str, str]) -> None:
    """Set a cluster's variables for the test, and for the processes that work for it."""
    from kvstore.testing.fixtures import children
    from kvstore.testing.fixtures.variables import redirect_kubernetes_clients

    patch: pytest.MonkeyPatch = request.getfixturevalue("monkeypatch")
    _set_variables(patch, variables)
    if "KUBECONFIG" in variables:
        redirect_kubernetes_clients(variables["KUBECONFIG"], patch.setattr)
    own_endpoints = partial(_endpoints_of, request.node.stash[_USED])
    patch.setattr(children.STATE, "own_endpoints", own_endpoints)
    # This lasts for the session, because later tests must get their workers back as they were.
    if not children.STATE.is_leading:
        stack = contextlib.ExitStack()
        request.config.add_cleanup(stack.close)
        children.lead_children(stack)


def _set_variables(patch: pytest.MonkeyPatch, variables: Mapping[str, str]) -> None:
    from kvstore.cluster.processes.environment import child_environment

    for name in os.environ.keys() - child_environment(variables, under_test=True).keys():
        patch.delenv(name)
    for name, value in variables.items():
        patch.setenv(name, value)


@contextlib.contextmanager
def _reporting(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[None]:
    reports = request.node.stash.setdefault(_REPORTS, {})
    reports[request.fixturename] = cluster.report
    try:
        yield
    finally:
        # Failures of set-up and teardown are reported after the logs have been deleted.
        text = cluster.report()
        reports[request.fixturename] = lambda: text


def _options(request: pytest.FixtureRequest, size: int) -> dict[str, Any]:
    """Return the cluster's options. Raises pytest.UsageError naming an unknown one."""
    marker = request.node.get_closest_marker("etcd")
    if marker is None:
        return {"size": size}
    hint = f"it takes {', '.join(OPTIONS)}"
    if marker.args:
        raise pytest.UsageError(f"@pytest.mark.etcd: {marker.args[0]!r} has no name; {hint}")
    for name in marker.kwargs:
        if name not in OPTIONS:
            raise pytest.UsageError(f"@pytest.mark.etcd: there is no option {name!r}; {hint}")
    options: dict[str, Any] = {"size": size, **marker.kwargs}
    options.pop("environment", None)
    if "import_file" in options:  # a shared cluster fits only if the file still has the same keys
        from kvstore.transfer.key_file import KeyFile

        options["import_file"] = KeyFile.read(marker.kwargs["import_file"])
    return options
