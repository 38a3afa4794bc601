"""An election ends however long the syncs take, and no member leads a term twice."""

import heapq
from itertools import count
from random import Random

import pytest
from raft_builder import (
    ELECTION_TICK,
    ack,
    answer,
    elected,
    make,
    of_kind,
    settle,
    streaming_leader,
)

from raft import Message, MessageKind, Role

K = MessageKind
AS_SHIPPED = {"pre_vote": True, "check_quorum": True}


def time_out(raft):
    """Tick until the member asks for pre-votes."""
    for _ in range(4 * ELECTION_TICK):
        raft.tick()
        if of_kind(settle(raft), K.PRE_VOTE):
            return raft
    raise AssertionError("it does not campaign")


def candidate(voters=(1, 2, 3)):
    """Return a candidate that has yet to write its vote."""
    raft = make(voters=voters, **AS_SHIPPED)
    raft.campaign()
    for request in settle(raft):
        raft.step(answer(request, K.PRE_VOTE_RESPONSE))
    return raft


def vote_of(voter, **fields):
    return Message(K.VOTE_RESPONSE, 1, voter, 1, **fields)


def test_the_election_timer_waits_for_the_sync_of_a_vote():
    raft = candidate()
    token = raft.ready().token
    for _ in range(5 * ELECTION_TICK):
        raft.tick()
    assert raft.role is Role.CANDIDATE
    raft.persisted(token)
    assert time_out(raft).role is Role.PRE_CANDIDATE


def test_a_voter_supports_no_other_campaign_until_its_vote_is_durable():
    raft = make(**AS_SHIPPED)
    raft.step(Message(K.VOTE, 1, 2, 1))
    token = raft.ready().token
    raft.step(Message(K.PRE_VOTE, 1, 3, 2))
    assert settle(raft) == []
    raft.persisted(token)
    raft.step(Message(K.PRE_VOTE, 1, 3, 2))
    assert [m.reject for m in settle(raft)] == [False]


def test_a_pre_candidate_that_grants_a_vote_gives_up_its_own_campaign():
    raft = time_out(make(term=1, vote=2, **AS_SHIPPED))
    raft.step(Message(K.VOTE, 1, 2, 1))
    raft.step(Message(K.PRE_VOTE_RESPONSE, 1, 3, 2))
    assert (raft.role, raft.term, raft.vote) == (Role.FOLLOWER, 1, 2)


def test_a_member_whose_disk_hangs_still_forgets_a_silent_leader():
    raft = make(**AS_SHIPPED)
    raft.step(Message(K.HEARTBEAT, 1, 2, 1))
    assert raft.ready().token
    for _ in range(2 * ELECTION_TICK):
        raft.tick()
    assert not raft.leader


def test_a_late_vote_resumes_the_campaign_with_a_fresh_count():
    raft = time_out(candidate())
    raft.step(vote_of(3, reject=True))
    assert raft.role is Role.PRE_CANDIDATE
    raft.step(vote_of(2))
    assert [(m.kind, m.to) for m in settle(raft)] == [(K.VOTE, 2), (K.VOTE, 3)]
    raft.step(vote_of(2))
    assert (raft.role, raft.term) == (Role.LEADER, 1)


def test_a_new_leader_allows_its_first_responses_the_time_that_the_votes_took():
    raft, round_trip = time_out(candidate()), 2 * ELECTION_TICK - 1
    raft.step(vote_of(2))
    for _ in range(round_trip):
        raft.tick()
    raft.step(vote_of(2))
    for _ in range(round_trip + ELECTION_TICK):
        assert raft.role is Role.LEADER
        raft.tick()
    assert raft.role is Role.FOLLOWER


@pytest.mark.parametrize("past", ["has led", "has restarted", "has followed"])
def test_late_votes_do_not_reopen_a_term_that_may_have_had_a_leader(past):
    if past == "has led":
        raft = elected(make(**AS_SHIPPED))
    elif past == "has restarted":
        raft = make(term=1, vote=1, **AS_SHIPPED)
    else:
        raft = candidate()
        raft.step(Message(K.HEARTBEAT, 1, 3, 1))
    time_out(raft)
    raft.step(vote_of(2))
    assert raft.role is Role.PRE_CANDIDATE


@pytest.mark.parametrize("is_committed", [False, True])
def test_a_transfer_waits_for_its_target_while_no_other_disk_is_faster(is_committed):
    leader = streaming_leader(voters=(1, 2, 3, 4, 5))
    leader.propose([b"a"])
    assert leader.ready().token
    leader.transfer_leadership(2)
    for follower in (3, 4, 5) if is_committed else ():
        ack(leader, follower)
    for _ in range(3 * ELECTION_TICK):
        leader.tick()
    assert bool(of_kind(ack(leader, 2), K.TIMEOUT_NOW)) != is_committed


def ticks_until_a_commit(size, sync_ticks, random, limit):
    """Run the members in `sync_ticks` (id -> length of a sync). Return None after `limit` ticks."""
    voters = tuple(range(1, size + 1))
    rafts = {i: make(i, voters, seed=random.random(), **AS_SHIPPED) for i in sync_ticks}
    idle_at, events, order = dict.fromkeys(rafts, 0.0), [], count()

    def schedule(at, member, method, *arguments):
        if member in rafts:
            heapq.heappush(events, (at, next(order), member, method, arguments))

    for member in rafts:
        schedule(random.random(), member, "tick")
    while events[0][0] < limit:
        now, _, member, method, arguments = heapq.heappop(events)
        getattr(rafts[member], method)(*arguments)
        if rafts[member].commit_index:
            return now
        if method == "tick":
            schedule(now + 1, member, "tick")
        ready = rafts[member].ready()
        if ready.token:
            idle_at[member] = max(now, idle_at[member]) + sync_ticks[member]
            schedule(idle_at[member], member, "persisted", ready.token)
        for at, messages in ((now, ready.messages), (idle_at[member], ready.messages_after)):
            for message in messages:
                schedule(at + 0.05, message.to, "step", message)
    return None


def test_any_majority_elects_a_leader_whatever_each_of_its_syncs_takes():
    for seed in range(200):
        random = Random(seed)
        size = random.choice((2, 3, 3, 4, 5))
        running = range(1, random.randint(size // 2 + 1, size) + 1)
        lengths = [ELECTION_TICK * random.choice((0.01, 0.6, 1.2, 2.5, 8)) for _ in range(2)]
        sync_ticks = {member: random.choice(lengths) for member in running}
        # A round is a time-out and three syncs. Split votes cost further rounds.
        limit = 4 * (2 * ELECTION_TICK + 3 * max(sync_ticks.values()))
        assert ticks_until_a_commit(size, sync_ticks, random, limit), (seed, size, sync_ticks)
