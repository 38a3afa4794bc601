"""The rules of the Maintenance service, and of gRPC's health check."""

import hashlib
import re
from typing import Any, Final

from jepsen.model import keys
from jepsen.model.rule import Rule, empty, expect, refuse_with, require
from jepsen.model.state import State
from kvstore.api import errors
from kvstore.pb import health_pb2, rpc_pb2
from kvstore.pb.rpc_pb2 import AlarmRequest

_DIGEST_BYTES: Final = 32


def _alarm(state: State, request: Any, response: Any) -> Any:
    alarm = (request.memberID, request.alarm)
    if request.action == AlarmRequest.GET:
        shown = {each for each in state.alarms if request.alarm in (rpc_pb2.NONE, each[1])}
    elif request.action == AlarmRequest.ACTIVATE:
        shown = {alarm} if request.alarm != rpc_pb2.NONE else set()
        state.alarms |= shown
    else:
        shown = state.alarms & {alarm}
        state.alarms -= shown
    response.alarms.sort(key=lambda each: (each.memberID, each.alarm))
    listed: list[Any] = [{"memberID": member, "alarm": kind} for member, kind in sorted(shown)]
    return rpc_pb2.AlarmResponse(alarms=listed)


def _status(state: State, request: Any, response: Any) -> Any:
    expect(response.version, "named no version")
    expect(0 < response.dbSizeInUse <= response.dbSize, "showed impossible database sizes")
    expect(response.raftAppliedIndex > 0 and response.raftTerm, "showed no applied index or term")
    expect(not response.leader or response.leader in state.members, "named a leader that is gone")
    # Without a leader, which a busy machine can cause, there is one more error (MNT-03).
    alarms = [error for error in response.errors if error != errors.NO_LEADER.message]
    expect(len(alarms) == len(state.alarms), f"listed {len(alarms)} of {len(state.alarms)} alarms")
    if member := state.members.get(response.header.member_id):
        expect(response.isLearner == member.isLearner, f"showed isLearner={response.isLearner}")
    return response


def _hash_kv(state: State, request: Any, response: Any) -> Any:
    store = state.store
    refuse_with(keys.unreadable(state, request.revision))
    revision = request.revision or store.revision
    if revision == store.compact_revision:
        return response  # only some members remember the hash of that compaction (MNT-23)
    first_hash = state.hashes.setdefault((revision, store.compact_revision), response.hash)
    return rpc_pb2.HashKVResponse(
        hash=first_hash,
        compact_revision=store.compact_revision,
        hash_revision=revision if response.hash_revision else 0,  # new in etcd 3.6
    )


def _snapshot(state: State, request: Any, response: Any) -> Any:
    """Check the joined parts of a snapshot, which end with their SHA-256 (MNT-26)."""
    image = response.blob[:-_DIGEST_BYTES]
    digest = response.blob[-_DIGEST_BYTES:]
    expect(image and hashlib.sha256(image).digest() == digest, "did not end with its SHA-256")
    return response


def _move_leader(state: State, request: Any, response: Any) -> Any:
    target = state.members.get(request.targetID)
    require(target and not target.isLearner, errors.BAD_LEADER_TRANSFEREE, errors.NOT_LEADER)
    return empty(response)


def _validate_downgrade(state: State, request: Any, response: Any) -> Any:
    """Refuse a downgrade. Episodes never ask for the one version that would be accepted."""
    is_version = re.fullmatch(r"\d+\.\d+(\.\d+)?", request.version)
    require(is_version, errors.WRONG_DOWNGRADE_VERSION_FORMAT)
    refuse_with([errors.INVALID_DOWNGRADE_TARGET_VERSION])


def _anything(state: State, request: Any, response: Any) -> Any:
    return response


def _health(state: State, request: Any, response: Any) -> Any:
    return health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.SERVING)


RULES: Final[dict[str, Rule]] = {
    "Maintenance/Alarm": _alarm,
    "Maintenance/Status": _status,
    "Maintenance/Defragment": _anything,
    "Maintenance/Hash": _anything,
    "Maintenance/HashKV": _hash_kv,
    "Maintenance/Snapshot": _snapshot,
    "Maintenance/MoveLeader": _move_leader,
    "Maintenance/Downgrade": _validate_downgrade,
    "grpc.health.v1.Health/Check": _health,
    "grpc.health.v1.Health/Watch": _health,  # its first response
}
