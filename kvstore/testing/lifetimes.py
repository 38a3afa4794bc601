"""How long the fixtures' clusters and their data live: for one test, or for a session."""

from __future__ import annotations

import contextlib
import copy
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from kvstore.testing.baseline import Baseline, NotRestored
from kvstore.testing.cluster import Cluster
from kvstore.testing.watchdog import WATCHDOG

IDLE_CLUSTERS: Final = 3
"""Shared clusters that keep running between tests; the least recently used one is closed."""

Options = dict[str, Any]
Reporting = Callable[[Cluster], contextlib.AbstractContextManager[None]]
"""While its context is open, the cluster appears in the report of a failure."""


@contextlib.contextmanager
def temporary(
    directory: Path, options: Options, keep_data: Callable[[], bool] = lambda: False
) -> Iterator[Cluster]:
    """Yield a cluster that is not yet started. Afterwards close it and delete `directory`."""
    path = str(directory.absolute())
    WATCHDOG.add(path)
    try:
        with contextlib.closing(Cluster(directory=directory, **options)) as cluster:
            cluster._disposable = True
            cluster._sets_no_proxy = False  # the plugin does, for one test at a time
            yield cluster
    finally:
        if not keep_data():
            shutil.rmtree(path, ignore_errors=True)
        WATCHDOG.discard(path)


class Pool:
    """Running clusters, each reused by the tests that ask for the same options."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._idle: list[tuple[Options, Baseline, contextlib.ExitStack]] = []

    @contextlib.contextmanager
    def borrow(
        self, options: Options, reporting: Reporting = lambda _: contextlib.nullcontext()
    ) -> Iterator[Cluster]:
        """Yield a healthy, empty cluster. Afterwards close the clients that it has made."""
        try:
            baseline, cleanup = self._reuse(options) or self._start(options, reporting)
        except NotRestored as error:
            baseline, cleanup = self._start(options, reporting)
            baseline.cluster._journal.record(f"replaces an earlier test's cluster: {error}")
        entry = (copy.deepcopy(options), baseline, cleanup)
        try:
            with reporting(baseline.cluster):
                yield baseline.cluster
        finally:
            self._idle.append(entry)
            baseline.cluster._clients_made.close()
            if len(self._idle) > IDLE_CLUSTERS:
                self._idle.pop(0)[2].close()

    def close(self) -> None:
        """Close all clusters and delete their data."""
        while self._idle:
            self._idle.pop()[2].close()

    def _reuse(self, options: Options) -> tuple[Baseline, contextlib.ExitStack] | None:
        for index, (its_options, baseline, cleanup) in enumerate(self._idle):
            if its_options == options:
                del self._idle[index]
                with cleanup:
                    baseline.restore()
                    return baseline, cleanup.pop_all()
        return None

    def _start(
        self, options: Options, reporting: Reporting
    ) -> tuple[Baseline, contextlib.ExitStack]:
        with contextlib.ExitStack() as cleanup:
            directory = Path(tempfile.mkdtemp(prefix="etcd-", dir=self._directory))
            cluster = cleanup.enter_context(temporary(directory, options))
            with reporting(cluster):
                cluster.start()
                return Baseline(cluster), cleanup.pop_all()
