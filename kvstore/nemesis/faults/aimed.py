"""Faults that kill a member while it is processing a request.

These faults aim from outside, so they work on any server. They time one request, and kill at a
drawn moment of the next. The missing answer proves that the work was in progress.
"""

import time
from abc import abstractmethod
from typing import Final

import grpc
from google.protobuf.message import Message

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import membership
from kvstore.nemesis.faults import changes
from kvstore.nemesis.faults.base import Done, Fault, Resource, fewer_than_three, starter
from kvstore.pb import rpc_pb2

ATTEMPTS: Final = 8
WORK_S: Final = 1.0
"""The longest wait before the kill."""
CALL_S: Final = 10.0


class KillAtWork(Fault):
    """SIGKILL a member before it has answered a request, then start it."""

    ends_members = True
    length = 0.0
    _resources = Resource.PROCESSES | Resource.PEER_LINKS | Resource.STORE

    @abstractmethod
    def request(self, done: Done) -> tuple[str, Message]:
        """Return an RPC's name, and a request that gives the victim work. Raises grpc.RpcError."""

    def begin(self) -> Done:
        self.victim = self.leader_or_any()
        done = self.hits(self.victim)
        delay_s = WORK_S
        for _ in range(ATTEMPTS):
            try:
                name, request = self.request(done)
                call = starter(self.cluster, self.victim, name, CALL_S)(request)
                began = time.monotonic()
                call.result(delay_s)
                delay_s = self.random.uniform(0.0, min(delay_s, time.monotonic() - began))
            except grpc.RpcError:
                time.sleep(WORK_S / ATTEMPTS)  # an election may be under way
            except grpc.FutureTimeoutError:
                self.cluster.kill(self.victim)
                done.effect = 1
                done.detail = f"{done.detail} after {delay_s * 1e3:.0f} ms".lstrip()
                break
        return done

    def end(self, done: Done) -> None:
        self.start_ended(self.victim)


class KillInDefragmentation(KillAtWork):
    """SIGKILL a member while it defragments its database, then start it."""

    name = "kill-in-defragment"

    def request(self, done: Done) -> tuple[str, Message]:
        return "Maintenance/Defragment", rpc_pb2.DefragmentRequest()


class KillInCompaction(KillAtWork):
    """SIGKILL a member while it compacts its history, then start it."""

    name = "kill-in-compact"
    _needs_history = True
    _KEYS: Final = 100

    def request(self, done: Done) -> tuple[str, Message]:
        """Write and delete keys first, so that every attempt has equally much to compact."""
        put = starter(self.cluster, self.victim, "KV/Put", CALL_S)
        prefix = b"chaos/deleted/"
        puts = [rpc_pb2.PutRequest(key=b"%s%d" % (prefix, n)) for n in range(self._KEYS)]
        for call in [*map(put, puts)]:
            call.exception()
        delete = rpc_pb2.DeleteRangeRequest(key=prefix, range_end=prefix + b"\xff")
        deleted = self.cluster.admin.call(self.victim, "KV/DeleteRange", delete, CALL_S)
        revision = deleted.header.revision
        done.detail = f"at {revision}"  # the checkers read the compacted revision from here
        return "KV/Compact", rpc_pb2.CompactionRequest(revision=revision, physical=True)


class KillInChange(KillAtWork):
    """SIGKILL a member while it adds or removes a learner, then start it."""

    name = "kill-in-change"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster)

    def begin(self) -> Done:
        self._learner = changes.spare_member(self.cluster)
        return super().begin()

    def request(self, done: Done) -> tuple[str, Message]:
        if (member_id := membership.id_of(self.cluster, self._learner)) is not None:
            done.detail = "a removal"
            return "Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member_id)
        url = self.cluster.members[self._learner].peer_url
        done.detail = "an addition"
        return "Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)

    def end(self, done: Done) -> None:
        super().end(done)
        # The change may be in the victim's log, and can still commit after its restart.
        changes.await_service(self.cluster)
        changes.unlist(self.cluster, self._learner)
