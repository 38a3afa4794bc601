"""Operators' requests under load: compaction, defragmentation, change of leader."""

import contextlib

import grpc
from google.protobuf.message import Message

from kvstore.cluster.cluster import Cluster
from kvstore.nemesis.faults.base import Done, Fault, Resource
from kvstore.pb import rpc_pb2


class Call(Fault):
    """A maintenance request while clients write."""

    _resources = Resource.STORE

    def call(self, number: int, method: str, request: Message) -> Message | None:
        with contextlib.suppress(grpc.RpcError):
            response: Message = self.cluster.admin.call(number, method, request, 20.0)
            return response
        return None


class MoveLeader(Call):
    """Ask the leader to hand over to another member."""

    name = "move-leader"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return "" if cluster.numbers[1:] else "it needs two members"

    def begin(self) -> Done:
        leader = self.leader()
        others = [i for i in self.up() if i != leader]
        if not others:
            return Done([])
        target = self.random.choice(others)
        with contextlib.suppress(grpc.RpcError):
            target_id = self.cluster.status(target).header.member_id
            request = rpc_pb2.MoveLeaderRequest(targetID=target_id)
            response = self.call(leader, "Maintenance/MoveLeader", request)
            return Done(self.names([target]), effect=int(response is not None))
        return Done(self.names([target]))


class Compact(Call):
    """Compact the history, up to shortly before the newest revision."""

    name = "compact"

    def begin(self) -> Done:
        number = self.random.choice(self.up() or self.cluster.numbers)
        done = Done(self.names([number]))
        with contextlib.suppress(grpc.RpcError):
            for behind in (self.random.randrange(200), 0):  # retry at the head if already compacted
                revision = max(self.cluster.status(number).header.revision - behind, 1)
                done.detail = f"at {revision}"
                if self.call(number, "KV/Compact", rpc_pb2.CompactionRequest(revision=revision)):
                    done.effect = 1
                    break
        return done


class Defragment(Call):
    """Ask a member to defragment its database."""

    name = "defragment"

    def begin(self) -> Done:
        number = self.random.choice(self.up())
        response = self.call(number, "Maintenance/Defragment", rpc_pb2.DefragmentRequest())
        return Done(self.names([number]), effect=int(response is not None))
