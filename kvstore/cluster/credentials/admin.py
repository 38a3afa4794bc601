"""Calls individual members of a test cluster, as root once authentication is enabled."""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol

import grpc

from kvstore.api import errors
from kvstore.cluster.credentials.rpc_errors import STALE_TOKEN, ignoring, needs_login, retry
from kvstore.cluster.credentials.security import ROOT, User, enable_auth
from kvstore.pb import rpc_pb2
from kvstore.transfer.key_file import KeyFile

CALL_S: Final = 5.0
_LOGINS: Final = 20
"""Most logins for one call. Each change of users or roles can outdate a new token at once."""
Metadata = tuple[tuple[str, str], ...]
Send = Callable[[int, str, Any, float, Metadata], Any]
"""Makes one call. Takes a member's number, an RPC name, a request, a timeout and metadata."""


class _Member(Protocol):
    @property
    def learner(self) -> bool: ...


class _Cluster(Protocol):
    root_password: str

    @property
    def members(self) -> Sequence[_Member]: ...
    def leader(self) -> int: ...


class Admin:
    """Calls members as root. All share one token, as a member without quorum cannot issue one."""

    def __init__(
        self, cluster: _Cluster, users: Mapping[str, User], keys: KeyFile, send: Send
    ) -> None:
        self.users = users
        self.keys = keys
        self.must_prepare = bool(users or keys.rows)
        self._cluster = cluster
        self._send = send
        self._metadata: Metadata = ()

    def call(self, number: int, rpc: str, request: Any, timeout_s: float = CALL_S) -> Any:
        """Call a member, and log in if it demands that. Raises grpc.RpcError."""
        try:
            return self._send(number, rpc, request, timeout_s, self._metadata)
        except grpc.RpcError as error:
            if not needs_login(error):
                raise
            if not self._cluster.root_password and not self._metadata:
                error.add_note("Authentication is enabled: set the cluster's root_password.")
                raise
        for _ in range(_LOGINS - 1):
            try:
                return self._send(number, rpc, request, timeout_s, self._log_in(number))
            except grpc.RpcError as error:
                if not str(error.details()).endswith(STALE_TOKEN):
                    raise
        return self._send(number, rpc, request, timeout_s, self._log_in(number))

    def metadata(self, number: int) -> Metadata:
        """Return metadata that a member accepts now, for a call that `call` cannot make."""
        if self._cluster.root_password:
            with contextlib.suppress(grpc.RpcError):  # the caller's own call will fail too
                self.call(
                    number, "KV/Range", rpc_pb2.RangeRequest(key=b"health", serializable=True)
                )
        return self._metadata

    def forget_token(self) -> None:
        self._metadata = ()

    def prepare(self, number: int, timeout_s: float) -> None:
        """Give a new cluster its keys and users. Raises BadFile, NotInTime."""
        self.import_keys(number, timeout_s)
        self.add_users(number, timeout_s)
        self.must_prepare = False

    def import_keys(self, number: int, timeout_s: float) -> None:
        def call(rpc: str, request: Any) -> None:
            retry(partial(self.call, number, rpc, request), timeout_s, "the keys are imported")

        self.keys.write(call)

    def add_users(self, number: int, timeout_s: float) -> None:
        """Add the cluster's users, if any, and enable authentication. Raises NotInTime."""
        if self.users:
            enable = partial(enable_auth, partial(self.call, number), self.users)
            retry(enable, timeout_s, "the users are added")
            retry(partial(self._log_in, number), timeout_s, "root logs in")

    def _log_in(self, number: int) -> Metadata:
        """Get a new token from a member, or from the leader on behalf of a learner."""
        cluster = self._cluster
        request = rpc_pb2.AuthenticateRequest(name=ROOT, password=cluster.root_password)
        issuer = cluster.leader() if cluster.members[number].learner else number
        metadata: Metadata = ()
        with ignoring(errors.AUTH_NOT_ENABLED):
            token = self._send(issuer, "Auth/Authenticate", request, CALL_S, ()).token
            metadata = (("token", token),)
        self._metadata = metadata
        return metadata
