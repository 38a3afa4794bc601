"""Decide whether an etcd member's database holds everything that its cluster has stored.

That is certain in two cases: ``etcdutl snapshot restore`` has just made the directory, or the
member is alone in its cluster and no log entry is missing from the database. Entries are never
replayed, because only etcd knows exactly what they would do.

After a clean stop, etcd 3.5 and later have recorded the log's last index in the database. etcd 3.4
records it only when keys or users change. So the entries after it are compared with the data.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvstore.api.errors import EtcdError
from kvstore.pb import etcd_log_pb2 as pb
from kvstore.pb.rpc_pb2 import AlarmRequest, RequestOp, TxnRequest
from kvstore.server.apply.alarms import Alarms
from kvstore.server.apply.txn import apply_txn
from kvstore.server.bbolt.reader import Database
from kvstore.server.bootstrap.etcd_log import EtcdLog, read_log, read_snapshot, request_of
from kvstore.server.lease.encoding import encode_id
from kvstore.server.lease.lessor import Lessor
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.mvcc.store import Store
from kvstore.server.node.bootstrap import first_position
from kvstore.server.snapshot import schema
from kvstore.server.storage.backend.contract import AUTH, LEASES, Backend
from raft import EntryTerm, SnapshotMeta

_WITHOUT_DATA: Final = frozenset(
    ("range", "authenticate", "auth_status", "user_get", "user_list", "role_get", "role_list",
     "v2", "cluster_version", "publish", "lease_checkpoint")
)  # fmt: skip
"""Request kinds that are safe to drop: they only read, or the new member repeats their effect."""


@dataclass(frozen=True, slots=True)
class Origin:
    """Identity and log position with which a member continues on an adopted database."""

    cluster_id: int
    member_id: int
    members: Sequence[MemberInfo]
    position: SnapshotMeta
    unconfirmed: Sequence[pb.Request] = ()
    """Logged requests that the database may lack; see `confirm`."""


def examine(database: Database, segments: Sequence[Path], snap_dir: Path) -> Origin:
    """Return the `Origin` of an etcd member. Raises ValueError if it cannot be adopted."""
    applied = int.from_bytes(_bucket(database, schema.META).get(schema.CONSISTENT_INDEX, b""))
    log = read_log(segments, applied)
    cluster_id = log.identity.cluster_id
    own_id = log.identity.member_id
    restored = _restored_members(log)
    if own_id in restored:
        return Origin(cluster_id, own_id, list(restored.values()), first_position(restored))
    stored = {info.id: info for info in map(_member, _bucket(database, schema.MEMBERS).values())}
    members, v2_keys = read_snapshot(snap_dir, log.snapshot)
    _follow_conf_changes(members, log, applied, stored)
    if own_id not in members or own_id not in stored:
        raise ValueError(f"member {own_id:x} was removed from its cluster or never started")
    if len(members) > 1:
        raise ValueError(f"it is one of {len(members)} members, and the others may have newer data")
    if v2_keys or log.last_v2_write > log.snapshot.index:
        raise ValueError("it has keys of the v2 API, which neither database nor snapshots contain")
    if len(log.tail) != log.last_index - applied:
        raise ValueError(f"its database (index {applied}) does not fit its log ({log.last_index})")
    requests = [request_of(e) for e in log.tail if e.data and e.type != pb.Entry.CONF_CHANGE]
    unconfirmed = [r for r in requests if r.WhichOneof("kind") not in _WITHOUT_DATA]
    if not all(request.WhichOneof("kind") for request in unconfirmed):
        raise _log_ahead()
    # Keep etcd's term: clients such as Patroni distrust a cluster whose term decreases.
    term = EntryTerm(log.hard_state.term)
    position = first_position([own_id])._replace(index=log.last_index, term=term)
    return Origin(cluster_id, own_id, [stored[own_id]], position, unconfirmed)


def _restored_members(log: EtcdLog) -> dict[int, MemberInfo]:
    """Return the members of a freshly restored log (only additions and a snapshot), else {}."""
    if log.snapshot.term != 1 or not len(log.conf_changes) == log.snapshot.index == log.last_index:
        return {}
    changes = (pb.ConfChange.FromString(entry.data) for entry in log.conf_changes)
    return {change.member_id: _member(change.member_json) for change in changes}


def _follow_conf_changes(
    members: set[int], log: EtcdLog, applied: int, stored: Mapping[int, MemberInfo]
) -> None:
    """Add to the snapshot's `members` every id that may be a member at the log's end.

    The database's list alone would not do: a restore by etcd 3.4 leaves the old cluster in it.
    """
    for entry in log.conf_changes:
        if entry.index <= log.snapshot.index:
            continue
        change = pb.ConfChange.FromString(entry.data)
        if change.type == pb.ConfChange.REMOVE:
            if entry.index <= max(applied, log.hard_state.commit):
                members.discard(change.member_id)
        elif change.member_id in stored or entry.index > applied:  # else etcd refused it
            members.add(change.member_id)


def confirm(requests: Sequence[pb.Request], backend: Backend) -> None:
    """Raise ValueError unless `backend` reflects all `requests`. Discard it after an error."""
    if not requests:
        return
    store = Store(backend)
    alarms = Alarms(backend)
    lessor = Lessor(backend, min_ttl=1)
    lessor.restore(store.take_attachments())
    agrees: dict[object, bool] = {}  # for each lease and alarm, only the last request counts
    for request in requests:
        match request.WhichOneof("kind"):
            case "lease_grant" | "lease_revoke" as kind:
                lease = encode_id(request.lease_grant.ID or request.lease_revoke.ID)
                agrees[lease] = (backend.get(LEASES, lease) is None) == (kind == "lease_revoke")
            case "alarm":
                alarm = (request.alarm.memberID, request.alarm.alarm)
                action = request.alarm.action
                if action != AlarmRequest.GET:
                    agrees[alarm] = alarms.has(*alarm) == (action == AlarmRequest.ACTIVATE)
            case "auth_enable":
                bucket, key, enabled = schema.AUTH_ENABLED
                agrees[key] = backend.get(AUTH, schema.auth_key(bucket, key)) == enabled
            case "compaction":
                revision = request.compaction.revision
                agrees[revision] = not store.compact_revision < revision <= store.revision
            case "delete_range":
                deletion = RequestOp(request_delete_range=request.delete_range)
                _require_no_effect(store, lessor, TxnRequest(success=[deletion]))
            case "txn":
                _require_no_effect(store, lessor, request.txn)
            case _:
                raise _log_ahead()
    if not all(agrees.values()):
        raise _log_ahead()


def _require_no_effect(store: Store, lessor: Lessor, txn: TxnRequest) -> None:
    before = store.revision
    try:
        apply_txn(store, lessor, txn, answered=False)
    except EtcdError as error:  # the transaction may have succeeded when etcd applied it
        raise _log_ahead() from error
    if store.revision != before:
        raise _log_ahead()


def _log_ahead() -> ValueError:
    return ValueError(
        "its log may hold writes that its database lacks (to settle that, start etcd, put any key"
        " and stop it with SIGTERM)"
    )


def _member(encoded: bytes) -> MemberInfo:
    """Decode etcd's record of a member, leaving out its name and client URLs."""
    match json.loads(encoded):
        case {"id": int(member_id), "peerURLs": list(urls)}:
            return MemberInfo(member_id, "", tuple(urls))
    raise ValueError(f"{encoded!r} does not describe a member")


def _bucket(database: Database, name: bytes) -> dict[bytes, bytes]:
    bucket = dict(database.buckets()).get(name)
    pairs = () if bucket is None else bucket.items()
    return {key: value for key, value in pairs if isinstance(value, bytes)}
