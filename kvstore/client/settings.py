"""A client's settings, and the one reading of the flags and variables that supply them."""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from kvstore.client.channels import OPTIONS, Options, Tls, uses_tls
from kvstore.client.endpoints import parse_endpoints
from kvstore.client.errors import InvalidSetting
from kvstore.text.connection_flags import (
    DEFAULTS,
    PARSERS,
    ConnectionFlags,
    misnamed_variable,
    parse_switch,
    unknown_variables,
    variable_of,
)

log: Final = logging.getLogger("kvstore.client")

TIMEOUT_S: Final = DEFAULTS.command_timeout
"""Time allowed for one request: the default of etcdctl's --command-timeout."""
DIAL_TIMEOUT_S: Final = DEFAULTS.dial_timeout
"""Time allowed for one connection attempt, and for retries while no endpoint accepts one."""
UNSET: Final[Any] = ...
"""Marks an argument that was not given."""

MIN_KEEPALIVE_S: Final = 10
"""Minimum ping interval, as in Go's gRPC. Servers close a connection that pings too often."""
MAX_OPTION: Final = 2**31 - 1
"""The largest value of a channel option. As a time, it means never."""

WINDOW_BYTES: Final = 32 << 20
"""Unread bytes that a server may send on one stream: enough for 1 Gbit/s at a round trip of 250 ms.
A larger window would let a watch that nobody reads take more memory."""
PROBE_TIMEOUT_MS: Final = 60_000
"""grpcio's own limit for a ping, which leaves a bandwidth probe time to pass queued data."""

_IGNORED: Final = {
    "INSECURE_SKIP_TLS_VERIFY": "grpcio always verifies a server; name its CA in ETCDCTL_CACERT",
    "AUTH_JWT_TOKEN": "the client logs in itself; use ETCDCTL_USER",
    "MAX_REQUEST_BYTES": "pass the option grpc.max_send_message_length",
    "MAX_RECV_BYTES": "pass the option grpc.max_receive_message_length",
}
"""Variables that only cause a warning, because etcdctl may need them."""
_TOLERATED: Final = frozenset({"insecure_transport", "keepalive_time", "keepalive_timeout"})
"""Variables that may be malformed, as they may for etcdctl."""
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
    ignored_tls: str = ""
    """The result of `ignored_tls_variable`."""
    is_from_environment: bool = False
    """The program has named no endpoints, so a fixture checks that the client uses its cluster."""

    def __post_init__(self) -> None:
        """Raise InvalidSetting if a password would travel in plain text although TLS was wanted."""
        if not (self.user and self.endpoints):
            return
        endpoints = parse_endpoints(self.endpoints)
        plain = [each.target for each in endpoints if not uses_tls(each, self.tls)]
        if not plain:
            return
        leak = f"the password would go to {plain[0]} in plain text"
        if self.tls or len(plain) < len(endpoints):
            raise InvalidSetting(
                f"{leak}, despite the settings for TLS; use TLS for every endpoint (https://), or"
                " remove those settings"
            )
        if self.ignored_tls:
            raise InvalidSetting(
                f"{self.ignored_tls}, so {leak}; correct that variable, or unset it"
            )

    def channel_options(self) -> Options:
        """Return each option once, because grpcio ignores all but the first of equal names."""
        merged: dict[str, int | str] = dict((*OPTIONS, *_keepalive_options(DEFAULTS)))
        merged["grpc.http2.max_pings_without_data"] = 0
        merged["grpc.enable_channelz"] = 0  # statistics that slow every call
        merged["grpc.service_config"] = _SHUFFLE
        if self.dial_timeout_s:  # despite its name, this limits one connection attempt
            merged["grpc.min_reconnect_backoff_ms"] = round(min(self.dial_timeout_s, 1e6) * 1000)
        # grpcio limits the time of every ping, even while data arrives. The pings that size its
        # window wait behind that data, so use a fixed window. A keepalive follows only silence.
        merged |= {"grpc.http2.bdp_probe": 0, "grpc.http2.lookahead_bytes": WINDOW_BYTES}
        merged |= self.options
        timeout_ms = int(merged["grpc.keepalive_timeout_ms"])
        if timeout_ms and merged["grpc.keepalive_time_ms"] != MAX_OPTION:
            if merged["grpc.http2.bdp_probe"]:
                timeout_ms = max(timeout_ms, PROBE_TIMEOUT_MS)
            # grpcio waits this long for a ping's answer, not the keepalive timeout.
            merged.setdefault("grpc.http2.ping_timeout_ms", timeout_ms)
        return tuple(merged.items())


def from_flags(flags: ConnectionFlags) -> Settings:
    """Return what the flags mean, by etcdctl's rules. Raises InvalidSetting."""
    require_demanded_tls(flags)
    user = flags.user
    password = flags.password
    if not password:
        user, _, password = user.partition(":")
    return Settings(
        endpoints=flags.endpoints,
        tls=tls_of(flags),
        user=user,
        password=password,
        timeout_s=flags.command_timeout,
        dial_timeout_s=flags.dial_timeout,
        options=_keepalive_options(flags),
    )


