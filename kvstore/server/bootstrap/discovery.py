"""Bootstrap by v3 discovery: members of a new cluster find each other through another etcd cluster.

Each member registers there under a shared token and waits until the requested number of members has
done so. Those that registered first form the cluster. Keys and values are etcd's, so members of
etcd and of this server could meet under one token:

    /_etcd/registry/<token>/_config/size          the number of members, written beforehand
    /_etcd/registry/<token>/members/<id, hex>     "name=url,name=url"

This runs once, before a member has data. It blocks, because there is nothing else to serve yet.
"""

import logging
import os
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # gRPC's own log lines have another format

import grpc

from kvstore.client import Client, InvalidSetting, prefix_end
from kvstore.client.connecting import client_of
from kvstore.client.settings import from_flags
from kvstore.server.config.config import (
    Config,
    ConfigError,
    Discovery,
    DiscoveryFailed,
    parse_initial_cluster,
)
from kvstore.server.membership.ids import compute_member_id

log = logging.getLogger("discovery")

PREFIX: Final = "/_etcd/registry"
MAX_BACKOFF_S: Final = 256.0
"""Longest pause before the discovery service is asked again, seconds. Retries never end."""
FIRST_BACKOFF_S: Final = 2.0


def discover(config: Config) -> Config:
    """Register this member and return the configuration with the cluster that has formed.

    Raises:
        DiscoveryFailed: the token has no size, or its cluster is full without this member.
        ConfigError: another member has registered an invalid URL.
    """
    discovery = config.discovery
    assert discovery is not None
    urls = config.initial_advertise_peer_urls
    member_id = compute_member_id(urls, discovery.token)
    registry = Registry(discovery)
    try:
        text = registry.join(f"{member_id:x}", ",".join(f"{config.name}={url}" for url in urls))
    finally:
        registry.close()
    try:
        cluster = parse_initial_cluster(text)
    except ConfigError as error:
        raise ConfigError(f"discovery: invalid peer URL: {error}") from None
    log.info("discovery joined cluster successfully", extra={"cluster": text})
    return replace(config, initial_cluster=cluster, initial_cluster_token=discovery.token)


class Registry:
    """One token's keys at the discovery service."""

    def __init__(self, discovery: Discovery) -> None:
        self._discovery = discovery
        self._prefix = f"{PREFIX}/{discovery.token}"
        self._client = _connect(discovery)
        self._backoff_s = FIRST_BACKOFF_S

    def close(self) -> None:
        self._client.close()

    def join(self, member_id: str, value: str) -> str:
        """Register and wait for the others; return the members in the form of --initial-cluster."""
        own_key = f"{self._prefix}/members/{member_id}".encode()
        size = self._retry(self._size)
        members, _ = self._retry(self._members)
        if own_key not in members and len(members) >= size:
            raise DiscoveryFailed("discovery: cluster is full")
        self._retry(lambda: self._client.put(own_key, value.encode()))
        log.info("register member itself successfully", extra={"member": value})
        while True:
            members, revision = self._retry(self._members)
            if own_key not in list(members)[:size]:
                raise DiscoveryFailed("discovery: cluster is full")
            if len(members) >= size:
                return ",".join(list(members.values())[:size])
            fields = {"cluster-size": size, "found-peers": len(members)}
            log.info("waiting for peers from discovery service", extra=fields)
            self._retry(partial(self._wait, revision))

    def _wait(self, revision: int) -> None:
        """Return once another member has registered after `revision`."""
        key = self._members_key()
        changes = self._client.watch(key, range_end=prefix_end(key), start_revision=revision + 1)
        next(change for change in changes if change.events or change.canceled)

    def _members_key(self) -> bytes:
        return f"{self._prefix}/members".encode()

    def _size(self) -> int:
        response = self._client.get(f"{self._prefix}/_config/size".encode())
        if not response.kvs:
            raise DiscoveryFailed("discovery: size key not found")
        try:
            size = int(response.kvs[0].value)
        except ValueError:
            size = 0
        if size <= 0:
            raise DiscoveryFailed("discovery: size key is bad")
        return size

    def _members(self) -> tuple[dict[bytes, str], int]:
        """Return the members in the order of their registration, and the revision seen."""
        key = self._members_key()
        response = self._client.get(key, range_end=prefix_end(key))
        members = {}
        for kv in sorted(response.kvs, key=lambda kv: kv.create_revision):
            value = kv.value.decode(errors="replace").strip()
            if "=" in value:
                members[kv.key.strip()] = value
            else:
                log.warning("invalid peer info from discovery service", extra={"info": value})
        return members, response.header.revision

    def _retry[T](self, call: Callable[[], T]) -> T:
        """Retry a call with exponential back-off until it succeeds."""
        while True:
            try:
                response = call()
            except grpc.RpcError as error:
                if error.code() is grpc.StatusCode.INVALID_ARGUMENT:  # a wrong user or password
                    raise DiscoveryFailed(f"discovery: {error.details()}") from None
                fields = {"error": str(error), "backoff": f"{self._backoff_s:g}s"}
                log.warning("retry connecting to discovery service", extra=fields)
                time.sleep(self._backoff_s)
                self._backoff_s = min(2 * self._backoff_s, MAX_BACKOFF_S)
                self._client.close()
                self._client = _connect(self._discovery)  # this also renews the auth token
                continue
            self._backoff_s = FIRST_BACKOFF_S
            return response


def _connect(discovery: Discovery) -> Client:
    """Connect to the service. Raises DiscoveryFailed if a certificate cannot be read."""
    try:
        return client_of(from_flags(discovery))
    except InvalidSetting as error:
        raise DiscoveryFailed(f"discovery: {error}") from None
    except OSError as error:
        raise DiscoveryFailed(f"discovery: open {error.filename}: {error.strerror}") from None
