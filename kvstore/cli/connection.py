"""Turns the `global_flags` into a client, and refuses flags that the client cannot honour."""

from __future__ import annotations

import argparse
import getpass
import logging
import os
import sys
from typing import Final

# Silence gRPC, which would log each refused handshake. Our own error already names the cause.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

import grpc

from kvstore.cli.global_flags import FLAGS
from kvstore.client import Client, InvalidSetting, OutcomeUnknown, Tls, never_sent, parse_endpoints
from kvstore.client.channels import Options, uses_tls
from kvstore.client.hints import proxy_advice, tls_advice
from kvstore.client.settings import MAX_OPTION, Settings, keepalive_options
from kvstore.dashboard.monitor.silence import explain_silence

_ALWAYS_VERIFIED: Final = "gRPC for Python always verifies a server; pass its CA as --cacert"


def settings_of(options: argparse.Namespace) -> Settings:
    """Return a client's settings, prompting for a missing password. Raises InvalidSetting."""
    if options.debug:
        _start_debugging(options)
    if options.discovery_srv:
        raise InvalidSetting("--discovery-srv is refused: SRV is not supported; use --endpoints")
    if options.auth_jwt_token:
        raise InvalidSetting("--auth-jwt-token is refused: the client logs in itself; use --user")
    check_transport(options, options.endpoints)
    for name in ("cacert", "cert", "key"):
        if name in options.given and not getattr(options, name):  # an unset shell variable?
            sys.stderr.write(f"Warning: --{name} is empty, and so ignored\n")
    if options.insecure_skip_tls_verify and _has_tls(options, options.endpoints):
        variable = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY"  # only warn: etcdctl may need the variable
        sys.stderr.write(f"Warning: {variable} is ignored: {_ALWAYS_VERIFIED}\n")
    return Settings(
        options.endpoints,
        _tls(options),
        *_login(options),
        options.command_timeout,
        options.dial_timeout,
        _channel_options(options) if "keepalive_time" in options else (),
    )


def check_transport(options: argparse.Namespace, endpoints: str) -> None:
    """Raise InvalidSetting if a flag about TLS would not apply to these endpoints."""
    if not options.insecure_transport:
        for plain in (each for each in parse_endpoints(endpoints) if each.secure is False):
            raise InvalidSetting(
                f"--insecure-transport=false demands TLS, but http://{plain.target} has none"
            )
    skips = options.insecure_skip_tls_verify and "insecure_skip_tls_verify" in options.given
    if skips and _has_tls(options, endpoints):
        raise InvalidSetting(f"--insecure-skip-tls-verify is refused: {_ALWAYS_VERIFIED}")


def _has_tls(options: argparse.Namespace, endpoints: str) -> bool:
    return any(uses_tls(each, _tls(options)) for each in parse_endpoints(endpoints))


def _tls(options: argparse.Namespace) -> Tls | None:
    files = {name: getattr(options, name) for name in ("cacert", "cert", "key")}
    return Tls(**files) if any(files.values()) or not options.insecure_transport else None


def _login(options: argparse.Namespace) -> tuple[str, str]:
    user, colon, password = options.user.partition(":")
    overrides_variable = colon and options.given & {"user", "password"} == {"user"}
    if options.user and options.password and not overrides_variable:
        return options.user, options.password
    if overrides_variable and options.password not in ("", password):
        sys.stderr.write(
            "Warning: ETCDCTL_PASSWORD is ignored, because --user is read as NAME:PASSWORD;"
            " pass a name that has a colon in ETCDCTL_USER instead\n"
        )
    try:
        return user, getpass.getpass() if user and not colon else password
    except EOFError:
        raise InvalidSetting("there is no password: pass --user NAME:PASSWORD") from None


def _channel_options(options: argparse.Namespace) -> Options:
    sizes = {
        "grpc.max_send_message_length": options.max_request_bytes,
        "grpc.max_receive_message_length": options.max_recv_bytes,
    }
    limits = [(name, min(size, MAX_OPTION)) for name, size in sizes.items() if size > 0]
    return [*keepalive_options(options.keepalive_time, options.keepalive_timeout), *limits]


def _start_debugging(options: argparse.Namespace) -> None:
    shown = vars(options) | {"user": options.user.partition(":")[0]}
    for name in (name.replace("-", "_") for name in FLAGS):
        if name in shown and name not in ("password", "auth_jwt_token"):
            sys.stderr.write(f"{name}: {shown[name]}\n")
    logging.basicConfig(format="%(levelname)s: %(message)s")
    logging.getLogger("kvstore.client").setLevel(logging.DEBUG)


def connect(settings: Settings, endpoints: str | None = None) -> Client:
    return Client(
        settings.endpoints if endpoints is None else endpoints,
        tls=settings.tls,
        user=settings.user,
        password=settings.password,
        timeout_s=settings.timeout_s,
        dial_timeout_s=settings.dial_timeout_s,
        options=settings.options,
    )


def explain(error: grpc.RpcError, endpoints: str) -> str:
    """Return the text of an error, which begins as etcdctl's does."""
    details = str(error.details())
    if never_sent(error) and not isinstance(error, InvalidSetting):
        reason = explain_silence(error)
        targets = (each.target for each in parse_endpoints(endpoints))
        if not tls_advice(error) and (advice := proxy_advice(targets)):
            reason += f"; {advice}"
        return f"context deadline exceeded: no connection to {endpoints} ({reason})"
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        details = "context deadline exceeded"
    if isinstance(error, OutcomeUnknown):
        details += "\nThe write may have taken effect all the same: check before you repeat it."
    return details
