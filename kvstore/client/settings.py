"""A client's connection settings, and the etcdctl variables that supply them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore.client.channels import OPTIONS, Options, Tls
from kvstore.client.endpoints import DEFAULT_HOST, DEFAULT_PORT
from kvstore.client.errors import InvalidSetting
from kvstore.text.go_syntax import ValueSyntaxError, parse_duration_ns

TIMEOUT_S: Final = 5.0
"""Time allowed for one request: the default of etcdctl's --command-timeout."""
DIAL_TIMEOUT_S: Final = 2.0
"""Time allowed for one connection attempt, and for retries while no endpoint accepts one."""
UNSET: Final[Any] = ...
"""Marks an argument that was not given."""

_KEEPALIVE: Final = (("grpc.keepalive_time_ms", 30_000), ("grpc.http2.max_pings_without_data", 0))
"""Keepalive pings, which detect a connection that the network has dropped without a reset."""
_SHUFFLE: Final = '{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}'
"""Without shuffling, each new channel picks the first address of a name, even a cut-off one."""


@dataclass(frozen=True, slots=True)
class Settings:
    endpoints: str | Sequence[str]
    tls: Tls | None = None
    user: str = ""
    password: str = field(default="", repr=False)
    timeout_s: float = TIMEOUT_S
    dial_timeout_s: float = DIAL_TIMEOUT_S
    options: Options = ()

    def channel_options(self) -> Options:
        """Return each option once, because grpcio ignores all but the first of equal names."""
        merged: dict[str, int | str] = dict((*OPTIONS, *_KEEPALIVE))
        merged["grpc.enable_channelz"] = 0  # statistics that slow every call
        merged["grpc.service_config"] = _SHUFFLE
        if self.dial_timeout_s:  # despite its name, this limits one connection attempt
            merged["grpc.min_reconnect_backoff_ms"] = round(min(self.dial_timeout_s, 1e6) * 1000)
        return tuple((merged | dict(self.options)).items())


def from_environment(environment: Mapping[str, str]) -> Settings:
    """Read etcdctl's variables. An empty one counts as unset. Raises InvalidSetting."""

    def text(name: str) -> str:
        return environment.get(f"ETCDCTL_{name}", "")

    def seconds(name: str, default: float) -> float:
        try:
            return parse_duration_ns(text(name)) / 1e9 if text(name) else default
        except ValueSyntaxError as error:
            raise InvalidSetting(f"ETCDCTL_{name}={text(name)!r}: {error}") from None

    files = (text("CACERT"), text("CERT"), text("KEY"))
    user, colon, password = text("USER").partition(":")
    return Settings(
        endpoints=text("ENDPOINTS") or f"{DEFAULT_HOST}:{DEFAULT_PORT}",
        tls=Tls(*files) if any(files) else None,
        user=user,
        password=password if colon else text("PASSWORD"),
        timeout_s=seconds("COMMAND_TIMEOUT", TIMEOUT_S),
        dial_timeout_s=seconds("DIAL_TIMEOUT", DIAL_TIMEOUT_S),
    )
