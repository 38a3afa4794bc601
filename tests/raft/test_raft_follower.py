"""What a follower does with its leader's messages, for all pairs of short logs."""

from itertools import combinations_with_replacement, product
from random import Random

import pytest
from raft_builder import (
    append,
    carry_out,
    elected,
    entries_in,
    following,
    make,
    settle,
    tagged,
    terms_of,
)

from raft import NO_ANSWER, ConfState, LostEntries, Message, MessageKind, SnapshotMeta
from raft.types import AWAITS_COMMIT

K = MessageKind
TERM = 3
CONF = ConfState((1, 2, 3))


def shared_length(ours, theirs):
    return sum(ours[:n] == theirs[:n] for n in range(1, min(len(ours), len(theirs)) + 1))


def pairs_of_logs():
    """Yield a follower's terms, its leader's, how many they share, and the follower's commit."""
    logs = [log for n in range(4) for log in combinations_with_replacement((1, 2, TERM), n)]
    for ours, theirs in product(logs, [(1, 1, 3), (1, 2, 2, 3), (2, 3, 3)]):
        shared = shared_length(ours, theirs)
        if shared == sum(a == b for a, b in zip(ours, theirs, strict=False)):  # log matching
            for commit in range(shared + 1):
                yield ours, theirs, shared, commit


def with_commit(raft, kind, **fields):
    """Return an answer to member 2. With tags, it names the last committed entry."""
    if raft.tagging:
        fields |= {"commit": raft.commit_index, "log_term": raft.log.term_at(raft.commit_index)}
    return Message(kind, 2, 1, TERM, **fields)


def refusal(raft, index, hint, acknowledged):
    fields = {"reject": True, "reject_hint": hint, "context": acknowledged}
    return Message(K.APPEND_RESPONSE, 2, 1, TERM, raft.log.term_at(hint), index, **fields)


@pytest.mark.parametrize("tags", [True, False])
def test_an_append_is_merged_if_it_fits_and_else_refused_with_the_best_hint(tags):
    random = Random(0)
    for ours, theirs, shared, commit in pairs_of_logs():
        for prev, last in combinations_with_replacement(range(len(theirs) + 1), 2):
            raft = make(log=ours, commit=commit, term=TERM, tags=tags)
            raft.eager = random.random() < 0.5
            prev_term = (0, *theirs)[prev]
            m = append(raft, prev, prev_term, *theirs[prev:last], commit=random.randint(0, 4))
            m.context, m.reject_hint = random.choice((0, NO_ANSWER)), random.randint(0, shared)
            raft.step(m)
            ready = raft.ready()
            log, committed = ours, commit
            if prev > shared:
                hint = sum(term <= prev_term for term in ours[:prev])
                answers = [refusal(raft, prev, hint, m.reject_hint)]
            else:
                log = theirs[:last] if last > shared else ours
                if last > commit:
                    committed = max(commit, min(m.commit, last))
                fields = {"index": max(last, commit), "context": AWAITS_COMMIT if raft.eager else 0}
                silent = m.context == NO_ANSWER and commit <= prev == last
                answers = [] if silent else [with_commit(raft, K.APPEND_RESPONSE, **fields)]
            assert (terms_of(raft), raft.commit_index, raft.leader) == (list(log), committed, 2)
            assert ready.entries == ([] if log == ours else entries_in(raft)[shared:])
            assert (carry_out(raft, ready), ready.lost_entries) == (answers, None)


@pytest.mark.parametrize("tags", [True, False])
def test_a_heartbeat_commits_its_entry_or_reveals_that_it_was_lost(tags):
    for ours, theirs, shared, commit in pairs_of_logs():
        for index, named in product(range(len(theirs) + 1), (True, False)):
            raft = make(log=ours, commit=commit, term=TERM, tags=tags)
            log_term = tagged((0, *theirs)[index]) if named else 0
            raft.step(Message(K.HEARTBEAT, 1, 2, TERM, log_term, commit=index, context=7))
            ready = raft.ready()
            answers = [with_commit(raft, K.HEARTBEAT_RESPONSE, context=7)]
            if index <= (shared if tags and named else len(ours)):
                expected = (max(commit, index), None, answers)
            else:
                hint = min(index - 1, len(ours))
                answers.insert(0, refusal(raft, index, hint, index))
                expected = (commit, LostEntries(1, hint, index), answers)
            assert (raft.commit_index, ready.lost_entries, ready.messages) == expected
            assert raft.ready().lost_entries is None


def test_a_snapshot_replaces_the_log_only_if_its_last_entry_is_missing():
    for ours, theirs, shared, commit in pairs_of_logs():
        for index, term in enumerate(theirs, 1):
            raft = make(log=ours, commit=commit, term=TERM)
            meta = SnapshotMeta(index, tagged(term), ConfState((1, 2, 4)))
            raft.step(Message(K.SNAPSHOT, 1, 2, TERM, snapshot=meta))
            ready = raft.ready()
            expected = (meta, [], meta.conf_state) if index > shared else (None, list(ours), CONF)
            assert (ready.snapshot, terms_of(raft), raft.conf_state) == expected
            accepted = with_commit(raft, K.APPEND_RESPONSE, index=max(commit, index))
            assert carry_out(raft, ready) == [accepted]
            assert raft.commit_index == raft.applied_index == accepted.index


def test_a_snapshot_needs_a_possible_term_and_never_replaces_a_committed_entry():
    confs = (CONF, ConfState((2,), (1,)), ConfState((2,), learners=(1,)))
    for index, term, sender, conf in product((1, 2, 3), range(TERM + 2), (2, 3), confs):
        raft = following(make(log=(1, 1), commit=2, term=TERM))
        meta = SnapshotMeta(index, tagged(term), conf)
        raft.step(Message(K.SNAPSHOT, 1, sender, TERM, snapshot=meta))
        installed = index > 2 and 0 < term <= TERM and sender == 2
        assert raft.ready().snapshot == (meta if installed else None)


def test_a_member_that_began_with_a_snapshot_can_lead_its_configuration():
    raft = make(voters=())
    raft.step(Message(K.SNAPSHOT, 1, 2, TERM, snapshot=SnapshotMeta(5, tagged(1), CONF)))
    settle(raft)
    elected(raft).tick()
    assert [m.to for m in settle(raft)] == [2, 3]


def test_a_hint_never_lies_before_the_commit_index():
    raft = make(log=(2, 2, 2), commit=2, term=TERM)
    raft.step(append(raft, 3, 1))
    assert settle(raft) == [refusal(raft, 3, 2, 0)]
