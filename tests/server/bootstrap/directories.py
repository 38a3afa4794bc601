"""Data directories, opened as a starting member opens them."""

from __future__ import annotations

from pathlib import Path

from kvstore.server.bootstrap import datadir
from kvstore.server.config.config import Config


def config_for(folder: Path) -> Config:
    return Config(
        name="m1", data_dir=str(folder), initial_cluster=(("m1", ("http://localhost:2380",)),)
    )


def opened(config: Config) -> datadir.State:
    """Open the state of a member; its log is closed again."""
    state, wal = datadir.open_state(config)
    wal.close()
    return state


def started(config: Config) -> None:
    """Leave behind what a first start makes."""
    opened(config).backend.close()
