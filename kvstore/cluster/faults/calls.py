"""The parts of the faults on calls: their arguments, and the steps of compact-watch."""

import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import grpc

from kvstore.api import errors
from kvstore.cluster.credentials.admin import Admin
from kvstore.cluster.credentials.rpc_errors import ignoring, retry
from kvstore.cluster.faults.injection import FaultMissed, Injection, Injections
from kvstore.cluster.processes.launch import NotInTime
from kvstore.cluster.proxies.rpcs import rules
from kvstore.cluster.proxies.rpcs.control import Control
from kvstore.cluster.proxies.rpcs.watches import Watch
from kvstore.pb import rpc_pb2

ELECTION_S: Final = 15.0
"""How long a fault waits for a leader to be elected."""
SCRATCH_KEY: Final = b"/kvstore-fault/compact-watch"
_COMPACT_WATCH: Final = "compact-watch"
_DELETE_SCRATCH: Final = rpc_pb2.DeleteRangeRequest(key=SCRATCH_KEY)


class FallingBehind:
    """The two steps of compact-watch. `leader` returns the leader, or raises FaultMissed."""

    def __init__(
        self,
        proxy: Control,
        injections: Injections,
        admin: Admin,
        leader: Callable[[], int],
        prefix: str | bytes,
    ) -> None:
        self._proxy = proxy
        self._injections = injections
        self._admin = admin
        self._leader = leader
        self._prefix = prefix
        self._watches: list[Watch] = []
        self._hits = 0

    def begin(self) -> Injection:
        """Silence the watches. Raises FaultMissed."""
        prefix = self._prefix
        self._watches, resume = self._proxy.silence(_COMPACT_WATCH, encoded(prefix))
        if not self._watches:
            raise no_watch(prefix)
        self._hits = len(self._watches)
        self._injection = self._injections.add(
            _COMPACT_WATCH,
            [],
            prefix_phrase(prefix),
            unit="watch",
            hits=lambda: self._hits,
            undo=resume,
        )
        return self._injection

    def compact(self) -> None:
        """Compact, and end the silenced watches. Raises FaultMissed, grpc.RpcError."""
        call = partial(self._admin.call, self._leader())
        try:
            call("KV/Put", rpc_pb2.PutRequest(key=SCRATCH_KEY))
            revision = call("KV/DeleteRange", _DELETE_SCRATCH).header.revision
        except grpc.RpcError:
            self._remove_scratch_key()
            raise
        with ignoring(errors.COMPACTED):
            call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))
        self._injection.detail = f"{prefix_phrase(self._prefix)} at revision {revision}".lstrip()
        self._hits = self._proxy.compact(self._watches, revision, _COMPACT_WATCH)
        if not self._hits:
            raise FaultMissed(f"{no_watch(self._prefix)} that starts before revision {revision}")

    def _remove_scratch_key(self) -> None:
        """Delete `SCRATCH_KEY` once there is a leader, or the program's checks would see it."""

        def delete() -> None:
            self._admin.call(self._leader(), "KV/DeleteRange", _DELETE_SCRATCH)

        with contextlib.suppress(FaultMissed, NotInTime, grpc.RpcError):
            retry(delete, 2 * ELECTION_S, "the fault's own key is deleted")


def require_error(error: str, known: Mapping[str, object]) -> None:
    if error not in known:
        why = "promises that nothing was applied" if error in rules.ERRORS else "is unknown"
        raise ValueError(f"error: {error!r} {why}; use one of {', '.join(known)}")


def encoded(prefix: str | bytes) -> bytes:
    return prefix.encode(errors="surrogateescape") if isinstance(prefix, str) else bytes(prefix)


def prefix_phrase(prefix: str | bytes) -> str:
    return f"under {prefix!r}" if prefix else ""


def no_watch(prefix: str | bytes) -> FaultMissed:
    return FaultMissed(f"no client has an open watch {prefix_phrase(prefix)}".rstrip())
