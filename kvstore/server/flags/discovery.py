"""The flags of v3 discovery, and their conflicts with other ways to name the first members."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore.server.config.config import ConfigError, Discovery
from kvstore.server.flags.values import Settings

if TYPE_CHECKING:
    from kvstore.server.flags.settings import Reader

_PREFIX = "discovery-"


def read_discovery(settings: Settings, read: Reader) -> Discovery | None:
    """Return how to discover the cluster, or None if its members are given.

    Raises:
        ConfigError: as in etcd, if half of a pair of flags is missing or two ways are combined.
    """
    endpoints = read.texts(_PREFIX + "endpoints")
    token = read.text(_PREFIX + "token")
    if bool(token) != bool(endpoints):
        raise ConfigError("both --discovery-token and --discovery-endpoints must be set")
    if not endpoints:
        return None
    if any(not endpoint.strip() for endpoint in endpoints):
        raise ConfigError("--discovery-endpoints must not contain empty endpoints")
    if settings.values.get("initial-cluster"):
        raise ConfigError(
            "multiple discovery or bootstrap flags are set. "
            'Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv"'
        )
    cert = read.text(_PREFIX + "cert")
    key = read.text(_PREFIX + "key")
    if bool(cert) != bool(key):
        raise ConfigError("--discovery-cert and --discovery-key must be set together")
    return Discovery(
        token=token,
        endpoints=tuple(dict.fromkeys(endpoint.strip() for endpoint in endpoints)),
        dial_timeout=read.seconds(_PREFIX + "dial-timeout"),
        command_timeout=read.seconds(_PREFIX + "request-timeout"),
        keepalive_time=read.seconds(_PREFIX + "keepalive-time"),
        keepalive_timeout=read.seconds(_PREFIX + "keepalive-timeout"),
        insecure_transport=read.switch(_PREFIX + "insecure-transport"),
        cert=cert,
        key=key,
        cacert=read.text(_PREFIX + "cacert"),
        user=read.text(_PREFIX + "user"),
        password=read.text(_PREFIX + "password"),
    )
