"""Faults on clients' calls. The proxy in `kvstore.cluster.proxies.rpcs` applies them."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import grpc

from kvstore.api import errors
from kvstore.cluster.credentials.rpc_errors import ignoring, retry
from kvstore.cluster.faults.injection import FaultMissed, FaultUnavailable, Injection
from kvstore.cluster.faults.targets import ELECTION_S, require_leader
from kvstore.cluster.processes.launch import NotInTime
from kvstore.cluster.proxies.rpcs import rules
from kvstore.pb import rpc_pb2

if TYPE_CHECKING:
    from kvstore.cluster.faults.backend import Backend
    from kvstore.cluster.proxies.rpcs.control import Control
    from kvstore.cluster.proxies.rpcs.watches import Watch

SCRATCH_KEY: Final = b"/kvstore-fault/compact-watch"
_COMPACT_WATCH: Final = "compact-watch"
_DELETE_SCRATCH: Final = rpc_pb2.DeleteRangeRequest(key=SCRATCH_KEY)


def lose_answer(
    self: Backend,
    *,
    method: str = "",
    prefix: str | bytes = "",
    count: int | None = None,
    rate: float = 1.0,
    seed: int = 0,
    error: str = "timeout",
) -> Injection:
    """Apply writes, but give the client an error instead of the answer.

    Args:
        method: the methods to hit, such as "Put" or "Put,Txn". The default is all writes of keys,
            leases and locks.
        prefix: hit only calls that touch a key with this prefix.
        count: stop after this many calls.
        rate: the fraction of matching calls to hit, above 0 and at most 1.
        seed: the random seed that decides which calls are hit.
        error: timeout, timeout-leader-fail, timeout-connection-lost, stopped, reset (break the
            connection) or hang (do not answer).

    Like all faults on calls, this method raises FaultUnavailable unless the `Cluster` was created
    with ``call_faults=True``.
    """
    _require_error(error, rules.UNKNOWN_OUTCOMES)
    selection = (method, rules.WRITES, prefix, count, rate, seed)
    return _add(self, "lose-answer", f"with {error}", *selection, error=error)


def fail(
    self: Backend,
    error: str,
    *,
    method: str = "",
    prefix: str | bytes = "",
    count: int | None = None,
    rate: float = 1.0,
    seed: int = 0,
) -> Injection:
    """Reject calls with one of etcd's errors. The calls are not applied.

    Args:
        error: no-leader, leader-changed, too-many-requests, no-space, request-too-large, compacted,
            future-revision, lease-not-found, invalid-auth-token, auth-old-revision,
            permission-denied, corrupt, or any error of lose-answer.
        method: the methods to hit, such as "Put", "Put,Txn" or "read". The default is every unary
            method, plus RangeStream and LeaseKeepAlive. For a streaming method, the stream fails
            when the client sends its next request.
        prefix: hit only calls that touch a key with this prefix.
        count: stop after this many calls.
        rate: the fraction of matching calls to hit, above 0 and at most 1.
        seed: the random seed that decides which calls are hit.
    """
    _require_error(error, rules.ERRORS)
    selection = (method, rules.REQUESTS, prefix, count, rate, seed)
    return _add(self, "fail", f"with {error}", *selection, error=error)


def delay(
    self: Backend,
    delay_s: float,
    *,
    method: str = "",
    prefix: str | bytes = "",
    count: int | None = None,
    rate: float = 1.0,
    seed: int = 0,
) -> Injection:
    """Apply calls at once, but delay their answers. Healing delivers the pending answers.

    Args:
        delay_s: the delay.
        method: the methods to hit, such as "Put", "Put,Txn" or "read". The default is every unary
            method, plus RangeStream and LeaseKeepAlive. In a stream, each response counts as a
            call.
        prefix: hit only calls that touch a key with this prefix.
        count: stop after this many calls.
        rate: the fraction of matching calls to hit, above 0 and at most 1.
        seed: the random seed that decides which calls are hit.
    """
    if isinstance(delay_s, str) or not 0 < delay_s < math.inf:
        raise ValueError(f"the delay must be a number of seconds above 0, not {delay_s!r}")
    selection = (method, rules.REQUESTS, prefix, count, rate, seed)
    return _add(self, "delay", f"by {delay_s:g} s", *selection, delay_s=delay_s)


def silence_watch(self: Backend, *, prefix: str | bytes = "") -> Injection:
    """Hold back the events of open watches until the fault is healed.

    Pings and new watches still work.

    Args:
        prefix: hit only watches that cover a key with this prefix.

    Raises FaultMissed if no open watch matches `prefix`.
    """
    watches, resume = proxy(self).silence("silence-watch", _encoded(prefix))
    if not watches:
        raise _no_watch(prefix)
    return self._injections.add(
        "silence-watch",
        [],
        _prefix_phrase(prefix),
        unit="watch",
        hits=lambda: len(watches),
        undo=resume,
    )


def compact_watch(self: Backend, *, prefix: str | bytes = "") -> Injection:
    """Compact the history, and cancel open watches as if they had fallen behind the compaction.

    The fault first advances the store's revision by putting and deleting the key
    /kvstore-fault/compact-watch. Compaction discards the older revisions of all keys.

    Args:
        prefix: hit only watches that cover a key with this prefix.

    Raises FaultMissed if no open watch matches `prefix`, or if there is no leader.
    """
    require_leader(self)  # first, so that the watches are not silent during an election
    behind = FallingBehind(self, prefix)
    injection = behind.begin()
    try:
        behind.compact()
    finally:
        injection.heal()
    return injection


class FallingBehind:
    """The two steps of compact-watch."""

    def __init__(self, cluster: Backend, prefix: str | bytes) -> None:
        self._cluster = cluster
        self._prefix = prefix
        self._watches: list[Watch] = []
        self._hits = 0

    def begin(self) -> Injection:
        """Silence the watches. Raises FaultMissed."""
        cluster = self._cluster
        prefix = self._prefix
        self._watches, resume = proxy(cluster).silence(_COMPACT_WATCH, _encoded(prefix))
        if not self._watches:
            raise _no_watch(prefix)
        self._hits = len(self._watches)
        self._injection = cluster._injections.add(
            _COMPACT_WATCH,
            [],
            _prefix_phrase(prefix),
            unit="watch",
            hits=lambda: self._hits,
            undo=resume,
        )
        return self._injection

    def compact(self) -> None:
        """Compact, and end the silenced watches. Raises FaultMissed, grpc.RpcError."""
        cluster = self._cluster
        call = partial(cluster._admin.call, require_leader(cluster))
        try:
            call("KV/Put", rpc_pb2.PutRequest(key=SCRATCH_KEY))
            revision = call("KV/DeleteRange", _DELETE_SCRATCH).header.revision
        except grpc.RpcError:
            _remove_scratch_key(cluster)
            raise
        with ignoring(errors.COMPACTED):
            call("KV/Compact", rpc_pb2.CompactionRequest(revision=revision))
        self._injection.detail = f"{_prefix_phrase(self._prefix)} at revision {revision}".lstrip()
        self._hits = proxy(cluster).compact(self._watches, revision, _COMPACT_WATCH)
        if not self._hits:
            raise FaultMissed(f"{_no_watch(self._prefix)} that starts before revision {revision}")


def _remove_scratch_key(cluster: Backend) -> None:
    """Delete `SCRATCH_KEY` once there is a leader, so that the program's checks do not see it."""

    def delete() -> None:
        cluster._admin.call(require_leader(cluster), "KV/DeleteRange", _DELETE_SCRATCH)

    with contextlib.suppress(FaultMissed, NotInTime, grpc.RpcError):
        retry(delete, 2 * ELECTION_S, "the fault's own key is deleted")


