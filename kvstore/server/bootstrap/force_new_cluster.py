"""``--force-new-cluster``: continue alone with the data of one member when the others are lost.

The log gets an entry that removes each other member. These entries are marked as committed, because
there is no majority left to commit them. Cluster and member ids stay the same, but the cluster
incarnation is new, so the lost members cannot come back.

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
from kvstore.server.identity.values import FORCED, ClusterIncarnation
from kvstore.server.members import changes
from kvstore.server.members.incarnation import DirectoryIncarnation
from kvstore.server.node.conf_changes import build
from kvstore.server.node.incarnation_entries import dir_incarnations_in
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

_NO_ID = 0
"""Request id of the forced membership entries, for which no caller waits."""


def require_lost_quorum(config: Config, state: State) -> None:
    """Raise DataDirError if this member and its reachable peers still form a quorum.

    That happens when the operator forgets to remove the flag. A clone under other URLs is exempt.
    """
    own = state.identity
    voters = state.cluster.voters()
    if own.cluster_incarnation is None or own.moved:
        return
    running = []
    own_cluster = (state.cluster.cluster_id, own.cluster_incarnation.id)
    for info in (each for each in voters if each.id != state.member_id):
        remote = fetch(info.peer_urls, BOOTSTRAP_TIMEOUT_S, config.peer_tls)
        if (
            remote
            and state.member_id in remote.members
            and (remote.cluster_id, remote.cluster_incarnation) == own_cluster
        ):
            running.append(remote.url)
    if running and 1 + len(running) > len(voters) // 2:
        raise DataDirError(
            f"--force-new-cluster: members of this cluster are running at {', '.join(running)}, and"
            " have a quorum with this one. Remove the flag, or stop them to go on without them"
        )


def begin_cluster_incarnation(state: State) -> State:
    """Store a new cluster incarnation, before the log changes. Raises DataDirError."""
    # Exceed every known directory incarnation, so that this directory supersedes any clone.
    known = [state.identity.dir_incarnation, state.cluster.members[state.member_id].dir_incarnation]
    known += [logged for logged, _ in dir_incarnations_in(state.recovered.entries, state.member_id)]
    number = 1 + max(each.number for each in known if each)
    identity = replace(
        state.identity,
        dir_incarnation=DirectoryIncarnation(number, identity_file.draw()),
        cluster_incarnation=ClusterIncarnation(identity_file.draw(), seed=FORCED),
        earlier=(),
        provisional=False,
    )
    try:
        identity_file.save(state.snap_dir, identity)
    except OSError as error:
        raise DataDirError(f"cannot force a new cluster in {state.snap_dir}: {error}") from error
    return replace(state, identity=identity)


def stand_alone(state: State, wal: Wal) -> State:
    """Durably append entries that make this member the only one; return the state with them.

    Raises StorageError.
    """
    recovered = state.recovered
    own = state.member_id
    applied = state.applied.index - recovered.snapshot.index
    voters, others = _members(state.applied.conf_state, recovered.entries[applied:], own)
    bodies = [] if own in voters else [(Kind.MEMBER_PROMOTE, own)]
    bodies += [(Kind.MEMBER_REMOVE, other) for other in sorted(others)]
    if not bodies:
        return state
    # Reuse the last term: a new term would have to begin with an empty entry (`members.terms`).
    term = recovered.entries[-1][0] if recovered.entries else recovered.snapshot.term
    entries: list[Entry] = [
        (term, CONF_CHANGE, encode_conf_change(build(kind, _NO_ID, changes.encode_id(member_id))))
        for kind, member_id in bodies
    ]
    first = recovered.snapshot.index + len(recovered.entries) + 1
    hard_state = recovered.hard_state._replace(commit=first + len(entries) - 1)
    wal.append([Batch(hard_state, first, entries, None, None)])
    log.warning(
        "forced a new cluster with this member alone",
        extra={"removed": [f"{other:x}" for other in sorted(others)]},
    )
    whole_log = [*recovered.entries, *entries]
    return replace(state, recovered=replace(recovered, hard_state=hard_state, entries=whole_log))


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
        for change_type, member_id in decode_conf_change(data).changes:
            others.add(member_id)
            if change_type is ConfChangeType.ADD_VOTER:
                voters.add(member_id)
            else:
                voters.discard(member_id)
    return voters, others - {own}
