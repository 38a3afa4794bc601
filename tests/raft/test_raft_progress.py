"""A leader's view of a follower: what each answer and report does to it, in each state."""

from dataclasses import replace
from itertools import product

from raft_builder import (
    ELECTION_TICK,
    ack,
    elected,
    make,
    of_kind,
    settle,
    streaming_leader,
    tagged,
)

from raft import (
    ConfChange,
    ConfChangeType,
    ConfState,
    LostEntries,
    Message,
    MessageKind,
    Progress,
    ProgressState,
    SnapshotMeta,
)

K = MessageKind
PROBE, REPLICATE, SNAPSHOT = ProgressState


def views():
    """Yield every small `Progress`. One that streams has an APPEND in flight for each entry."""
    for state, match, ahead in product(ProgressState, range(3), range(1, 4)):
        view = Progress(match, match + 1)
        if state is PROBE:
            view.become_probe(match + ahead)
            view.sent(1)
        elif state is SNAPSHOT:
            view.become_replicate()
            view.sent(1)
            view.become_snapshot(match + ahead)
        else:
            view.become_replicate()
            for _ in range(ahead - 1):
                view.sent(1)
                view.sent(0)
        assert view.next == match + (1 if state is SNAPSHOT else ahead)
        needs_log_after = {PROBE: match + ahead - 1, REPLICATE: match, SNAPSHOT: match + ahead}
        assert (view.state, view.settled) == (state, needs_log_after[state])
        yield view


def test_an_acknowledgement_only_moves_forward_and_frees_the_appends_that_it_covers():
    for index in range(7):
        for view in views():
            match, next_ = view.match, view.next
            assert view.accepted(index) == (index > match)
            assert (view.match, view.next) == (max(match, index), max(next_, index + 1))
            for window in (1, 2, 3):
                full = view.next - 1 - view.match >= window
                assert view.is_paused(window) == (full or view.state is not REPLICATE)


def test_only_the_refusal_of_an_append_in_flight_starts_a_probe_further_back():
    for index, hint in product(range(6), range(-1, 6)):
        for view in views():
            before = replace(view)
            unanswered = range(view.match + 1, view.next)
            is_news = index in (unanswered if view.state is REPLICATE else unanswered[-1:])
            assert view.rejected(index, hint) == is_news
            probe = Progress(before.match, max(before.match, min(index - 1, hint)) + 1)
            assert view == (probe if is_news else before)


def heartbeat(leader, member):
    """Let `member` answer the next heartbeat. Return what it is sent then."""
    leader.tick()
    settle(leader)
    leader.step(Message(K.HEARTBEAT_RESPONSE, 1, member, leader.term))
    return [m for m in settle(leader) if m.to == member]


def test_a_follower_is_asked_again_after_an_interval_in_which_it_owed_an_answer_and_gave_none():
    for window, answers in product((1, 8), product((False, True), repeat=4)):
        leader = streaming_leader(max_inflight_messages=window, max_message_bytes=1)
        assert not heartbeat(leader, 2)
        leader.propose([b"a", b"b"])
        settle(leader)
        match = 1
        for answers_now in answers:
            if answers_now:
                match = min(match + 1, 3)
                ack(leader, 2, match)
            asked = [(m.entries, m.context) for m in heartbeat(leader, 2)]
            assert asked == ([((), 0)] if match < 3 and not answers_now else [])


def leader_with(state):
    """Return a leader with entries 5 and 6, whose follower 3 has entry 2 and is in `state`."""
    leader = elected(make(log=(1, 1, 1)))
    ack(leader, 3, 2)
    leader.propose([b"a"])
    settle(leader)
    ack(leader, 2)
    leader.propose([b"b"])
    settle(leader)
    leader.compact(4)
    if state is not REPLICATE:
        leader.report_unreachable(3)
    if state is SNAPSHOT:
        assert [m.snapshot.index for m in heartbeat(leader, 3)] == [5]
    assert leader.progress(3).state is state
    return leader


def test_streaming_resumes_with_a_current_answer_that_the_log_can_continue():
    for state, index in product((PROBE, SNAPSHOT), range(8)):
        leader = leader_with(state)
        leader.step(Message(K.APPEND_RESPONSE, 1, 3, leader.term, index=index))
        resumes = (2 if state is PROBE else 4) <= index <= 6
        view = leader.progress(3)
        assert (view.state, view.next) == (REPLICATE if resumes else state, view.match + 1)
        assert view.pending_snapshot == (5 if view.state is SNAPSHOT else 0)


