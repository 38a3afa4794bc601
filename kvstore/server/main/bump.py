"""Raise a restored cluster's revision by the clock before any member serves (`mvcc.bump`).

Each member is restored on its own, at its own time, and all must begin with the same data. So the
first leader reads the clock, and the log carries the bump to the others.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from kvstore.server.mvcc.bump import META_DUE, bump_by_clock, encode_bump
from kvstore.server.mvcc.compaction import load_meta
from kvstore.server.node.member import Member
from kvstore.server.node.request import Kind

log = logging.getLogger("server")

POLL_S: Final = 0.01


async def agree_on_bump(member: Member, unix_time: Callable[[], float]) -> None:
    """Return once no bump is due. As leader, propose it. Call this before publishing the member."""
    raft = member.raft
    store = member.applier.store
    restored_at = store.revision
    proposed_in_term = 0
    if not _is_due(member):
        return
    while _is_due(member):
        # Bumps add up, so two must never commit. Once a leader has applied an entry of its own
        # term, it has applied any earlier leader's bump that can commit.
        if member.is_leader and member.applied_term == raft.term != proposed_in_term:
            last_index = raft.last_index
            amount = bump_by_clock(store.revision, unix_time())
            member.propose_as_leader(Kind.BUMP_REVISION, encode_bump(amount))
            if raft.last_index > last_index:
                proposed_in_term = raft.term
        await asyncio.sleep(POLL_S)
    fields = {"from": restored_at, "to": store.compact_revision}
    log.info("the restored cluster has agreed on its revision", extra=fields)


def _is_due(member: Member) -> bool:
    store = member.applier.store
    if load_meta(store.backend, META_DUE, 0) != store.compact_revision:
        return False
    # A member of 0.12.0 serves without the bump, and as leader would never propose it.
    return not any(info.started for info in member.applier.cluster.members.values())