def cut_watch(
    self: Backend, *, prefix: str | bytes = "", delay_s: float = 0.0, again: int = 0
) -> Injection:
    """End the streams of open watches with the error "server stopped".

    Args:
        prefix: hit only streams with a watch that covers a key with this prefix.
        delay_s: withhold events for this long before ending the streams, so that clients have
            events to catch up on.
        again: when a client reopens a stream, end the new stream too, up to this many times. Each
            new stream ends just after its `created` response.

    Raises FaultMissed if no open watch matches `prefix`.
    """
    if isinstance(delay_s, str) or not 0 <= delay_s < math.inf:
        raise ValueError(f"the delay must be a number of seconds, 0 or more, not {delay_s!r}")
    if not isinstance(again, int) or again < 0:
        raise ValueError(f"again: expected a whole number, 0 or more, not {again!r}")
    cut, stop = proxy(self).cut(_encoded(prefix), delay_s, again)
    if not cut.found:
        stop()
        raise _no_watch(prefix)
    details = [f"events held back for {delay_s:g} s first"] if delay_s else []
    if again:
        details.append(f"a cut of the next {f'{again} watches' if again > 1 else 'watch'} too")
    words = [_prefix_phrase(prefix), f"with {', and '.join(details)}" if details else ""]
    return self._injections.add(
        "cut-watch",
        [],
        " ".join(filter(None, words)),
        unit="stream",
        hits=lambda: cut.hits,
        undo=stop,
        lasts=lambda: cut.active,
    )


