"""The Maintenance service, except Snapshot (`snapshot`) and Downgrade (`downgrade`)."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, closing
from functools import partial
from time import perf_counter
from typing import Final

from kvstore.api.errors import (
    BAD_LEADER_TRANSFEREE,
    LEADER_TRANSFER_TIMEOUT,
    NO_LEADER,
    NOT_LEADER,
    Code,
    EtcdError,
    Status,
)
from kvstore.api.version import STORAGE_VERSION, VERSION
from kvstore.pb import rpc_pb2
from kvstore.server.apply.alarms import TYPES, alarm_text
from kvstore.server.client_port.calls import Call
from kvstore.server.histogram import Histogram, exponential
from kvstore.server.mvcc.hash import HashKV, hash_backend_steps, hash_kv_steps
from kvstore.server.mvcc.steps import Steps
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from raft import ProposalDropped

HASH_BUCKETS_S: Final = exponential(0.01, 2, 15)
"""Buckets of etcd_mvcc_hash_duration_seconds and etcd_mvcc_hash_rev_duration_seconds, seconds."""
UNLIMITED_QUOTA: Final = -1
"""The quota that Status reports if there is none: a negative number, like the flag's value."""
TRANSFER_POLL_S = 0.01
"""How often to check whether leadership has moved, seconds."""
DEADLINE_MARGIN_S = 0.5
"""Report a stuck transfer this many seconds before the caller's deadline (at most a tenth of the
time left), while the caller is still listening."""


