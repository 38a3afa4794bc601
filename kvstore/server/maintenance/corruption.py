"""Compare this member's data with the others': at the start, periodically, after compactions.

Members exchange hashes through peer calls; `node.corruption` decides which member is at fault. A
CORRUPT alarm is an ordinary log entry, so raising it needs a quorum. It stops all writes (MNT-11).
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from kvstore.api.errors import LEADER_CHANGED, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.mvcc.hash import HashKV
from kvstore.server.node.corruption import (
    HashResponse,
    HashResponses,
    compare,
    differing,
    suspects_of_periodic_check,
)
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.peer_calls import PeerCalls, PeerMethod
from kvstore.server.storage.errors import CorruptBackend

log = logging.getLogger("corruption")

CATCH_UP_S: Final = 2.0
"""How long a member waits to apply a revision that it was asked to hash, seconds."""
CONNECT_S: Final = 3.0
"""How long the initial check waits for a connection before it skips a member, seconds."""
POLL_S: Final = 0.02


class DataInconsistency(Exception):
    """This member's data does not match another's, so it must not start."""


class CorruptionChecker:
    def __init__(
        self, core: Core, calls: PeerCalls, hash_kv: Callable[[int], Awaitable[HashKV]]
    ) -> None:
        """`hash_kv` hashes this member's data at a revision, where 0 means the current one."""
        self._core = core
        self._hash_kv = hash_kv
        self._checked_revision = 0
        """The newest compaction at which all members' hashes matched."""
        self._alarm_tasks: dict[int, asyncio.Task[None]] = {}
        """Member id -> the task that is proposing its CORRUPT alarm."""
        calls.register(PeerMethod.HASH_KV, self._serve_hash)

    async def _serve_hash(self, payload: bytes) -> bytes:
        """Answer a peer's HashKV call, waiting up to `CATCH_UP_S` for the requested revision."""
        store = self._core.store
        loop = self._core.loop
        revision = rpc_pb2.HashKVRequest.FromString(payload).revision
        deadline = loop.time() + CATCH_UP_S
        while revision > store.revision and loop.time() < deadline:
            await asyncio.sleep(POLL_S)
        local = await self._local_hash(revision)
        response = rpc_pb2.HashKVResponse(
            header=rpc_pb2.ResponseHeader(revision=store.revision),
            hash=local.hash,
            compact_revision=local.compact_revision,
            hash_revision=local.hash_revision,
        )
        return response.SerializeToString()

    async def _local_hash(self, revision: int) -> HashKV:
        try:
            return await self._hash_kv(revision)
        except CorruptBackend as error:
            self.damaged(error)
            raise

    async def _ask_all(self, revision: int) -> HashResponses:
        own_id = self._core.member.raft.id
        others = [peer for peer in sorted(self._core.cluster.members) if peer != own_id]
        responses = await asyncio.gather(*(self._ask(peer, revision) for peer in others))
        return dict(zip(others, responses, strict=True))

    async def _ask(self, member_id: int, revision: int) -> HashResponse | None:
        payload = rpc_pb2.HashKVRequest(revision=revision).SerializeToString()
        timeout = self._core.request_timeout_s
        try:
            raw = await self._core.peer_call(member_id, PeerMethod.HASH_KV, payload, timeout)
        except (EtcdError, ConnectionError, TimeoutError) as error:
            text = str(error) or type(error).__name__
            log.warning(
                "failed hash kv request: %s",
                text,
                extra={"requested-revision": revision, "remote-peer-id": f"{member_id:x}"},
            )
            return None
        response = rpc_pb2.HashKVResponse.FromString(raw)
        remote = HashKV(response.hash, response.compact_revision, response.hash_revision)
        return HashResponse(remote, response.header.revision)

    async def check_at_start(self, connected: Callable[[int], bool]) -> None:
        """Compare hashes with the peers before serving (gate InitialCorruptCheck, MNT-24).

        Args:
            connected: returns whether a member is connected.

        Raises:
            DataInconsistency: another member has different data at the same compact revision.
        """
        while True:
            try:
                own_hash = await self._local_hash(0)
                break
            except EtcdError as error:
                if error.status != LEADER_CHANGED:
                    raise  # LEADER_CHANGED means that a snapshot was installed, so hash again
        loop = self._core.loop
        own_id = self._core.member.raft.id
        deadline = loop.time() + CONNECT_S
        others = [peer for peer in self._core.cluster.members if peer != own_id]
        while not all(map(connected, others)) and loop.time() < deadline:
            await asyncio.sleep(POLL_S)
        mismatched = differing(own_hash, await self._ask_all(own_hash.hash_revision))
        if mismatched:
            raise DataInconsistency(
                f"{own_id:x} found data inconsistency with peers"
                f" {', '.join(f'{member_id:x}' for member_id in mismatched)}"
                f" at revision {own_hash.hash_revision}"
            )
        log.info("initial corruption checking passed; no corruption")

    # The leader's checks.

    async def check_periodically(self, interval_s: float) -> None:
        """Compare all members' data periodically while this one leads (--corrupt-check-time)."""
        while True:
            await asyncio.sleep(interval_s)
            if self._core.member.is_leader:
                try:
                    await self._check_data()
                except (EtcdError, CorruptBackend) as error:
                    log.warning("failed to check hash KV: %s", error)

    async def _check_data(self) -> None:
        before = await self._local_hash(0)
        responses = await self._ask_all(before.hash_revision)
        await self._core.read_index()
        after = HashResponse(await self._local_hash(0), self._core.store.revision)
        own_id = self._core.member.raft.id
        self._blame(suspects_of_periodic_check(own_id, before, after, responses), before)
        checked = sum(response is not None for response in responses.values())
        log.info("finished peer corruption check", extra={"number-of-peers-checked": checked})

    async def check_compactions(self, interval_s: float) -> None:
        """Compare compaction hashes periodically while this one leads (gate CompactHashCheck)."""
        while True:
            await asyncio.sleep(interval_s)
            if self._core.member.is_leader:
                log.info("starting compact hash check")
                fields = {"number-of-hashes-checked": await self._check_compactions()}
                log.info("finished compaction hash check", extra=fields)

    async def _check_compactions(self) -> int:
        """Compare compactions, newest first, until one could be compared on all members. Return
        how many were tried."""
        own_id = self._core.member.raft.id
        checked = 0
        for own_hash in self._core.store.compaction_hashes.newest_first():
            if own_hash.hash_revision <= self._checked_revision:
                break
            checked += 1
            verdict = compare(own_id, own_hash, await self._ask_all(own_hash.hash_revision))
            self._blame(verdict.suspects, own_hash)
            if verdict.complete:
                if not verdict.suspects:
                    self._checked_revision = own_hash.hash_revision
                    log.info(
                        "successfully checked hash on whole cluster",
                        extra={"revision": own_hash.hash_revision},
                    )
                break
        return checked

    def damaged(self, error: Exception) -> None:
        """Raise the CORRUPT alarm for this member if the error means damaged data."""
        if isinstance(error, CorruptBackend):
            log.error("found damaged data: %s", error)
            self._raise_alarm(self._core.member.raft.id)

    def _blame(self, suspects: list[int], own: HashKV) -> None:
        for member_id in suspects:
            log.error(
                "found different data",
                extra={
                    "suspect": f"{member_id:x}",
                    "revision": own.hash_revision,
                    "compact-revision": own.compact_revision,
                },
            )
            self._raise_alarm(member_id)

    def _raise_alarm(self, member_id: int) -> None:
        """Propose the CORRUPT alarm unless it is raised. If that fails, the next check retries."""
        if self._core.member.applier.alarms.has(member_id, rpc_pb2.CORRUPT):
            return
        if member_id not in self._alarm_tasks:
            task = asyncio.ensure_future(self._propose_alarm(member_id))
            self._alarm_tasks[member_id] = task
            task.add_done_callback(lambda _: self._alarm_tasks.pop(member_id))

    async def _propose_alarm(self, member_id: int) -> None:
        request = rpc_pb2.AlarmRequest(
            action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=member_id, alarm=rpc_pb2.CORRUPT
        )
        try:
            await self._core.propose(Kind.ALARM, request.SerializeToString())
        except EtcdError as error:
            log.warning("could not raise the CORRUPT alarm: %s", error)
