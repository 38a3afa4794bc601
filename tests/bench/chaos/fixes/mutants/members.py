"""Bugs of a member's start and stop, and of changes of members."""

from __future__ import annotations

import asyncio
from typing import Any

from jepsen.mutants.registry import Patches
from kvstore.api.errors import UNHEALTHY, EtcdError
from kvstore.server.bootstrap import datadir
from kvstore.server.main.process import Server
from kvstore.server.members import rules
from kvstore.server.node import conf_changes
from kvstore.server.node.request import Kind
from raft import CONF_CHANGE, ConfChangeType
from tests.bench.chaos.fixes.registry import bug, panic


@bug("19167", draw=1)
def stop_during_the_start_hangs(patch: Patches) -> None:
    """A stop waits for the client ports, which still wait for the member to become ready."""
    ready = asyncio.Event()

    @patch.around(Server, "work")
    async def work(original: Any, server: Server) -> None:
        await original(server)
        ready.set()

    @patch.around(Server, "stop")
    async def stop(original: Any, server: Server) -> None:
        await original(server)
        await ready.wait()


@bug("20387", draw=1)
def replay_skips_the_promotion_of_a_removed_member(patch: Patches) -> None:
    """A start replays the log's changes, but promotes only those who are members at the end.

    A former member thus stays a learner until its removal, and a further learner is one too many.
    """

    @patch.around(datadir, "_reopen")
    def reopen(original: Any, *arguments: Any) -> Any:
        state, wal = original(*arguments)
        applied = state.recovered.entries[: state.applied.index - state.recovered.snapshot.index]
        changes = [conf_changes.read(data) for _, kind, data in applied if kind == CONF_CHANGE]
        unpromoted: set[int] = set()
        for change in filter(None, changes):
            [(change_type, member_id)] = change.changes
            is_promotion = change.context[0] == Kind.MEMBER_PROMOTE
            if is_promotion and member_id not in state.cluster.members:
                unpromoted.add(member_id)
            elif change_type == ConfChangeType.REMOVE:
                unpromoted.discard(member_id)
            elif change_type == ConfChangeType.ADD_LEARNER and unpromoted:
                panic("too many learners")
        return state, wal


@bug("21667", draw=1)
def adding_a_member_needs_all_voters(patch: Patches) -> None:
    @patch.around(rules, "check_add")
    def check_add(original: Any, cluster: Any, *, learner: bool, **contact: Any) -> None:
        original(cluster, learner=learner, **contact)
        voters = cluster.voters()
        if rules._active(voters, **contact) < len(voters):
            raise EtcdError(UNHEALTHY)
