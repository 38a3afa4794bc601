"""The last step of ``--join``: the learner has itself promoted once it has caught up.

It asks over the peer connections, on which members trust each other, so it needs no password.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from kvstore.errors import EtcdError
from kvstore.rpc.cluster import ClusterService
from kvstore.rpc.core import Core

log = logging.getLogger("server")


async def become_voter(core: Core, cluster: ClusterService, done: Callable[[], None]) -> None:
    """Try until this member votes, and then call `done`. Give up if it is removed."""
    own_id, said = core.member.raft.id, ""
    while own_id not in core.member.raft.conf_state.voters:
        if own_id in core.cluster.removed:
            return
        try:
            async with asyncio.timeout(2 * core.request_timeout_s):
                await cluster.promote(own_id)
        except (EtcdError, TimeoutError) as error:
            if (why := str(error) or "no answer") != said:
                log.info("this learner is not promoted yet: %s", said := why)
            await asyncio.sleep(core.election_s / 2)
    log.info("this member has joined the cluster, and votes")
    done()