def fail_release(
    self: Backend, *, prefix: str | bytes = "", count: int | None = None, error: str = "no-leader"
) -> Injection:
    """Reject requests that release a lock or another leased key. The requests are not applied.

    The fault hits Unlock and Resign. It also hits a client that deletes a leased key of its own, or
    revokes that key's lease.

    Args:
        prefix: hit only calls that touch a key with this prefix. With a prefix, LeaseRevoke is
            never hit.
        count: stop after this many calls.
        error: the error to return, from the same list as for the `fail` fault.
    """
    _require_error(error, rules.ERRORS)
    selection = ("", rules.WRITES, prefix, count, 1.0, 0)
    return _add(self, "fail-release", f"with {error}", *selection, error=error)


def expire_tokens(self: Backend) -> Injection:
    """Expire all auth tokens, so that clients must log in again. Open streams keep working.

    Raises FaultMissed if no client has a token.
    """
    if not (hits := proxy(self).expire_tokens()):
        raise FaultMissed("no client has a token: none has logged in since tokens last expired")
    return self._injections.add("expire-tokens", [], unit="token", hits=lambda: hits)


def _add(
    cluster: Backend,
    name: str,
    effect: str,
    method: str,
    default: frozenset[str],
    prefix: str | bytes,
    count: int | None,
    rate: float,
    seed: int,
    *,
    error: str = "",
    delay_s: float = 0.0,
) -> Injection:
    methods = rules.methods(method)
    rule = rules.Rule(
        name, methods or default, _encoded(prefix), count, rate, seed, error=error, delay_s=delay_s
    )
    words = [
        ",".join(sorted(methods)),
        _prefix_phrase(prefix),
        effect,
        f"for {rate * 100:g}% of calls" if rate < 1 else "",
        f"at most {count} {'times' if count > 1 else 'time'}" if count else "",
    ]
    return cluster._injections.add(
        name,
        [],
        " ".join(filter(None, words)),
        unit="call",
        hits=lambda: rule.hits,
        undo=proxy(cluster).add(rule),
        lasts=lambda: rule.active,
    )


def proxy(cluster: Backend) -> Control:
    """Return the proxy for calls. Raises FaultUnavailable."""
    if cluster.calls is None:
        raise FaultUnavailable("call_faults")
    return cluster.calls


def _require_error(error: str, known: Mapping[str, object]) -> None:
    if error not in known:
        why = "promises that nothing was applied" if error in rules.ERRORS else "is unknown"
        raise ValueError(f"error: {error!r} {why}; use one of {', '.join(known)}")


def _encoded(prefix: str | bytes) -> bytes:
    return prefix.encode(errors="surrogateescape") if isinstance(prefix, str) else bytes(prefix)


def _prefix_phrase(prefix: str | bytes) -> str:
    return f"under {prefix!r}" if prefix else ""


def _no_watch(prefix: str | bytes) -> FaultMissed:
    return FaultMissed(f"no client has an open watch {_prefix_phrase(prefix)}".rstrip())
