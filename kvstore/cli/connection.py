"""The flags by which commands reach a cluster: etcdctl's, with its variables ``ETCDCTL_...``."""

from __future__ import annotations

import argparse
import getpass
import os
from collections.abc import Mapping
from typing import Final

# gRPC prints each refused handshake. What is wrong is in the error, too.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

import grpc

from kvstore.client import Client, InvalidSetting, OutcomeUnknown, Tls, never_sent
from kvstore.client.settings import Settings
from kvstore.go_syntax import ValueSyntaxError, parse_duration_ns
from kvstore.monitor.silence import explain_silence

FLAGS: Final[Mapping[str, tuple[str, str]]] = {
    "endpoints": ("127.0.0.1:2379", "members to connect to, separated by commas"),
    "cacert": ("", "CA file that verifies the servers' certificates"),
    "cert": ("", "client certificate file"),
    "key": ("", "client key file"),
    "user": ("", "NAME or NAME:PASSWORD"),
    "password": ("", "password, if --user has none"),
    "dial-timeout": ("2s", "time allowed to connect"),
    "command-timeout": ("5s", "time allowed for a request"),
}
"""Flags of every command: name → default, help. ``--dial-timeout`` is also ETCDCTL_DIAL_TIMEOUT."""
PATIENT: Final = "10m"
"""The ``--command-timeout`` of commands whose time grows with the database."""


def add_flags(
    parser: argparse._ActionsContainer, environment: Mapping[str, str], *, patient: bool = False
) -> None:
    """Add the flags. Each has a variable, such as ``ETCDCTL_DIAL_TIMEOUT``."""
    for name, (usual, text) in FLAGS.items():
        default = PATIENT if patient and name == "command-timeout" else usual
        value = environment.get(f"ETCDCTL_{name.upper().replace('-', '_')}") or default
        kind = _seconds if name.endswith("-timeout") else str
        shown = f"{text} ({default})" if default else text
        parser.add_argument(f"--{name}", type=kind, default=value, help=shown)


def settings_of(options: argparse.Namespace) -> Settings:
    """Return a client's settings. It asks for a password if there is a user without one."""
    user, colon, password = options.user.partition(":")
    if user and not colon:
        try:
            password = options.password = options.password or getpass.getpass()
        except EOFError:
            raise InvalidSetting("there is no password: pass --user NAME:PASSWORD") from None
    files = (options.cacert, options.cert, options.key)
    tls = Tls(*files) if any(files) else None
    return Settings(
        options.endpoints, tls, user, password, options.command_timeout, options.dial_timeout
    )


def connect(options: argparse.Namespace, endpoints: str | None = None) -> Client:
    """Return a client with `settings_of`, perhaps for other endpoints."""
    settings = settings_of(options)
    return Client(
        settings.endpoints if endpoints is None else endpoints,
        tls=settings.tls,
        user=settings.user,
        password=settings.password,
        timeout_s=settings.timeout_s,
        dial_timeout_s=settings.dial_timeout_s,
    )


def explain(error: grpc.RpcError, endpoints: str) -> str:
    """Return the text of an error, which begins as etcdctl's does."""
    details = str(error.details())
    if never_sent(error):
        reason = explain_silence(error)
        return f"context deadline exceeded: no connection to {endpoints} ({reason})"
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        details = "context deadline exceeded"
    if isinstance(error, OutcomeUnknown):
        details += "\nThe write may have taken effect all the same: check before you repeat it."
    return details


def _seconds(text: str) -> float:
    try:
        return parse_duration_ns(text) / 1e9
    except ValueSyntaxError as error:
        raise argparse.ArgumentTypeError(f"{text!r}: {error}") from None
