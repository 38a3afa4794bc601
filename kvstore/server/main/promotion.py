"""The last step of ``--join``: the learner requests its own promotion once it has caught up.

It asks over the peer connections, on which members trust each other, so it needs no password.
"""

import asyncio
import logging
from collections.abc import Callable

from kvstore.api.errors import LEARNER_NOT_READY, EtcdError
from kvstore.server.membership.changes import encode_update
from kvstore.server.node.request import Kind
from kvstore.server.services.cluster import ClusterService
from kvstore.server.services.core import Core

log = logging.getLogger("server")


async def become_voter(
    core: Core, cluster: ClusterService, done: Callable[[], None], new_urls: tuple[str, ...] = ()
) -> None:
    """Retry promotion until this member is a voter, then call `done`. Give up if it is removed.

    Args:
        new_urls: its peer URLs, if they have changed since it added itself.
    """
    own_id = core.member.raft.id
    logged_reason = ""
    while own_id not in core.member.raft.conf_state.voters:
        if own_id in core.cluster.removed:
            return
        try:
            async with asyncio.timeout(2 * core.request_timeout_s):
                if new_urls:
                    await core.propose(Kind.MEMBER_UPDATE, encode_update(own_id, new_urls))
                    log.info("corrected this learner's peer URLs", extra={"urls": new_urls})
                    new_urls = ()
                await cluster.promote(own_id)
        except (EtcdError, TimeoutError) as error:
            if (why := str(error) or "no answer") != logged_reason:
                reason = why.removeprefix(f"{LEARNER_NOT_READY.message}: ")
                level = logging.INFO if reason == why else logging.WARNING
                log.log(level, "this learner is not promoted yet: %s", reason)
                logged_reason = why
            await asyncio.sleep(core.election_s / 2)
    log.info("this member has joined the cluster, and votes")
    if len(core.member.raft.conf_state.voters) == 2:
        log.warning("a cluster of two stops when either member does: add a third")
    done()
