"""The pytest plugin: fixtures ``etcd`` (one node) and ``etcd_cluster`` (three), new for each test.

Both are a `kvstore.testing.Cluster` that is already serving. A marker sets its options::

    @pytest.mark.etcd(size=5, flags=["--quota-backend-bytes=1000000"])
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from kvstore.testing.cluster import Cluster

OPTIONS: Final = ("size", "flags", "program", "links", "client_links", "tls", "users")
"""Options of the marker; see `Cluster`."""


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"etcd({', '.join(OPTIONS)}): options of the etcd fixtures")


@pytest.fixture
def etcd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """One serving node; ``etcd.endpoints[0]`` is its address."""
    yield from _serving(request, tmp_path, 1)


@pytest.fixture
def etcd_cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """Three serving nodes, with links that can be cut."""
    yield from _serving(request, tmp_path, 3)


def _serving(request: pytest.FixtureRequest, tmp_path: Path, size: int) -> Iterator[Cluster]:
    marker = request.node.get_closest_marker("etcd")
    wanted: dict[str, Any] = {"size": size, **(_options(marker) if marker is not None else {})}
    with Cluster(wanted.pop("size"), tmp_path / "etcd", **wanted) as cluster:
        cluster.start()
        yield cluster


def _options(marker: pytest.Mark) -> dict[str, Any]:
    """Return the marker's options. Raises pytest.UsageError naming an unknown one."""
    known = f"it takes {', '.join(OPTIONS)}"
    if marker.args:
        raise pytest.UsageError(f"@pytest.mark.etcd: {marker.args[0]!r} has no name; {known}")
    for name in marker.kwargs:
        if name not in OPTIONS:
            raise pytest.UsageError(f"@pytest.mark.etcd: there is no option {name!r}; {known}")
    return dict(marker.kwargs)
