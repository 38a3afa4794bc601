"""Operators' requests under load: compaction, defragmentation, change of leader."""

import contextlib

import grpc

from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import (
    RealScene,
)
from kvstore.nemesis.scene import Script
from kvstore.pb import rpc_pb2


@server_fault(Resource.STORE, min_members=2)
def move_leader(scene: RealScene) -> Script:
    """Ask the leader to hand over to another member."""
    leader = scene.leader()
    has_moved = scene.move_leader(leader, scene.pick(scene.up(without=leader)))
    yield scene.counted(int(has_moved))


@server_fault(Resource.STORE)
def compact(scene: RealScene) -> Script:
    """Compact the history, up to shortly before the newest revision."""
    has_compacted, detail = compact_history(scene, scene.pick(scene.up() or scene.cluster.numbers))
    yield scene.counted(int(has_compacted), detail)


def compact_history(scene: RealScene, number: int) -> tuple[bool, str]:
    """Return whether a member has compacted, and a detail in which checkers find the revision."""
    detail = ""
    with contextlib.suppress(grpc.RpcError):
        for behind in (scene.random.randrange(200), 0):  # retry at the head if already compacted
            revision = max(scene.cluster.status(number).header.revision - behind, 1)
            detail = f"at {revision}"
            if scene.try_call(number, "KV/Compact", rpc_pb2.CompactionRequest(revision=revision)):
                return True, detail
    return False, detail


@server_fault(Resource.STORE)
def defragment(scene: RealScene) -> Script:
    """Ask a member to defragment its database."""
    response = scene.try_call(scene.pick(), "Maintenance/Defragment", rpc_pb2.DefragmentRequest())
    yield scene.counted(int(response is not None))
