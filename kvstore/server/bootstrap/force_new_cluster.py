"""``--force-new-cluster``: continue alone with the data of one member when the others are lost.

The log gets an entry that removes each other member. These entries are marked as committed, because
there is no majority left to commit them. Cluster and member ids stay the same, but the history is a
new one, so the lost members cannot come back.

etcd discards log entries that it does not know to be committed. Here all of them stay: some may
have been acknowledged, and no other member is left to tell.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace

from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.datadir import State
from kvstore.server.bootstrap.errors import DataDirError
from kvstore.server.bootstrap.join import BOOTSTRAP_TIMEOUT_S, fetch
from kvstore.server.config.config import Config
from kvstore.server.identity.values import FORCED, History
from kvstore.server.members import changes
from kvstore.server.members.claim import Claim
from kvstore.server.node.claim_entries import claims_in
from kvstore.server.node.conf_changes import build
from kvstore.server.node.request import Kind
from kvstore.server.storage.wal.log import Batch, Wal
from raft import (
    CONF_CHANGE,
    ConfChangeType,
    ConfState,
    Entry,
    decode_conf_change,
    encode_conf_change,
)

log = logging.getLogger("server")

_NOBODY = 0
"""Request id of these entries; no caller waits for them."""


def require_lost_quorum(config: Config, state: State) -> None:
    """Raise DataDirError if this member and those that answer are a quorum.

    That happens when the flag was left in place. A copy under other URLs may still be forced.
    """
    own, voters = state.identity, state.cluster.voters()
    if own is None or own.history is None or own.moved:
        return
    running, same = [], (state.cluster.cluster_id, own.history.id)
    for info in (each for each in voters if each.id != state.member_id):
        remote = fetch(info.peer_urls, BOOTSTRAP_TIMEOUT_S, config.peer_tls)
        if (
            remote
            and state.member_id in remote.members
            and (remote.cluster_id, remote.history) == same
        ):
            running.append(remote.url)
    if running and 1 + len(running) > len(voters) // 2:
        raise DataDirError(
            f"--force-new-cluster: members of this cluster are running at {', '.join(running)}, and"
            " have a quorum with this one. Remove the flag, or stop them to go on without them"
        )


def begin_history(state: State) -> State:
    """Durably give the directory a new history, before the log changes. Raises DataDirError."""
    assert state.identity is not None
    # This directory has the id from now on, even if a copy of it has run.
    claims = [state.identity.claim, state.cluster.members[state.member_id].claim]
    claims += [claim for claim, _ in claims_in(state.recovered.entries, state.member_id)]
    claim = Claim(1 + max(each.number for each in claims if each), identity_file.draw())
    history = History(identity_file.draw(), seed=FORCED)
    identity = replace(state.identity, claim=claim, history=history, earlier=(), provisional=False)
    try:
        identity_file.save(state.snap_dir, identity)
    except OSError as error:
        raise DataDirError(f"cannot force a new cluster in {state.snap_dir}: {error}") from error
    return replace(state, identity=identity)


def stand_alone(state: State, wal: Wal) -> State:
    """Durably append entries that make this member the only one; return the state with them.

    Raises StorageError.
    """
    recovered, own = state.recovered, state.member_id
    applied = state.applied.index - recovered.snapshot.index
    voters, others = _members(state.applied.conf_state, recovered.entries[applied:], own)
    bodies = [] if own in voters else [(Kind.MEMBER_PROMOTE, own)]
    bodies += [(Kind.MEMBER_REMOVE, other) for other in sorted(others)]
    if not bodies:
        return state
    # A new term would have to begin with an empty entry (`members.terms`).
    term = recovered.entries[-1][0] if recovered.entries else recovered.snapshot.term
    entries: list[Entry] = [
        (term, CONF_CHANGE, encode_conf_change(build(kind, _NOBODY, changes.encode_id(member_id))))
        for kind, member_id in bodies
    ]
    first = recovered.snapshot.index + len(recovered.entries) + 1
    hard_state = recovered.hard_state._replace(commit=first + len(entries) - 1)
    wal.append([Batch(hard_state, first, entries, None, None)])
    log.warning(
        "forced a new cluster with this member alone",
        extra={"removed": [f"{other:x}" for other in sorted(others)]},
    )
    together = [*recovered.entries, *entries]
    return replace(state, recovered=replace(recovered, hard_state=hard_state, entries=together))


def _members(conf: ConfState, entries: Sequence[Entry], own: int) -> tuple[set[int], set[int]]:
    """Return the voters after the entries are applied, and all others that may be members then.

    An entry may be refused when it is applied, so there may be too many others. That is harmless,
    because removing a non-member is refused too.
    """
    voters = {*conf.voters, *conf.voters_outgoing}
    others = {*voters, *conf.learners, *conf.learners_next}
    for _, kind, data in entries:
        if kind != CONF_CHANGE:
            continue
        for what, member_id in decode_conf_change(data).changes:
            others.add(member_id)
            if what is ConfChangeType.ADD_VOTER:
                voters.add(member_id)
            else:
                voters.discard(member_id)
    return voters, others - {own}