def tls_of(flags: ConnectionFlags) -> Tls | None:
    """Return the files to use, or None if an endpoint without a scheme is plain text."""
    files = (flags.cacert, flags.cert, flags.key)
    return Tls(*files) if any(files) or not flags.insecure_transport else None


def require_demanded_tls(flags: ConnectionFlags) -> None:
    """Raise InvalidSetting if a scheme contradicts a demand for TLS. etcdctl obeys the scheme."""
    for endpoint in [] if flags.insecure_transport else parse_endpoints(flags.endpoints):
        if endpoint.secure is False:
            raise InvalidSetting(
                f"insecure-transport=false demands TLS, but http://{endpoint.target} has none; use"
                " https://, or remove that setting"
            )


def ignored_tls_variable(environment: Mapping[str, str]) -> str:
    """Describe a variable that was meant to turn TLS on, but does not. Return "" if none."""
    files = ("cacert", "cert", "key")
    for name in map(variable_of, files):
        if environment.get(name) == "":  # as after `export ETCDCTL_CACERT=$UNSET`
            return f"{name} is empty"
    return misnamed_variable(environment, *files, "insecure_transport")


def require_no_other_cluster(environment: Mapping[str, str]) -> None:
    """Raise InvalidSetting if the default endpoint would stand in for the cluster of a variable."""
    variable = variable_of("endpoints")
    problem = misnamed_variable(environment, "endpoints", "discovery_srv")
    if problem and not environment.get(variable):
        raise InvalidSetting(f"{problem}; list the members in {variable}")
    if environment.get(variable) == "":  # as after `export ETCDCTL_ENDPOINTS=$UNSET`
        raise InvalidSetting(
            f"{variable} is empty; list the members in it, or unset it to use {DEFAULTS.endpoints}"
        )


def _keepalive_options(flags: ConnectionFlags) -> Options:
    """Return the options for the pings, which detect a connection that was dropped in silence."""
    time_s = flags.keepalive_time
    timeout_s = flags.keepalive_timeout
    if timeout_s < 0.001:
        timeout_s = DEFAULTS.keepalive_timeout
    seconds = {
        "grpc.keepalive_time_ms": max(time_s, MIN_KEEPALIVE_S) if time_s > 0 else MAX_OPTION,
        "grpc.keepalive_timeout_ms": timeout_s,
    }
    return [(name, min(int(value * 1000), MAX_OPTION)) for name, value in seconds.items()]


def from_environment(environment: Mapping[str, str], tls: Tls | None = None) -> Settings:
    """Read etcdctl's variables. Raises InvalidSetting.

    An empty variable counts as unset, except for the endpoints.

    Args:
        tls: the files that the caller will use instead of those in the variables.
    """
    if environment.get(srv := variable_of("discovery_srv")):  # etcdctl prefers it to the endpoints
        raise InvalidSetting(f"{srv} is refused: SRV is not supported; use only ETCDCTL_ENDPOINTS")
    require_no_other_cluster(environment)
    _warn_of_ignored(environment)
    values: dict[str, Any] = {}
    problems: dict[str, str] = {}
    for name, parse in PARSERS.items():
        if text := environment.get(variable_of(name)):
            try:
                values[name] = parse(text)
            except ValueError as error:
                problems[name] = f"{variable_of(name)}: {error}"
    flags = ConnectionFlags(**values)
    for name, problem in problems.items():
        # Whoever misspells this switch may have meant to forbid plain text.
        may_expose = name == "insecure_transport" and _has_plain_text(flags, tls)
        if may_expose or name not in _TOLERATED:
            raise InvalidSetting(problem)
        log.warning("%s, so it is ignored", problem)
    ignored_tls = "" if tls else ignored_tls_variable(environment)
    return replace(from_flags(flags), ignored_tls=ignored_tls)


def _has_plain_text(flags: ConnectionFlags, tls: Tls | None) -> bool:
    endpoints = parse_endpoints(flags.endpoints)
    return not all(uses_tls(each, tls or tls_of(flags)) for each in endpoints)


def _warn_of_ignored(environment: Mapping[str, str]) -> None:
    for warning in unknown_variables(environment):
        log.warning("%s", warning)
    for name, advice in _IGNORED.items():
        try:
            is_set = parse_switch(environment.get(variable_of(name)) or "false")
        except ValueError:
            is_set = True
        if is_set:
            log.warning("%s is ignored: %s", variable_of(name), advice)


def base_settings(
    endpoints: str | Sequence[str] | Settings | None,
    environment: Mapping[str, str],
    tls: Tls | None,
) -> Settings:
    """Return the settings that a client's first argument stands for. Raises InvalidSetting."""
    if endpoints is None:
        return from_environment(environment, tls)
    return endpoints if isinstance(endpoints, Settings) else Settings(endpoints)