def test_an_answer_to_part_of_a_stream_repeats_nothing():
    for index in range(7):
        assert not any(m.entries for m in ack(leader_with(REPLICATE), 3, index))


def test_the_commit_index_stays_when_a_larger_quorum_has_less():
    leader = elected(make())
    ack(leader, 3)
    for data in (b"a", b"b"):
        ack(leader, 2)
        leader.propose([data])
        settle(leader)
    leader.apply_conf_change(ConfChange(((ConfChangeType.ADD_VOTER, 4),)))
    assert leader.commit_index == 2


def test_a_report_concerns_one_state_and_pauses_the_follower_until_it_answers():
    for state, peer, ok in product(ProgressState, (3, 9), (None, False, True)):
        leader = leader_with(state)
        view = leader.progress(3)
        expected = (state, view.next, view.settled)
        if ok is None:
            leader.report_unreachable(peer)
        else:
            leader.report_snapshot(peer, ok)
        if peer == 3 and state is (REPLICATE if ok is None else SNAPSHOT):
            expected = (PROBE, 6, 5) if ok else (PROBE, 3, 2)
        assert (view.state, view.next, view.settled) == expected
        leader.propose([b"c"])
        assert [m.to for m in settle(leader)] == ([2, 3] if view.state is REPLICATE else [2])


def test_a_follower_that_has_nothing_needs_everything_after_a_failed_snapshot():
    leader = elected(make(first=SnapshotMeta(1, 1, ConfState((1, 2, 3)))))
    leader.step(Message(K.APPEND_RESPONSE, 1, 3, leader.term, index=1, reject=True))
    (snapshot,) = settle(leader)
    leader.report_snapshot(3, False)
    assert (leader.progress(3).settled, heartbeat(leader, 3)) == (0, [snapshot])


def test_a_snapshot_waits_until_its_receiver_is_heard_from():
    leader = streaming_leader(check_quorum=True)
    leader.be_thrifty()
    for _ in range(ELECTION_TICK):
        leader.tick()
    for _ in range(2):  # the second entry goes only to a quorum
        leader.propose([b"a"])
        settle(leader)
        ack(leader, 2)
    leader.compact(leader.last_index)
    leader.tell_commit()
    assert not of_kind(settle(leader), K.SNAPSHOT)
    assert [m.kind for m in heartbeat(leader, 3)] == [K.SNAPSHOT]


def test_a_follower_counts_as_heard_until_a_whole_quorum_check_passes_without_it():
    leader = elected(make(check_quorum=True))
    assert not leader.progress(3).is_heard
    ack(leader, 3)
    for _ in range(2 * ELECTION_TICK):
        assert leader.progress(3).is_heard
        heartbeat(leader, 2)
    assert not leader.progress(3).is_heard


def test_a_new_leader_forgets_what_it_knew_in_an_earlier_term():
    leader = streaming_leader()
    leader.step(Message(K.HEARTBEAT, 1, 2, 5))
    assert leader.progress(2) is None
    leader.campaign()
    settle(leader)
    leader.step(Message(K.VOTE_RESPONSE, 1, 2, leader.term))
    assert [leader.progress(member) for member in (2, 9)] == [Progress(0, 2), None]
    assert leader.progress(1).match == 1


def test_an_added_member_is_probed_from_the_end_and_counts_as_heard():
    leader = streaming_leader()
    before = replace(leader.progress(2))
    leader.apply_conf_change(ConfChange(((ConfChangeType.ADD_VOTER, 4),)))
    assert (leader.progress(2), leader.progress(4)) == (before, Progress(0, 2, recent_active=True))
    assert settle(leader) == [Message(K.APPEND, 4, 1, 1, leader.log.last_term, 1, commit=1)]


def test_a_refusal_reveals_a_loss_only_below_what_was_acknowledged_before_its_append_left():
    for hint, acknowledged, compacted in product(range(4), range(5), (0, 1)):
        leader = elected(make(log=(1, 1, 1)))
        ack(leader, 3)
        ack(leader, 2, 2)
        leader.compact(compacted)
        fields = {"reject": True, "reject_hint": hint, "context": acknowledged}
        leader.step(Message(K.APPEND_RESPONSE, 1, 2, 2, tagged(min(hint, 1)), 4, **fields))
        lost = hint < acknowledged and hint < 2
        ready = leader.ready()
        assert ready.lost_entries == (LostEntries(2, hint, 2) if lost else None)
        match = hint if lost else 2
        assert leader.progress(2).match == match
        retries = [(m.index, m.reject_hint) for m in of_kind(ready.messages, K.APPEND)]
        assert retries == ([(max(match, hint), match)] if match >= compacted else [])
