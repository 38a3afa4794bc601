"""Flags that act once, between opening the data directory and serving it."""

import logging
import time
from collections.abc import Callable
from typing import Final

from kvstore.server.bootstrap.datadir import DataDirError, State, has_data
from kvstore.server.bootstrap.defrag import pack
from kvstore.server.bootstrap.force_new_cluster import default_bump, force
from kvstore.server.bootstrap.join import JoinError
from kvstore.server.bootstrap.memory import MlockFailed, lock_memory
from kvstore.server.config.config import Config, ConfigError, DiscoveryFailed
from kvstore.server.identity.advice import FORCED_BEFORE
from kvstore.server.storage.backend.contract import Backend
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.errors import CopyFailed, StorageError
from kvstore.server.storage.wal.log import Wal

log = logging.getLogger("server")

MEGABYTE: Final = 1024 * 1024


REFUSALS: Final = (
    DataDirError,
    StorageError,
    ConfigError,
    JoinError,
    MlockFailed,
    DiscoveryFailed,
)
"""Expected startup errors, whose message is enough to explain them."""


def find_cluster(config: Config) -> Config:
    """Return the configuration with the cluster that discovery finds, if this member needs it.

    Raises DiscoveryFailed, ConfigError.
    """
    if has_data(config):
        log.warning("discovery token is ignored since cluster already initialized")
        return config
    # Imported late, so that a server that needs no discovery starts without grpcio.
    from kvstore.server.bootstrap.discovery import discover

    return discover(config)


def apply_flags(
    config: Config, state: State, wal: Wal, unix_time: Callable[[], float] = time.time
) -> State:
    """Carry out the flags that act once; return the state to start from.

    Raises StorageError, MlockFailed, DataDirError.
    """
    if state.identity.forced:
        log.warning("%s", FORCED_BEFORE)
    elif config.force_new_cluster:
        bump = config.bump_revision
        state = force(state, wal, default_bump(state, unix_time()) if bump is None else bump)
    if config.bootstrap_defrag_megabytes:
        _defragment(state.backend, config.bootstrap_defrag_megabytes * MEGABYTE)
    if state.backend.capacity < config.quota_backend_bytes:
        log.warning(
            "the address space (ulimit -v) limits the database to less than its quota",
            extra={"limit-bytes": state.backend.capacity},
        )
    if config.unsafe_no_fsync:
        _stop_syncing(state.backend, wal)
    if config.memory_mlock:
        lock_memory()
    return state


def _stop_syncing(backend: Backend, wal: Wal) -> None:
    """Turn syncs off. Call this last, so that a migration or a first start is still durable."""
    log.warning(
        "--unsafe-no-fsync is set: a power cut or a crash of the operating system can destroy this"
        " member's data, including old writes. Use the flag only for data that you can throw away"
    )
    assert isinstance(backend, LmdbBackend)
    backend.stop_syncing()
    wal.stop_syncing()


def _defragment(backend: Backend, threshold: int) -> None:
    """Pack the backend if that frees `threshold` bytes. Skip it if the disk is too full."""
    size = backend.size()
    used = backend.size_in_use()
    fields = {"size": size, "size-in-use": used, "threshold": threshold}
    if size - used < threshold:
        log.info("Skipping defragmentation", extra=fields)
        return
    try:
        pack(backend)
    except CopyFailed as error:
        log.warning("failed to defragment: %s", error)
        return
    log.info("defragmented", extra={**fields, "size": backend.size(), "size-before": size})
