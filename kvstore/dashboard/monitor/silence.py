"""Says briefly why a member did not answer, in terms of etcdctl's flags."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import grpc

from kvstore.client import never_sent
from kvstore.client.errors import port_hint

TIMED_OUT: Final = "timed out"
REFUSED: Final = "connection refused"
_HINTS: Final[Mapping[str, str]] = {
    "CERTIFICATE_VERIFY_FAILED": ": --cacert must name the CA that has signed its certificate",
    "WRONG_VERSION_NUMBER": ": it does not speak TLS, which https:// or --cacert asks for",
    "Hostname Verification": ": its certificate does not name the host in --endpoints",
    "ALERT_BAD_CERTIFICATE": ": it wants a client certificate from its CA (--cert, --key)",
    "Unwrap failed": ": it may ask for a client certificate (--cert, --key)",
    "Socket closed": ": it may speak TLS only (--cacert), or reject the certificate (see its log)",
}
"""Advice on TLS, by a phrase in gRPC's error text."""


def explain_silence(error: grpc.RpcError) -> str:
    """Return why there was no connection."""
    if advice := port_hint(error):
        return advice
    details = str(error.details()).removesuffix(": OK")
    hint = next((hint for sign, hint in _HINTS.items() if sign in details), "")
    cause = details.rpartition(": ")[2]
    # The resolver puts its errors in brackets. Strip those whose opening bracket was cut off.
    return (cause if "[" in cause else cause.rstrip("]")) + hint


def is_about_tls(reason: str) -> bool:
    """Return whether a result of `reason_of` ends in advice on TLS."""
    return reason.endswith(tuple(_HINTS.values()))


def reason_of(error: grpc.RpcError) -> str:
    """Return why a call failed, without gRPC's internals."""
    details = str(error.details())
    if any(sign in details.lower() for sign in ("deadline", "timed out", "timeout")):
        return TIMED_OUT
    if "Connection refused" in details:
        return REFUSED
    return explain_silence(error) if never_sent(error) else details.removeprefix("etcdserver: ")
