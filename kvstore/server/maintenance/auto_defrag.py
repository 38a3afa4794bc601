"""``--auto-defrag``: the leader lets one member at a time defragment, and then clears NOSPACE.

In each round the leader asks all members about their space, and then gives at most one order. A
member obeys only the order of the newest round that it has answered. So an order from an earlier
leader, or one that was delayed, cannot start a second defragmentation. A member that does not
answer holds up no defragmentation, since it is of no use to the others anyway.

The alarm is cleared only if a defragmentation has freed space, whoever asked for it. So an alarm
that an operator or a test has raised stays, and so does one that returns. Nothing here compacts,
and nothing touches CORRUPT.
"""

import asyncio
import logging
import math
import struct
from typing import Final, NamedTuple

from kvstore.api.errors import LEADER_CHANGED, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply import freed_space
from kvstore.server.maintenance.defrag import Defragmenter
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.peer_calls import Handler, PeerCalls, PeerMethod

log = logging.getLogger("server")

ROUND_ELECTIONS: Final = 5
"""Time between two rounds, in election timeouts."""
RETRY_ROUNDS: Final = 60
"""Rounds that a member skips after a failed defragmentation, for example on a full disk."""
MIN_FREED_BYTES: Final = 64 * 1024 * 1024
MIN_FREED_SHARE: Final = 0.1
"""A defragmentation must free this many bytes or this share of the quota, whichever is less."""
WELL_BELOW: Final = 0.75
"""The largest share of its quota that a database may use for NOSPACE to be cleared."""

_ROUND: Final = struct.Struct(">QQ")
"""A round's id: the leader's term, and a counter."""
_SPACE: Final = struct.Struct(">????")


class Space(NamedTuple):
    """A member's report on the space in its database.

    Attributes:
        freed: a defragmentation has shrunk the file during the current alarm, or just before.
    """

    wants: bool
    running: bool
    well_below: bool
    freed: bool


def is_worthwhile(size: int, in_use: int, quota: int) -> bool:
    """Return whether a defragmentation would free enough. All arguments are in bytes."""
    free = size - in_use
    frees_enough = free >= min(MIN_FREED_BYTES, MIN_FREED_SHARE * quota)
    return frees_enough and (2 * free >= size or size > WELL_BELOW * quota)


