"""Bugs of a member's start and stop, and of changes of members."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any

from kvstore.api.errors import UNHEALTHY, EtcdError
from kvstore.server.bootstrap import datadir
from kvstore.server.lease import encoding
from kvstore.server.lease.checkpoints import CHECKPOINT_BATCH
from kvstore.server.main.process import Server
from kvstore.server.membership import rules
from kvstore.server.node import conf_changes
from kvstore.server.node.lease_keeper import LeaseKeeper
from kvstore.server.node.member import Member
from kvstore.server.node.request import Kind
from raft import CONF_CHANGE, ConfChangeType, MessageKind, election
from tests.mutants.patches import Patches
from tests.mutants.planted.registry import bug, panic

CHECKPOINT_REPEATS = 500
"""The rounds of etcd's loop over due checkpoints."""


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


@bug("8525", draw=2)
def pre_votes_of_an_earlier_term_are_dropped(patch: Patches) -> None:
    """The member with the longer log never learns the later term of one with a shorter log."""

    @patch.around(election, "step_lower_term")
    def step_lower_term(original: Any, raft: Any, message: Any) -> None:
        if message.kind != MessageKind.PRE_VOTE:
            original(raft, message)


@bug("14087", draw=2)
def deposed_leader_repeats_its_checkpoints(patch: Patches) -> None:
    """A leader that is deposed with a full batch of checkpoints in flight proposes it again."""
    in_flight: dict[int, bytes] = {}
    """Log index -> body."""

    @patch.around(Member, "propose_as_leader")
    def propose(
        original: Any, member: Member, kind: Kind, body: bytes, *rest: Any, **named: Any
    ) -> None:
        original(member, kind, body, *rest, **named)
        if kind == Kind.LEASE_CHECKPOINT:
            in_flight.clear()
            if len(encoding.decode_checkpoints(body)) == CHECKPOINT_BATCH:
                in_flight[member.raft.last_index] = body

    def repeat(member: Member, body: bytes, times: int, _: object = None) -> None:
        if times and not member.is_leader:
            with suppress(EtcdError):
                member.propose(
                    Kind.LEASE_CHECKPOINT, body, partial(repeat, member, body, times - 1)
                )

    @patch.around(LeaseKeeper, "tick")
    def tick(original: Any, keeper: LeaseKeeper) -> None:
        member = keeper._member
        for index in list(in_flight):
            if not member.is_leader:
                repeat(member, in_flight.pop(index), CHECKPOINT_REPEATS)
            elif index <= member.applied_index:
                del in_flight[index]
        original(keeper)
