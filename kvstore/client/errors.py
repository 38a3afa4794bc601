"""The client's exceptions, and functions that classify gRPC errors."""

from typing import Any, ClassVar, Final

import grpc
from grpc import StatusCode

from kvstore.api import errors as etcd

INHERITED: Final = "it belongs to the process that forked this one; create it after the fork"


class ClientError(grpc.RpcError, grpc.Call):  # type: ignore[misc]
    """The base of all client errors. It is raised directly if no subclass fits the error."""

    default_code: ClassVar[StatusCode] = StatusCode.UNKNOWN

    def __init__(self, details: str, code: StatusCode | None = None, hint: str = "") -> None:
        Exception.__init__(self, details)
        self._details = details
        self._code = code or self.default_code
        self._hint = hint

    def __str__(self) -> str:
        return f"{self._details} ({self._hint})" if self._hint else self._details

    def code(self) -> StatusCode:
        """Return the gRPC status code."""
        return self._code

    def details(self) -> str:
        """Return the status message, which is etcd's text if a server sent the error."""
        return self._details

    # The rest of grpc.Call, which grpcio's own errors implement.

    def initial_metadata(self) -> Any:
        return getattr(self.__cause__, "initial_metadata", tuple)()

    def trailing_metadata(self) -> Any:
        return getattr(self.__cause__, "trailing_metadata", tuple)()

    def debug_error_string(self) -> str:
        return str(getattr(self.__cause__, "debug_error_string", self.details)())

    def is_active(self) -> bool:
        return False

    def time_remaining(self) -> None:
        return None

    def cancel(self) -> bool:
        return False

    def add_callback(self, callback: object) -> bool:
        return False


class Unavailable(ClientError):
    """No member served the request in time. It had no effect, so it is safe to repeat."""

    default_code = StatusCode.UNAVAILABLE


class Unreachable(Unavailable):
    """No member could be reached, so the request was not sent."""


class OutcomeUnknown(ClientError):
    """A write got no definite response. It may have been applied, or may be applied later."""


class ResponseTooLarge(OutcomeUnknown):
    """A write was applied, but its response is too large to deliver. Do not repeat the write."""


class InvalidRequest(ClientError):
    """The request is malformed, is too large, or names a future revision."""


class AuthenticationFailed(ClientError):
    """The user or password is wrong or missing."""


class PermissionDenied(ClientError):
    """The user lacks a permission."""


class NoSpace(ClientError):
    """The store is over its quota."""


class Compacted(ClientError):
    """The revision is older than the last compaction."""

    default_code = StatusCode.OUT_OF_RANGE
    compact_revision = 0
    """The oldest revision that is still available. It is set only if a watch raised the error."""


class WatchCanceled(ClientError):
    """The server refused or ended a watch."""

    default_code = StatusCode.CANCELLED


class RolledBack(WatchCanceled):
    """The cluster was restored or replaced, so the revisions seen so far no longer apply."""


class LeaseLost(ClientError):
    """The lease has expired or was revoked."""

    default_code = StatusCode.NOT_FOUND


class LockLost(LeaseLost):
    """The lock or leadership is no longer held.

    If a write raises this error, that write had no effect. If `release` or the end of a ``with``
    block raises it, your work has run, but another holder may have run at the same time.
    """


class LockTimeout(ClientError, TimeoutError):
    """The wait for a lock, a leadership, a semaphore, a job or a barrier took too long."""

    default_code = StatusCode.DEADLINE_EXCEEDED


class BarrierBroken(ClientError):
    """A caller that was waiting at the barrier has died or given up."""

    default_code = StatusCode.ABORTED


class Closed(ClientError, ValueError):
    """The client or watch was closed, or belongs to the parent of this forked process."""

    default_code = StatusCode.CANCELLED


class InvalidSetting(ClientError, ValueError):
    """An endpoint, an ``ETCDCTL_*`` variable or a certificate file is malformed or unsafe."""

    default_code = StatusCode.INVALID_ARGUMENT


class UnusableFiles(Unreachable, InvalidSetting):
    """No member can be reached until the TLS files are corrected."""

    just_changed = False
    """Whether the files changed so recently that their renewal may still be under way."""


def _texts(*statuses: etcd.Status) -> frozenset[str]:
    return frozenset(status.message for status in statuses)


NEEDS_LOGIN: Final = _texts(etcd.INVALID_AUTH_TOKEN, etcd.AUTH_OLD_REVISION, etcd.USER_EMPTY) | {
    "auth: revision in header is old"  # AUTH_OLD_REVISION in early 3.5 releases
}
"""Messages meaning that the request had no effect, and may succeed with a new token (AUT-20)."""
NOT_PROPOSED: Final = _texts(
    etcd.NO_LEADER,
    etcd.RAFT_PROPOSAL_DROPPED,
    etcd.REQUEST_TOO_MANY_REQUESTS,
    etcd.NOT_SUPPORTED_FOR_LEARNER,
)
"""Messages meaning that the request was refused before it entered the log (GEN-09, 12, 15, 18)."""

