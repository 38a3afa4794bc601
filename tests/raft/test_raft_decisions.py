"""A member reports each vote with its reason, and the entries that it discards."""

import pytest
from raft_builder import append, carry_out, following, make, tagged
from raft_schedule import run_schedule

from raft import (
    ConfState,
    Discarded,
    Message,
    MessageKind,
    Position,
    Raft,
    Refusal,
    SnapshotMeta,
    Vote,
)

K = MessageKind


def decisions(raft):
    found = []
    while raft.has_ready():
        ready = raft.ready()
        carry_out(raft, ready)
        found += ready.decisions
    return found


def request(kind, term, index=2, log_term=2):
    return Message(kind, 1, 3, term, tagged(log_term), index)


@pytest.mark.parametrize("kind", [K.VOTE, K.PRE_VOTE])
def test_a_granted_vote_names_both_logs(kind):
    raft = make(log=(1, 2))
    raft.step(request(kind, term=3, index=5))
    assert decisions(raft) == [Vote(3, 3, kind is K.PRE_VOTE, None, Position(2, 5), Position(2, 2))]


def test_a_candidate_reports_its_own_vote():
    raft = make(log=(1, 2))
    raft.campaign()
    assert decisions(raft) == [Vote(1, 3, False, None, Position(2, 2), Position(2, 2))]


def writing_its_vote():
    raft = make(log=(1, 2))
    raft.campaign()
    raft.ready()
    return raft


REFUSED = {
    Refusal.OLD_TERM: (lambda: make(log=(1, 2), term=5), request(K.VOTE, 4)),
    Refusal.HEARS_LEADER: (
        lambda: following(make(log=(1, 2), check_quorum=True)),
        request(K.PRE_VOTE, 3),
    ),
    Refusal.HAS_VOTED: (lambda: make(log=(1, 2), term=3, vote=2), request(K.VOTE, 3)),
    Refusal.HAS_LEADER: (lambda: following(make(log=(1, 2), term=3)), request(K.VOTE, 3)),
    Refusal.LOG_BEHIND: (lambda: make(log=(1, 2)), request(K.VOTE, 3, index=9, log_term=1)),
    Refusal.WRITING_VOTE: (writing_its_vote, request(K.PRE_VOTE, 4)),
}


@pytest.mark.parametrize("refusal", Refusal)
def test_a_refused_vote_has_its_reason(refusal):
    make_member, message = REFUSED[refusal]
    raft = make_member()
    raft.step(message)
    [vote] = decisions(raft)
    assert (vote.refusal, vote.candidate, vote.term) == (refusal, 3, message.term)


def test_only_a_conflict_discards_entries():
    raft = make(log=(1, 2, 2, 2), commit=1)
    raft.step(append(raft, 1, 1, 2, term=3))
    assert decisions(raft) == []
    raft.step(append(raft, 2, 2, 3))
    assert decisions(raft) == [Discarded(3, 4, 2, leader=2, for_snapshot=False)]


@pytest.mark.parametrize(("commit", "expected"), [(1, [Discarded(2, 3, 2, 2, True)]), (3, [])])
def test_a_snapshot_discards_the_entries_that_are_not_committed(commit, expected):
    raft = make(log=(1, 2, 2), commit=commit)
    snapshot = SnapshotMeta(9, tagged(3), ConfState((1, 2, 3)))
    raft.step(Message(K.SNAPSHOT, 1, 2, 3, snapshot=snapshot))
    assert decisions(raft) == expected


def test_in_drawn_schedules_every_vote_and_every_replaced_entry_is_reported(monkeypatch):
    step, seen = Raft.step, set()

    def observed(raft, message):
        log, known = raft.log, len(raft.decisions)
        terms = {at: log.term_at(at) for at in range(log.commit_index + 1, log.last_index + 1)}
        vote_before = raft.term, raft.vote
        step(raft, message)
        new = raft.decisions[known:]
        seen.update(map(type, new))
        gone = [
            at
            for at, term in terms.items()
            if at <= log.snapshot_index or not log.matches(at, term)
        ]
        reported = [each for each in new if isinstance(each, Discarded)]
        assert gone == [at for d in reported for at in range(d.first_index, d.last_index + 1)]
        if raft.vote and (raft.term, raft.vote) != vote_before:
            assert new[-1][:4] == (raft.vote, raft.term, False, None)

    monkeypatch.setattr(Raft, "step", observed)
    for seed in range(8):
        run_schedule(seed, 1500)
    assert seen == {Vote, Discarded}
