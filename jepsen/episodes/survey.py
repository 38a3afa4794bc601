"""Reads all that a client can read. The session compares each answer with the model's."""

import contextlib
import time
from collections.abc import Sequence
from functools import partial
from http import HTTPStatus
from typing import Final

import grpc

from jepsen.episodes import outcomes, transport
from jepsen.episodes.outcomes import Stopped, Violation
from jepsen.episodes.session import ATTEMPTS, Session
from jepsen.episodes.transport import Route
from jepsen.episodes.watches import Watches
from jepsen.model import leases
from jepsen.model.state import EVERYTHING
from kvstore.api.errors import EtcdError
from kvstore.cluster.credentials.security import ROOT
from kvstore.pb import rpc_pb2

_POLL_S: Final = 0.05
_LATE_S: Final = 10.0
"""How long after its TTL a lease may still exist under one leader. Usually it is below 1 s."""


def survey(session: Session, members: Sequence[int], keys: Sequence[bytes]) -> None:
    """Read everything from these members, and try what each user may do with `keys`.

    The reads that etcd serves through its log come last, since any entry might mend something.
    """
    await_expiries(session)
    for member in members:
        _read_keys(session, member)
        _read_leases(session, member)
        _read_member(session, member)
    with contextlib.ExitStack() as stack:  # all at once, since etcd takes 0.1 s to begin
        histories = [_watch_history(session, member, stack) for member in members]
        for history in histories:
            history.await_events()
            history.cancel()
    for member in members:
        _try_reads(session, member, keys)
    for member in members:
        _try_writes(session, member, keys)
        session.log_out(ROOT)  # so that this member must issue the next token
        _read_users(session, member)
        session.call(member, "Maintenance/Alarm")
        _read_health(session, member)


def read_back(session: Session) -> None:
    """Read the lists from the member of the last change at once, before it writes its files."""
    member = session.last_writer
    if member in session.present:
        for rpc in ("Auth/UserList", "Auth/RoleList", "Lease/LeaseLeases", "Cluster/MemberList"):
            session.call(member, rpc)
        session.call(member, "KV/Range", {**EVERYTHING, "keys_only": True})


def await_expiries(session: Session) -> None:
    """Wait until the leases with a short TTL have expired, which they must not do early."""
    for lease_id, lease in list(session.state.leases.items()):
        if lease.ttl_s >= leases.LONG_TTL_S:
            continue
        deadline = time.monotonic() + lease.ttl_s + _LATE_S
        while _is_listed(session, lease_id):
            if session.stop.wait(_POLL_S):
                raise Stopped
            if time.monotonic() > deadline:
                text = (
                    f"a lease with a TTL of {lease.ttl_s} s did not expire {_LATE_S:g} s after it"
                )
                session.give_up("expiry", text, outcomes.NO_EXPIRY)
        if (lived_s := time.monotonic() - lease.renewed_at) < lease.ttl_s:
            text = f"a lease with a TTL of {lease.ttl_s} s was gone after {lived_s:.1f} s"
            raise Violation(outcomes.WRONG_ANSWER, text, subjects=[lease_id])
        leases.end_lease(session.state, lease_id)
        session.steps.append(f"the lease {lease_id} expires")
        session.after_fault()


def _is_listed(session: Session, lease: int) -> bool:
    member = session.present[0]
    request = rpc_pb2.LeaseLeasesRequest()
    session.catch_up(member)
    try:
        listed = session.cluster.admin.call(member, "Lease/LeaseLeases", request)
    except grpc.RpcError:
        return True
    return any(lease == status.ID for status in listed.leases)


