"""Calls to single members of a test cluster, as root once authentication is enabled."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import grpc

from kvstore import errors
from kvstore.client import Rpcs
from kvstore.pb import rpc_pb2
from kvstore.testing.processes import NotInTime, wait_until
from kvstore.testing.security import ROOT

if TYPE_CHECKING:
    from kvstore.testing.cluster import Cluster

CALL_S: Final = 5.0
"""Default timeout of one call, seconds."""

_NEEDS_LOGIN: Final = tuple(
    status.message.removeprefix("etcdserver: ")  # some of etcd's calls say "auth: " instead
    for status in (
        errors.USER_EMPTY,
        errors.PERMISSION_DENIED,
        errors.INVALID_AUTH_TOKEN,
        errors.AUTH_OLD_REVISION,
        errors.USER_NOT_FOUND,  # the name in a client certificate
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


def retry(step: Callable[[], bool | None], timeout_s: float, what: str) -> None:
    """Repeat `step` while it returns False or a call fails temporarily. Raises NotInTime."""
    last = ""

    def done() -> bool:
        nonlocal last
        try:
            return step() is not False
        except grpc.RpcError as error:
            last = f"{error.code().name}: {error.details()}"
            if error.code() in _REFUSED:
                raise
            return False

    try:
        wait_until(done, timeout_s, what, poll_s=0.2)
    except NotInTime as error:
        raise NotInTime(f"{error} ({last})") from None


class Admin:
    """Keeps one token for all members: a member without a majority accepts it but issues none."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._metadata: tuple[tuple[str, str], ...] = ()

    def call(self, number: int, rpc: str, request: Any, timeout_s: float = CALL_S) -> Any:
        """Call a member, and log in if it demands that. Raises grpc.RpcError."""
        try:
            return self._send(number, rpc, request, timeout_s)
        except grpc.RpcError as error:
            if not needs_login(error):
                raise
            if not self._cluster.root_password:
                error.add_note("Authentication is enabled: set the cluster's root_password.")
                raise
        self.log_in(number)
        return self._send(number, rpc, request, timeout_s)

    def log_in(self, number: int) -> None:
        """Get a new token from a member, or from the leader on behalf of a learner."""
        cluster = self._cluster
        request = rpc_pb2.AuthenticateRequest(name=ROOT, password=cluster.root_password)
        issuer = cluster.leader() if cluster.members[number].learner else number
        self._metadata = ()
        self._metadata = (("token", self._send(issuer, "Auth/Authenticate", request).token),)

    def _send(self, number: int, rpc: str, request: Any, timeout_s: float = CALL_S) -> Any:
        call = Rpcs(self._cluster.channel(number))[rpc]
        # Older grpcio reconnects promptly only while a call waits for the connection.
        wait = self._cluster.members[number].running
        return call(request, timeout=timeout_s, metadata=self._metadata, wait_for_ready=wait)
