"""A client's connection settings, and the etcdctl variables that supply them."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore.client.channels import OPTIONS, Options, Tls
from kvstore.client.endpoints import DEFAULT_HOST, DEFAULT_PORT
from kvstore.client.errors import InvalidSetting
from kvstore.text.go_syntax import ValueSyntaxError, parse_bool, parse_duration_ns

log: Final = logging.getLogger("kvstore.client")

TIMEOUT_S: Final = 5.0
"""Time allowed for one request: the default of etcdctl's --command-timeout."""
DIAL_TIMEOUT_S: Final = 2.0
"""Time allowed for one connection attempt, and for retries while no endpoint accepts one."""
UNSET: Final[Any] = ...
"""Marks an argument that was not given."""

KEEPALIVE_S: Final = 30.0
KEEPALIVE_TIMEOUT_S: Final = 20.0
"""Keepalive pings detect a connection that the network has dropped without a reset."""
MIN_KEEPALIVE_S: Final = 10
"""Minimum ping interval, as in Go's gRPC. Servers close a connection that pings too often."""
MAX_OPTION: Final = 2**31 - 1
"""The largest value of a channel option. As a time, it means never."""

_IGNORED: Final = {
    "INSECURE_SKIP_TLS_VERIFY": "grpcio always verifies a server; name its CA in ETCDCTL_CACERT",
    "DISCOVERY_SRV": "SRV is not supported; use ETCDCTL_ENDPOINTS",
    "AUTH_JWT_TOKEN": "the client logs in itself; use ETCDCTL_USER",
    "MAX_REQUEST_BYTES": "pass the option grpc.max_send_message_length",
    "MAX_RECV_BYTES": "pass the option grpc.max_receive_message_length",
}
"""Variables that only cause a warning, because etcdctl may need them."""
_SHUFFLE: Final = '{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}'
"""Without shuffling, each new channel picks the first address of a name, even a cut-off one."""


@dataclass(frozen=True, slots=True)
class Settings:
    endpoints: str | Sequence[str]
    tls: Tls | None = None
    user: str = field(default="", repr=False)
    password: str = field(default="", repr=False)
    timeout_s: float = TIMEOUT_S
    dial_timeout_s: float = DIAL_TIMEOUT_S
    options: Options = ()
    may_split_user: bool = False
    """Whether a failed login is tried again with `user` read as NAME:PASSWORD. Releases up to 0.8.0
    read ETCDCTL_USER that way even if ETCDCTL_PASSWORD was set."""

    def channel_options(self) -> Options:
        """Return each option once, because grpcio ignores all but the first of equal names."""
        merged: dict[str, int | str] = dict((*OPTIONS, *keepalive_options()))
        merged["grpc.http2.max_pings_without_data"] = 0
        merged["grpc.enable_channelz"] = 0  # statistics that slow every call
        merged["grpc.service_config"] = _SHUFFLE
        if self.dial_timeout_s:  # despite its name, this limits one connection attempt
            merged["grpc.min_reconnect_backoff_ms"] = round(min(self.dial_timeout_s, 1e6) * 1000)
        merged |= self.options
        timeout_ms = merged["grpc.keepalive_timeout_ms"]
        if timeout_ms and merged["grpc.keepalive_time_ms"] != MAX_OPTION:
            # A newer grpcio waits this long for a ping's answer, whatever the keepalive timeout.
            merged.setdefault("grpc.http2.ping_timeout_ms", timeout_ms)
        return tuple(merged.items())


def keepalive_options(
    time_s: float = KEEPALIVE_S, timeout_s: float = KEEPALIVE_TIMEOUT_S
) -> Options:
    """Return the options for etcd's keepalive settings. A time of 0 turns the pings off."""
    seconds = {
        "grpc.keepalive_time_ms": max(time_s, MIN_KEEPALIVE_S) if time_s > 0 else MAX_OPTION,
        "grpc.keepalive_timeout_ms": timeout_s if timeout_s >= 0.001 else KEEPALIVE_TIMEOUT_S,
    }
    return [(name, min(int(value * 1000), MAX_OPTION)) for name, value in seconds.items()]


def from_environment(environment: Mapping[str, str]) -> Settings:
    """Read etcdctl's variables. An empty one counts as unset. Raises InvalidSetting."""

    def text(name: str) -> str:
        return environment.get(f"ETCDCTL_{name}", "")

    def seconds(name: str, default: float) -> float:
        try:
            return parse_duration_ns(text(name)) / 1e9 if text(name) else default
        except ValueSyntaxError as error:
            raise InvalidSetting(f"ETCDCTL_{name}={text(name)!r}: {error}") from None

    def is_false(name: str) -> bool:
        try:
            return not parse_bool(text(name))
        except ValueSyntaxError:
            return False

    for name, advice in _IGNORED.items():
        if text(name) and not is_false(name):
            log.warning("ETCDCTL_%s is ignored: %s", name, advice)
    endpoints = text("ENDPOINTS") or f"{DEFAULT_HOST}:{DEFAULT_PORT}"
    demands_tls = is_false("INSECURE_TRANSPORT")  # as in etcdctl, http:// overrides this
    files = (text("CACERT"), text("CERT"), text("KEY"))
    user, password = text("USER"), text("PASSWORD")
    if not password:
        user, _, password = user.partition(":")
    return Settings(
        endpoints=endpoints,
        tls=Tls(*files) if any(files) or demands_tls else None,
        user=user,
        password=password,
        timeout_s=seconds("COMMAND_TIMEOUT", TIMEOUT_S),
        dial_timeout_s=seconds("DIAL_TIMEOUT", DIAL_TIMEOUT_S),
        options=keepalive_options(
            seconds("KEEPALIVE_TIME", KEEPALIVE_S),
            seconds("KEEPALIVE_TIMEOUT", KEEPALIVE_TIMEOUT_S),
        ),
    )
