"""Checks that a learner has a working peer URL and enough quota for the data before it may vote.

A learner that only dials the others catches up like any other. But two such members cannot reach
each other, so the loss of a third one would cost the quorum. The leader asks the voters that it is
connected to, because only those can respond.
"""

import asyncio
from typing import Final

from kvstore.api.errors import LEARNER_NOT_READY, EtcdError, Status
from kvstore.server.peer.stats import Stats
from kvstore.server.services.core import Core
from kvstore.server.services.peer_calls import PeerCalls, PeerMethod

SETTLE_S: Final = 2.0
"""Time for the voters to dial a learner that has only just started or moved."""
RETRY_S: Final = 0.25


class PromotionChecks:
    """Sends and serves the checks. A response describes the problem, and is empty if none."""

    def __init__(self, core: Core, calls: PeerCalls, peers: Stats) -> None:
        self._core = core
        self._peers = peers
        calls.register(PeerMethod.REACHES, self._serve_reaches)
        calls.register(PeerMethod.FITS_QUOTA, self._serve_fits_quota)

    async def check(self, learner: int) -> None:
        """Raise an EtcdError that begins like LEARNER_NOT_READY and says what is missing."""
        problem = await self._ask(learner, PeerMethod.FITS_QUOTA, b"")
        deadline = self._core.loop.time() + SETTLE_S
        while not problem and (unreachable := await self._unreachable(learner)):
            if self._core.loop.time() >= deadline:
                problem = unreachable
            else:
                await asyncio.sleep(RETRY_S)
        if problem:
            text = f"{LEARNER_NOT_READY.message}: {problem}"
            raise EtcdError(Status(LEARNER_NOT_READY.code, text))

    async def _unreachable(self, learner: int) -> str:
        core = self._core
        process = self._peers.processes.get(learner, 0)
        payload = learner.to_bytes(8, "big") + process.to_bytes(8, "big")
        others = [i for i in core.member.raft.conf_state.voters if i in self._peers.connected]
        responses = await asyncio.gather(
            *(self._ask(i, PeerMethod.REACHES, payload) for i in others)
        )
        return self._reaches(learner, process) or next(filter(None, responses), "")

    async def _ask(self, member_id: int, method: PeerMethod, payload: bytes) -> str:
        try:
            response = await self._core.peer_call(member_id, method, payload, self._core.election_s)
        except EtcdError as error:
            return error.message
        except ConnectionError, TimeoutError:
            return (
                f"member {member_id:x} does not answer" if method is PeerMethod.FITS_QUOTA else ""
            )
        return response.decode(errors="replace")

    async def _serve_reaches(self, payload: bytes) -> bytes:
        learner, process = (int.from_bytes(part, "big") for part in (payload[:8], payload[8:]))
        return self._reaches(learner, process).encode()

    def _reaches(self, learner: int, process: int) -> str:
        """Return why this member cannot reach the learner's process at its peer URLs, or ""."""
        peers = self._peers
        members = self._core.cluster.members
        if learner not in peers.connected:
            why = "they are not connected"
        elif process and peers.processes.get(learner, process) != process:
            why = "another process answers there"
        elif not (why := peers.unreachable.get(learner, "")):
            return ""
        own_id = self._core.member.raft.id
        name = members[own_id].name if own_id in members else ""
        urls = ",".join(members[learner].peer_urls) if learner in members else "its peer URL"
        return (
            f"member {name or f'{own_id:x}'} does not reach the learner at {urls} ({why});"
            f" check the network, or run `kvstore member update {learner:x} --peer-urls=URL`"
        )

    async def _serve_fits_quota(self, payload: bytes) -> bytes:
        quota = self._core.member.quota
        if not quota.exceeded(1):
            return b""
        return (
            f"the data ({quota.size} bytes) does not fit the learner's quota ({quota.limit} bytes);"
            " restart it with a larger --quota-backend-bytes"
        ).encode()