_NEVER_SENT: Final = (
    "failed to connect to all addresses",
    "errors resolving ",
    "DNS resolution failed",
    "empty address list",
    "call host does not match",
)
"""How grpcio's error text begins when a request never got a connection that it could use."""
_TRANSIENT: Final = (
    StatusCode.UNAVAILABLE,
    StatusCode.DEADLINE_EXCEEDED,
    StatusCode.CANCELLED,
    StatusCode.INTERNAL,
    StatusCode.UNKNOWN,
)
_SHARED_CODES: Final = (
    StatusCode.RESOURCE_EXHAUSTED,
    StatusCode.PERMISSION_DENIED,
    StatusCode.UNAUTHENTICATED,
    StatusCode.UNIMPLEMENTED,
    StatusCode.DATA_LOSS,
    StatusCode.ABORTED,
)
"""Codes that grpcio and proxies also use, for a reset stream, an HTTP status or a bad response."""
_REFUSALS: Final = (
    "etcdserver: ",
    "unknown method ",
    "unknown service ",
    "grpc: received message ",
    "grpc: Decompressor is not installed",
    "Sent message larger",
    "CLIENT: Sent message larger",  # grpcio has not sent it
)
"""Message prefixes that show that a request with one of `_SHARED_CODES` was refused."""
_APPLIED: Final = (etcd.APPLIED_WITHOUT_RESPONSE.message, "CLIENT: Received message larger")
"""The server's limit on a response, and one that the caller has set in grpcio."""
_CLASSES: Final[dict[str, type[ClientError]]] = {
    etcd.COMPACTED.message: Compacted,
    etcd.FUTURE_REV.message: InvalidRequest,
    etcd.NO_SPACE.message: NoSpace,
    etcd.LEASE_NOT_FOUND.message: LeaseLost,
    etcd.PERMISSION_DENIED.message: PermissionDenied,
    **dict.fromkeys(
        NEEDS_LOGIN | _texts(etcd.AUTH_FAILED, etcd.NO_PASSWORD_USER), AuthenticationFailed
    ),
    # Definite refusals, although their codes are transient ones.
    **dict.fromkeys(
        _texts(
            etcd.UNHEALTHY,
            etcd.MEMBER_NOT_ENOUGH_STARTED,
            etcd.PASSWORD_TOO_LONG,
            etcd.VERIFY_ONLY,
            etcd.LOCK_SESSION_EXPIRED,
            etcd.ELECTION_NOT_LEADER,
            etcd.ELECTION_NO_LEADER,
            etcd.ELECTION_MISSING_LEADER,
        ),
        ClientError,
    ),
}


def deadline_exceeded() -> Unavailable:
    return Unavailable("Deadline Exceeded", StatusCode.DEADLINE_EXCEEDED)


def never_sent(error: grpc.RpcError) -> bool:
    """Return whether a request failed before it had a connection, so that no server has seen it."""
    return isinstance(error, Unreachable) or str(error.details()).startswith(_NEVER_SENT)


def is_transient(error: grpc.RpcError) -> bool:
    """Return whether the member or the connection failed, rather than the request."""
    if isinstance(error, ClientError):
        return isinstance(error, Unavailable)
    details = str(error.details())
    if details in NOT_PROPOSED or "RST_STREAM" in details or never_sent(error):
        return True
    return error.code() in _TRANSIENT and details not in _CLASSES


def is_unforeseen(error: ClientError) -> bool:
    """Return whether no subclass fits an error, as for a proxy's status. It may well pass."""
    return type(error) is ClientError


def may_have_applied(error: grpc.RpcError) -> bool:
    """Return whether a write that failed in this way can have taken effect."""
    details = str(error.details())
    if never_sent(error):
        return False
    if error.code() in _SHARED_CODES:
        return not details.startswith(_REFUSALS)
    return is_transient(error) and details not in NOT_PROPOSED


def is_applied(error: grpc.RpcError) -> bool:
    """Return whether a write was carried out, and only its response was too large."""
    return any(text in str(error.details()) for text in _APPLIED)


def port_hint(error: grpc.RpcError) -> str:
    """Return advice if the server answered in another protocol than gRPC, or ""."""
    symptoms = ("Expected SETTINGS frame", "Trying to connect an http1.x server")
    if not any(sign in str(error.details()) for sign in symptoms):
        return ""
    return "this is not a client port; use the port of --listen-client-urls, not the peer port"


def refusal(error: grpc.RpcError) -> ClientError:
    """Return the exception for a request that the server definitely refused."""
    details = str(error.details())
    code = error.code()
    invalid = code is StatusCode.INVALID_ARGUMENT or "received message larger" in details
    hint = "the cluster may need user= and password=" if details == etcd.USER_EMPTY.message else ""
    return _CLASSES.get(details, InvalidRequest if invalid else ClientError)(details, code, hint)


def cancellation(reason: str, compact_revision: int) -> ClientError:
    """Return the exception for a watch that the server has canceled."""
    if compact_revision:
        error = Compacted(etcd.COMPACTED.message, hint=f"the oldest is {compact_revision}")
        error.compact_revision = compact_revision
        return error
    details = reason.rpartition(" desc = ")[2] or etcd.WATCH_CANCELED.message
    return _CLASSES.get(details, WatchCanceled)(details, StatusCode.CANCELLED)
