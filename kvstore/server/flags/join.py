"""The flags with which a member joins a running cluster by itself."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore.server.config.config import ConfigError, Join

if TYPE_CHECKING:
    from kvstore.server.flags.settings import Reader


def read_join(read: Reader) -> Join | None:
    """Return how to join, or None without ``--join``. Raises ConfigError."""
    endpoints = tuple(filter(None, map(str.strip, read.texts("join"))))
    if not endpoints:
        if read.switch("join-replace"):
            raise ConfigError("--join-replace needs --join")
        return None
    if read.text("discovery-token"):
        raise ConfigError("--join and --discovery-token cannot be used together")
    cert = read.text("join-cert")
    key = read.text("join-key")
    if bool(cert) != bool(key):
        raise ConfigError("--join-cert and --join-key must be set together")
    user = read.text("join-user")
    if user and ":" not in user:  # there is no --join-password
        raise ConfigError("--join-user must be NAME:PASSWORD")
    return Join(
        endpoints=endpoints,
        replace=read.switch("join-replace"),
        cacert=read.text("join-cacert") or read.text("trusted-ca-file"),
        cert=cert or read.text("cert-file"),
        key=key or read.text("key-file"),
        user=user,
    )