def _read_keys(session: Session, member: int) -> None:
    store = session.state.store
    read = partial(session.call, member, "KV/Range")
    read(EVERYTHING)
    read({**EVERYTHING, "serializable": True, "count_only": True})
    oldest = max(store.compact_revision, 1)
    edges = {oldest - 1, oldest, (oldest + store.revision) // 2, store.revision - 1}
    for revision in sorted({*edges, store.revision + 1} - {0}):
        read({**EVERYTHING, "revision": revision, "keys_only": revision != oldest})
    if store.revision > store.compact_revision:
        session.call(member, "Maintenance/HashKV")
    if store.compact_revision > 0:
        session.call(member, "Maintenance/HashKV", {"revision": store.compact_revision})


def _watch_history(session: Session, member: int, stack: contextlib.ExitStack) -> Watches:
    compact_revision = session.state.store.compact_revision
    watches = Watches(session, member)
    stack.callback(watches.close)
    watches.create(**EVERYTHING, start_revision=max(compact_revision, 1), prev_kv=True)
    return watches


def _read_leases(session: Session, member: int) -> None:
    session.call(member, "Lease/LeaseLeases")
    for lease in sorted(session.state.leases):
        session.call(member, "Lease/LeaseTimeToLive", {"ID": lease, "keys": True})


def _read_member(session: Session, member: int) -> None:
    session.call(member, "Cluster/MemberList", {"linearizable": False})
    session.call(member, "Maintenance/Status")


def _read_users(session: Session, member: int) -> None:
    auth = session.state.auth
    for rpc in ("Auth/AuthStatus", "Auth/UserList", "Auth/RoleList"):
        session.call(member, rpc)
    for name in sorted(auth.users):
        session.call(member, "Auth/UserGet", {"name": name})
    for name in sorted(auth.roles):
        session.call(member, "Auth/RoleGet", {"role": name})


def _callers(session: Session) -> list[str]:
    auth = session.state.auth
    can_log_in = [name for name, user in auth.users.items() if user.password and name != ROOT]
    return ["", *sorted(can_log_in)] if auth.enabled else []


def _try_reads(session: Session, member: int, keys: Sequence[bytes]) -> None:
    for caller in _callers(session):
        for fields in [EVERYTHING, *({"key": key} for key in keys if caller)]:
            session.call(member, "KV/Range", {**fields, "count_only": True}, caller=caller)
    for token in session.ended_tokens[-2:] if session.state.auth.enabled else ():
        for key in keys:
            session.call(member, "KV/Range", {"key": key}, caller="", token=token)


def _try_writes(session: Session, member: int, keys: Sequence[bytes]) -> None:
    """Send puts in a branch that is not taken. They need permission all the same (AUT-25)."""
    steps = len(session.steps)
    for caller in _callers(session):
        for key in keys if caller else keys[:1]:
            unused_put = {"failure": [{"request_put": {"key": key}}]}
            session.call(member, "KV/Txn", unused_put, caller=caller)
    del session.steps[steps:]  # they change nothing


def _read_health(session: Session, member: int) -> None:
    """Check the pages that tell a supervisor whether the member works (HTP-01, HTP-02)."""
    state = session.state
    is_corrupt = state.has_alarm(rpc_pb2.CORRUPT)
    pages = {
        "/health": not state.alarms,
        "/health?exclude=NOSPACE&serializable=true": not is_corrupt,
        "/version": True,
    }
    for path, is_well in pages.items():
        expected = HTTPStatus.OK if is_well else HTTPStatus.SERVICE_UNAVAILABLE
        page = f"GET {path} on {session.cluster.members[member].name}"
        status = _status_of(session, member, path, expected)
        if status == HTTPStatus.OK != expected:
            raise Violation(outcomes.WRONG_ANSWER, f"{page} reported health during an alarm")
        if status != expected:  # an election or a slow read also makes a member unhealthy
            session.give_up(path, f"{page} answered with HTTP {status}, instead of {expected:d}")


def _status_of(session: Session, member: int, path: str, expected: int) -> int:
    status = 0
    for _ in range(ATTEMPTS):
        with contextlib.suppress(EtcdError):
            status = transport.get(Route(session.cluster, member), path)
        if status in (expected, HTTPStatus.OK):
            break
    return status
