"""Faults that kill a member while it is processing a request.

These faults aim from outside, so they work on any server. They time one request, and kill at a
drawn moment of the next. The missing answer proves that the work was in progress.
"""

import time
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import grpc
from google.protobuf.message import Message

from kvstore.cluster.members import membership
from kvstore.cluster.members.requests import flood, starter
from kvstore.nemesis.faults import changes
from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import RealScene
from kvstore.nemesis.scene import Script
from kvstore.pb import rpc_pb2

ATTEMPTS: Final = 8
WORK_S: Final = 1.0
"""The longest wait before the kill."""
CALL_S: Final = 10.0
COMPACTED_KEYS: Final = 100
_aimed = partial(
    server_fault,
    Resource.PROCESSES | Resource.PEER_LINKS | Resource.STORE,
    ends_members=True,
    length=0,
)


class _Work(NamedTuple):
    """A request that gives the victim work, and the words for it."""

    rpc: str
    request: Message
    detail: str = ""


def _kill_at_work(scene: RealScene, next_work: Callable[[int], _Work]) -> Script:
    """SIGKILL a member before it has answered a request. `next_work` may raise grpc.RpcError."""
    victim = scene.pick_leader_or_any()
    injection = scene.counted()
    delay_s = WORK_S
    for _ in range(ATTEMPTS):
        try:
            work = next_work(victim)
            injection.detail = work.detail
            call = starter(scene.cluster, victim, work.rpc, CALL_S)(work.request)
            began = time.monotonic()
            call.result(delay_s)
            delay_s = scene.random.uniform(0.0, min(delay_s, time.monotonic() - began))
        except grpc.RpcError:
            time.sleep(WORK_S / ATTEMPTS)  # an election may be under way
        except grpc.FutureTimeoutError:
            scene.cluster.kill(victim)
            injection.count = 1
            injection.detail = f"{work.detail} after {delay_s * 1e3:.0f} ms".lstrip()
            break
    yield injection
    scene.start_ended(victim)


@_aimed()
def kill_in_defragment(scene: RealScene) -> Script:
    """SIGKILL a member while it defragments its database, then start it."""
    work = _Work("Maintenance/Defragment", rpc_pb2.DefragmentRequest())
    yield from _kill_at_work(scene, lambda _: work)


@_aimed(needs_history=1)
def kill_in_compact(scene: RealScene) -> Script:
    """SIGKILL a member while it compacts its history, then start it."""

    def compaction(victim: int) -> _Work:
        """Write and delete keys first, so that every attempt has equally much to compact."""
        prefix = b"chaos/deleted/"
        puts = [rpc_pb2.PutRequest(key=b"%s%d" % (prefix, n)) for n in range(COMPACTED_KEYS)]
        flood(scene.cluster, victim, "KV/Put", puts, CALL_S)
        delete = rpc_pb2.DeleteRangeRequest(key=prefix, range_end=prefix + b"\xff")
        revision = scene.cluster.admin.call(
            victim, "KV/DeleteRange", delete, CALL_S
        ).header.revision
        request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
        return _Work("KV/Compact", request, f"at {revision}")  # the checkers read this revision

    yield from _kill_at_work(scene, compaction)


@_aimed(min_members=3)
def kill_in_change(scene: RealScene) -> Script:
    """SIGKILL a member while it adds or removes a learner, then start it."""
    cluster = scene.cluster
    learner = changes.spare_member(cluster)

    def change(_: int) -> _Work:
        if (member_id := membership.id_of(cluster, learner)) is not None:
            return _Work(
                "Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member_id), "a removal"
            )
        addition = rpc_pb2.MemberAddRequest(
            peerURLs=[cluster.members[learner].peer_url], isLearner=True
        )
        return _Work("Cluster/MemberAdd", addition, "an addition")

    yield from _kill_at_work(scene, change)
    # The change may be in the victim's log, and can still commit after its restart.
    changes.await_service(cluster)
    changes.unlist(cluster, learner)