class MaintenanceService:
    """Status, Hash, HashKV, Alarm, Defragment and MoveLeader.

    Attributes:
        hash_times, hash_kv_times: durations of the Hash and HashKV calls that succeeded.
    """

    def __init__(
        self,
        core: Core,
        quota_bytes: int,
        defragment: Callable[[], Awaitable[None]],
        reading_commit: Callable[[Callable[[str], Exception]], AbstractAsyncContextManager[None]],
    ) -> None:
        """`reading_commit` commits the backend, so that the commit can be read. It takes a function
        that builds the error for an aborted read."""
        self._reading_commit = reading_commit
        self._core = core
        self._backend = core.member.backend
        self._quota_bytes = quota_bytes
        self._defragment = defragment
        self.hash_times = Histogram(HASH_BUCKETS_S)
        self.hash_kv_times = Histogram(HASH_BUCKETS_S)

    def status(self, call: Call, request: rpc_pb2.StatusRequest) -> bytes:
        """Return this member's own status; needs no leader (MNT-01..04)."""
        core = self._core
        raft = self._core.member.raft
        backend = self._backend
        response = rpc_pb2.StatusResponse(
            version=VERSION,
            dbSize=backend.size(),
            dbSizeInUse=backend.size_in_use(),
            dbSizeQuota=self._quota_bytes or UNLIMITED_QUOTA,
            leader=raft.leader,
            raftIndex=raft.commit_index,
            raftAppliedIndex=core.member.applied_index,
            raftTerm=core.member.applied_term,
            isLearner=raft.is_learner,
            storageVersion=STORAGE_VERSION,
            errors=self._errors(),
            downgradeInfo=rpc_pb2.DowngradeInfo(),
        )
        return core.header(core.store.revision) + response.SerializeToString()

    def _errors(self) -> list[str]:
        """Return what Status reports as errors: a missing leader, and every alarm (MNT-03)."""
        member = self._core.member
        is_leaderless = not (member.raft.leader or member.failover.is_under_way)
        errors = [NO_LEADER.message] if is_leaderless else []
        return errors + [alarm_text(*alarm) for alarm in member.applier.alarms.active()]

    async def hash_kv(self, call: Call, request: rpc_pb2.HashKVRequest) -> bytes:
        core = self._core
        await core.admit(call, request)
        result = await self.hashed(request.revision, call)
        response = rpc_pb2.HashKVResponse(
            hash=result.hash,
            compact_revision=result.compact_revision,
            hash_revision=result.hash_revision,
        )
        # etcd 3.5 clients take the header's revision as the hashed one, so for revision 0 report
        # that, even if the store has advanced since.
        revision = core.store.revision if request.revision else result.hash_revision
        return core.header(revision) + response.SerializeToString()

    async def hashed(self, revision: int, call: Call | None = None) -> HashKV:
        """Hash this member's data (MNT-20). Raises EtcdError, CorruptBackend."""
        begin = partial(hash_kv_steps, self._core.store, revision)
        return await self._timed(call, begin, self.hash_kv_times)

    async def _timed[Result](
        self, call: Call | None, begin: Callable[[], Steps[Result]], times: Histogram
    ) -> Result:
        """Run a long read and record its duration in `times`."""
        began = perf_counter()
        result = await self._core.reader.run(call, begin)
        times.observe(perf_counter() - began)
        return result

    async def hash(self, call: Call, request: rpc_pb2.HashRequest) -> bytes:
        """Hash all tables except bookkeeping. For tests: equal members hash alike (MNT-19)."""
        core = self._core
        await core.admit(call, request)
        async with self._reading_commit(lambda reason: EtcdError(Status(Code.UNKNOWN, reason))):
            digest, revision = await self._timed(call, self._hash_last_commit, self.hash_times)
        return core.header(revision) + rpc_pb2.HashResponse(hash=digest).SerializeToString()

    def _hash_last_commit(self) -> Steps[tuple[int, int]]:
        """Hash the backend's last commit, because the tables may hold a half-applied entry."""
        with closing(self._backend.last_commit()) as commit:
            return (yield from hash_backend_steps(commit))

    async def alarm(self, call: Call, request: rpc_pb2.AlarmRequest) -> bytes:
        """List, raise or disarm alarms, all through the log (MNT-05..07).

        Unknown actions, and unknown types to raise, fail with an error that names them; they crash
        etcd.
        """
        core = self._core
        action = request.action
        if action not in rpc_pb2.AlarmRequest.AlarmAction.values():
            raise EtcdError(
                Status(Code.INVALID_ARGUMENT, f"etcdserver: unknown alarm action {action}")
            )
        if action == rpc_pb2.AlarmRequest.ACTIVATE and request.alarm not in (rpc_pb2.NONE, *TYPES):
            raise EtcdError(
                Status(Code.INVALID_ARGUMENT, f"etcdserver: unknown alarm {request.alarm}")
            )
        if action == rpc_pb2.AlarmRequest.ACTIVATE:
            # Authorize now: `as_user.check` accepts an alarm without a user as a member's own.
            await core.confirm(call, request)
        return await core.propose(Kind.ALARM, request.SerializeToString(), call)

    async def defragment(self, call: Call, request: rpc_pb2.DefragmentRequest) -> bytes:
        """Defragment this member's backend. The reply has no header (MNT-18, GEN-05)."""
        await self._core.admit(call, request)
        await self._defragment()
        return b""

    async def move_leader(self, call: Call, request: rpc_pb2.MoveLeaderRequest) -> bytes:
        """Transfer leadership and wait until it has moved; no header (MNT-28, MNT-29, GEN-05).

        Raises EtcdError: NOT_LEADER, BAD_LEADER_TRANSFEREE, LEADER_TRANSFER_TIMEOUT.
        """
        member = self._core.member
        loop = self._core.loop
        if not member.is_leader:
            raise EtcdError(NOT_LEADER)
        try:
            member.transfer_leadership(request.targetID)
        except ProposalDropped:
            raise EtcdError(BAD_LEADER_TRANSFEREE) from None
        give_up_at = self._give_up_at(call)
        while member.raft.leader != request.targetID:
            if loop.time() >= give_up_at:
                raise EtcdError(LEADER_TRANSFER_TIMEOUT)
            await asyncio.sleep(TRANSFER_POLL_S)
        return b""

    def _give_up_at(self, call: Call) -> float:
        """Return when to report a stuck transfer: while the caller is still listening."""
        now = self._core.loop.time()
        if call.deadline is None:
            return now + self._core.request_timeout_s
        return call.deadline - min((call.deadline - now) / 10, DEADLINE_MARGIN_S)
