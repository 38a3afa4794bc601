"""etcdctl's flags for reaching a cluster. Each has a variable, such as ``ETCDCTL_DIAL_TIMEOUT``.

This module only declares them, so that `main` can find the command without importing gRPC.
`connection` gives them their meaning.
"""

from __future__ import annotations

import argparse
import csv
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from kvstore.text.go_syntax import ValueSyntaxError, parse_bool, parse_duration_ns, parse_int
from kvstore.text.quantities import plain_bytes


def boolean(text: str) -> bool:
    try:
        return parse_bool(text)
    except ValueSyntaxError:
        raise argparse.ArgumentTypeError(f"{text!r} is neither true nor false") from None


def integer(text: str) -> int:
    """Parse a flag's value as Go does: ``0x10``, ``020`` and ``1_6`` are all 16."""
    try:
        return parse_int(text)
    except ValueSyntaxError:
        raise argparse.ArgumentTypeError(f"{text!r} is not an integer of 64 bits") from None


def byte_count(text: str) -> int:
    """Parse a number of bytes, without a unit as in etcdctl."""
    try:
        return parse_int(text)
    except ValueSyntaxError:
        raise argparse.ArgumentTypeError(f"{text!r} is not {plain_bytes(text)}") from None


def _seconds(text: str) -> float:
    try:
        return parse_duration_ns(f"{text}s" if text.replace(".", "").isdecimal() else text) / 1e9
    except ValueSyntaxError:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a duration such as 30, 500ms or 1.5s"
        ) from None


def _unquoted_list(text: str) -> str:
    """Remove the quotes that the items of a list may have."""
    return ",".join(item for row in csv.reader(text.splitlines()) for item in row)


class _Accumulate(argparse.Action):
    """Joins the values of a repeated flag with commas."""

    def __call__(self, _: Any, options: Any, value: Any, __: Any = None) -> None:
        setattr(options, self.dest, ",".join(filter(None, [vars(options).get(self.dest), value])))


class GlobalFlag(NamedTuple):
    default: str
    text: str
    kind: Callable[[str], object] = str


FLAGS: Final[Mapping[str, GlobalFlag]] = {
    "endpoints": GlobalFlag(
        "127.0.0.1:2379",
        "members to connect to, separated by commas; may be repeated",
        _unquoted_list,
    ),
    "cacert": GlobalFlag("", "CA file that verifies the servers' certificates"),
    "cert": GlobalFlag("", "client certificate file"),
    "key": GlobalFlag("", "client key file"),
    "user": GlobalFlag("", "user to log in as: NAME or NAME:PASSWORD"),
    "password": GlobalFlag("", "password; if set, all of --user is the name, including any colon"),
    "dial-timeout": GlobalFlag("2s", "time allowed to connect", _seconds),
    "command-timeout": GlobalFlag("5s", "time allowed for a request", _seconds),
    "keepalive-time": GlobalFlag(
        "30s",
        "idle time before the client pings the server, at least 10s; 0 disables pings",
        _seconds,
    ),
    "keepalive-timeout": GlobalFlag("20s", "time allowed to answer a ping", _seconds),
    "max-request-bytes": GlobalFlag("0", "largest request to send; 0 means no limit", byte_count),
    "max-recv-bytes": GlobalFlag("0", "largest response to accept; 0 means no limit", byte_count),
    "insecure-transport": GlobalFlag(
        "true", "allow connections without TLS; set to false to require TLS", boolean
    ),
    "debug": GlobalFlag("false", "print the settings and each failed endpoint", boolean),
    "insecure-skip-tls-verify": GlobalFlag(
        "false", "not supported (setting it with TLS is an error); use --cacert", boolean
    ),
    "auth-jwt-token": GlobalFlag("", "not supported; use --user"),
    "discovery-srv": GlobalFlag("", "not supported; use --endpoints"),
    "discovery-srv-name": GlobalFlag("", "no effect without --discovery-srv"),
    "insecure-discovery": GlobalFlag("true", "no effect without --discovery-srv", boolean),
}
CHANNEL_FLAGS: Final = tuple(name for name in FLAGS if name.startswith(("keepalive-", "max-")))
"""Flags that ``status`` and ``ui`` omit, because their monitor configures its own channels."""
LONG_TIMEOUT: Final = "10m"
"""The default ``--command-timeout`` of commands that take longer on a larger database."""

SWITCHES: Final = frozenset(
    {"-h", "--help", "--hex", "--cluster", *(f"--{n}" for n in FLAGS if FLAGS[n].kind is boolean)}
)
"""The flags without a value that etcdctl knows before it has found the command."""
TAKE_VALUES: Final = {"-d", "-w", "-o", "--write-out", *(f"--{name}" for name in FLAGS)} - SWITCHES


def add_flags(
    parser: argparse._ActionsContainer,
    environment: Mapping[str, str],
    *,
    long_running: bool = False,
    channel: bool = True,
    hidden: bool = False,
) -> None:
    """Add the flags to a `FlagParser`, with the variables as their defaults."""
    for name, (flag_default, text, kind) in FLAGS.items():
        if name in CHANNEL_FLAGS and not channel:
            continue
        default = LONG_TIMEOUT if long_running and name == "command-timeout" else flag_default
        keywords: dict[str, Any] = {"action": "store_true"} if kind is boolean else {"type": kind}
        if name == "endpoints":
            keywords["action"] = _Accumulate
        shown = f"{text} (default: {default})" if default and kind is not boolean else text
        parser.add_argument(
            *["-d"] * (name == "discovery-srv"),
            f"--{name}",
            default=environment.get(f"ETCDCTL_{name.upper().replace('-', '_')}") or default,
            help=argparse.SUPPRESS if hidden else shown,
            **keywords,
        )
