"""Temporary directories that do not outlive this process, even if it is killed."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

from kvstore.cluster.processes.watchdog import WATCHDOG


@contextlib.contextmanager
def scratch_directory(prefix: str, parent: Path | None = None) -> Iterator[Path]:
    path = os.path.abspath(tempfile.mkdtemp(prefix=prefix, dir=parent))
    WATCHDOG.add(path)
    try:
        yield Path(path)
    finally:
        shutil.rmtree(path, ignore_errors=True)
        WATCHDOG.discard(path)
