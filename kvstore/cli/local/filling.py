"""Lets a start import, reset or restore before any client can connect."""

import argparse
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path

from kvstore.cli.local import contents, directory, repair_options, restore, swap
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.contents import Contents
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.reset import Reset
from kvstore.cli.local.supervisor import Supervisor


class Filling:
    """The data with which one run begins."""

    def __init__(self, options: argparse.Namespace, data_dir: Path) -> None:
        self._options = options
        self._data_dir = data_dir
        self._file: Path | None = getattr(options, "import")
        self._has_source = bool(self._file or options.users)

    @cached_property
    def _reset(self) -> Reset:
        """Read only when needed: a bad file must not keep an existing cluster from starting."""
        return Reset.read(self._data_dir, self._file, dict(self._options.users))

    def check_new(self, *, only_resets: bool) -> None:
        """Check what a new cluster is to begin with, before anything is created."""
        if self._options.restore or directory.has_run(self._data_dir):
            return
        has_source = self._reset.keys.name or self._reset.users
        if only_resets and (self._options.ephemeral or not has_source):
            raise LocalError(
                f"there is nothing to reset, because no cluster is in {self._data_dir.absolute()}."
                " Use the same folder, --data-dir and --tls as for its start"
            )

    def run(
        self,
        cluster: LocalCluster,
        supervisor: Supervisor,
        repairs: RepairOptions | None,
        layout: Mapping[str, object],
    ) -> bool:
        """Return whether there was anything to do. The members are then stopped again."""
        options = self._options
        data_dir = self._data_dir
        if options.restore:
            consent = RepairOptions(is_agreed=options.yes)
            restore.ask(cluster, options.restore, consent, supervisor.confirm)
            restore.restore(cluster, options.restore, layout)
            return True
        unfinished = Contents.load(data_dir).unfinished
        if any((path / contents.FILE).exists() for path in swap.unfinished(data_dir)):
            unfinished = "restore"  # the start finishes it
        if unfinished == "reset" and not options.reset:
            raise LocalError(
                "a reset has not finished, so only some keys have changed. To finish it, add"
                f" --reset. To serve the keys as they are, delete {data_dir / contents.FILE}"
            )
        is_new = not directory.has_run(data_dir)
        if not (options.reset or unfinished == "import" or (is_new and self._has_source)):
            return False
        reset = self._reset
        login = repairs or repair_options.from_arguments(options)
        if is_new:
            reset.begin(data_dir, is_new=True)
        elif unfinished != "import":
            reset.ask(data_dir, login, supervisor.confirm)
        with cluster.hidden():
            supervisor.bring_up(repairs)
            reset.run(cluster, login)
        return True
