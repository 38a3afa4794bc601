"""Flags that act once, between opening the data directory and serving it."""

from __future__ import annotations

import logging
from typing import Final

from kvstore.server.bootstrap.datadir import DataDirError, State, has_data
from kvstore.server.bootstrap.defrag import pack
from kvstore.server.bootstrap.force_new_cluster import (
    begin_cluster_incarnation,
    require_lost_quorum,
    stand_alone,
)
from kvstore.server.bootstrap.join import JoinError
from kvstore.server.bootstrap.memory import MlockFailed, lock_memory
from kvstore.server.config.config import Config, ConfigError, DiscoveryFailed
from kvstore.server.config.urls import same_addresses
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


def apply_flags(config: Config, state: State, wal: Wal) -> State:
    """Carry out the flags that act once; return the state to start from.

    Raises StorageError, MlockFailed, DataDirError, JoinError.
    """
    identity = state.identity
    if config.force_new_cluster and state.fresh:
        log.warning(
            "--force-new-cluster found no data in %s, so this member begins empty; if it has run"
            " before, stop it and check that its disk is mounted",
            config.data_dir,
        )
    elif config.force_new_cluster:
        require_lost_quorum(config, state)
        state = stand_alone(begin_cluster_incarnation(state), wal)
    elif config.join is not None and not state.fresh:
        # Imported late, so that other starts need no grpcio.
        from kvstore.server.bootstrap.self_join import check_own_cluster

        check_own_cluster(config, state.cluster, state.member_id, identity)
    elif identity.cluster_incarnation is None and identity.seed:
        _check_restored_members(config, state)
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


def _check_restored_members(config: Config, state: State) -> None:
    """Warn or raise DataDirError if a member was restored alone, but its flags list peers."""
    if len(state.cluster.members) > 1 or len(config.initial_cluster) == 1:
        return
    text = (
        f"{config.data_dir} was restored as a cluster of one, but --initial-cluster names"
        f" {len(config.initial_cluster)} members. For one cluster of them all, move it aside, and"
        " restore each with its --name, --initial-advertise-peer-urls and --initial-cluster"
    )
    restored_urls = state.cluster.members[state.member_id].peer_urls
    if not same_addresses(restored_urls, config.initial_advertise_peer_urls):
        raise DataDirError(f"{text}. To serve it alone, start it once with --force-new-cluster")
    log.warning("%s", text)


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
