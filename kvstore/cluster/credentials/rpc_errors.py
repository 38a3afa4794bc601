"""Classifies the errors of a test cluster's own calls: log in, retry or give up."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Final

import grpc

from kvstore.api import errors
from kvstore.client.errors import InvalidRequest, NoSpace, refusal
from kvstore.cluster.processes.launch import NotInTime, wait_until

STALE_TOKEN: Final = (
    errors.INVALID_AUTH_TOKEN.message.removeprefix("etcdserver: "),
    errors.AUTH_OLD_REVISION.message.removeprefix("etcdserver: "),
    "revision in header is old",  # etcd's text in the calls that do not translate it
)
"""Endings of the errors after which clients log in again, and repeat the call (AUT-20)."""
_NEEDS_LOGIN: Final = STALE_TOKEN + tuple(
    status.message.removeprefix("etcdserver: ")  # some of etcd's calls say "auth: " instead
    for status in (
        errors.USER_EMPTY,
        errors.PERMISSION_DENIED,
        errors.USER_NOT_FOUND,  # a client certificate names an unknown user
    )
)
_REFUSED: Final = (
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.PERMISSION_DENIED,
)
"""Errors after which a retry would not help."""


def needs_login(error: grpc.RpcError) -> bool:
    """Return whether a member refused a call because of the caller's identity."""
    return str(error.details()).endswith(_NEEDS_LOGIN)


def retry(step: Callable[[], object], timeout_s: float, what: str) -> None:
    """Repeat `step` while it returns False or a call fails temporarily. Raises NotInTime."""
    last = ""

    def done() -> bool:
        nonlocal last
        try:
            return step() is not False
        except grpc.RpcError as error:
            last = f"{error.code().name}: {error.details()}"
            if error.code() in _REFUSED or isinstance(refusal(error), InvalidRequest | NoSpace):
                raise
            return False

    try:
        wait_until(done, timeout_s, what, poll_s=0.2)
    except NotInTime as error:
        raise NotInTime(f"{error} ({last})") from None


@contextlib.contextmanager
def ignoring(status: errors.Status) -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        if error.details() != status.message:
            raise


def error_text(error: grpc.RpcError) -> str:
    """Return an error in the form that records have."""
    return f"{error.code().name}: {error.details() or ''}"[:200]