class AutoDefrag:
    """Runs rounds as leader, and answers them. Unless `on`, this member never volunteers."""

    def __init__(self, core: Core, calls: PeerCalls, defragmenter: Defragmenter, on: bool) -> None:
        self._core = core
        self._defragmenter = defragmenter
        self._on = on
        self._backend = core.member.backend
        self._interval_s = ROUND_ELECTIONS * core.election_s
        self._rounds = 0
        self._newest_round = b""
        self._freed_at = self._failed_at = -math.inf
        self._defrag_task: asyncio.Task[bytes] | None = None
        self._logged_reason = ""
        self._handlers: dict[PeerMethod, Handler] = {
            PeerMethod.SPACE: self._serve_space,
            PeerMethod.DEFRAGMENT: self._serve_defragment,
        }
        for method, handler in self._handlers.items():
            calls.register(method, handler)

    def _alarms(self) -> list[tuple[int, int]]:
        return self._core.member.applier.alarms.active(rpc_pb2.NOSPACE)

    # Handlers on every member.

    def note_freed(self, size_before: int) -> None:
        # A nearly full file counts too, because its alarm may be proposed but not yet applied.
        if self._alarms() or size_before > WELL_BELOW * self._core.member.quota.limit:
            self._freed_at = self._core.loop.time()
            freed_space.note(self._backend)

    async def _serve_space(self, round_: bytes) -> bytes:
        if round_ < self._newest_round:
            raise EtcdError(LEADER_CHANGED)
        self._newest_round = round_
        quota = self._core.member.quota
        if not self._alarms() and self._core.loop.time() > self._freed_at + self._interval_s:
            freed_space.forget(self._backend)
        well_below = quota.size + self._backend.uncommitted_bytes <= WELL_BELOW * quota.limit
        freed = freed_space.is_noted(self._backend)
        has_task = self._defrag_task is not None and not self._defrag_task.done()
        running = self._defragmenter.running or has_task
        return _SPACE.pack(*Space(self._wants_defrag(), running, well_below, freed))

    def _wants_defrag(self) -> bool:
        core = self._core
        backend = self._backend
        return (
            self._on
            and core.loop.time() > self._failed_at + RETRY_ROUNDS * self._interval_s
            and core.store.finished_compact_revision >= core.store.compact_revision
            and is_worthwhile(backend.size(), backend.size_in_use(), core.member.quota.limit)
        )

    async def _serve_defragment(self, round_: bytes) -> bytes:
        if round_ != self._newest_round:
            raise EtcdError(LEADER_CHANGED)
        # Shield the task: its outcome must be recorded even if the leader stops waiting.
        self._defrag_task = asyncio.ensure_future(self._defragment())
        return await asyncio.shield(self._defrag_task)

    async def _defragment(self) -> bytes:
        """Defragment this member. Return b"" if that has freed no space."""
        size_before = self._backend.size()
        try:
            await self._defragmenter.defragment()
        except EtcdError:
            size_before = 0  # the defragmenter has logged why
        if self._backend.size() >= size_before:
            self._failed_at = self._core.loop.time()
            return b""
        return b"freed"

    # The leader's rounds.

    async def run(self) -> None:
        while True:
            await asyncio.sleep(self._interval_s)
            while self._core.member.is_leader and await self._round():
                pass

    async def _round(self) -> bool:
        """Run one round. Return whether it freed space, in which case the next starts early."""
        raft = self._core.member.raft
        self._rounds += 1
        round_ = _ROUND.pack(raft.term, self._rounds)
        ids = sorted(self._core.cluster.members, key=lambda each: (each == raft.id, each))
        responses = await asyncio.gather(*(self._ask(i, PeerMethod.SPACE, round_) for i in ids))
        spaces = {
            member_id: Space(*_SPACE.unpack_from(response))
            for member_id, response in zip(ids, responses, strict=True)
            if response
        }
        if 2 * len(spaces) <= len(ids) or any(space.running for space in spaces.values()):
            return False
        if wanting := [member_id for member_id, space in spaces.items() if space.wants]:
            log.info("starting an automatic defragmentation", extra={"member": f"{wanting[0]:x}"})
            return bool(await self._ask(wanting[0], PeerMethod.DEFRAGMENT, round_))
        await self._clear(ids, spaces)
        return False

    async def _ask(self, member_id: int, method: PeerMethod, round_: bytes) -> bytes:
        """Call a member and return its response, or b"" if the call fails."""
        core = self._core
        try:
            if member_id == core.member.raft.id:
                return await self._handlers[method](round_)
            return await core.peer_call(member_id, method, round_, core.request_timeout_s)
        except EtcdError, ConnectionError, TimeoutError:
            return b""

    async def _clear(self, ids: list[int], spaces: dict[int, Space]) -> None:
        alarms = self._alarms()
        why = _why_alarm_stays(ids, spaces) if alarms else ""
        if why and why != self._logged_reason:
            log.warning("the NOSPACE alarm is not cleared automatically: %s", why)
        self._logged_reason = why
        if why or not alarms:
            return
        log.info("clearing the NOSPACE alarm: all members are well below their quotas")
        for member_id, _ in alarms:
            request = rpc_pb2.AlarmRequest(action="DEACTIVATE", memberID=member_id, alarm="NOSPACE")
            try:
                await self._core.propose(Kind.ALARM, request.SerializeToString())
            except EtcdError as error:
                log.warning("could not clear the NOSPACE alarm yet: %s", error)
                return


def _why_alarm_stays(ids: list[int], spaces: dict[int, Space]) -> str:
    for member_id in ids:
        if member_id not in spaces:
            return f"member {member_id:x} does not answer"
        if not spaces[member_id].well_below:
            return (
                f"member {member_id:x} uses over {WELL_BELOW:.0%} of its quota; delete keys or"
                " compact, and kvstore du shows which helps"
            )
    if not any(space.freed for space in spaces.values()):
        return "no defragmentation has freed space since it was raised; run kvstore alarm disarm"
    return ""
