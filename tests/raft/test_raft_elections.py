"""Terms, votes and timers, for all combinations of a member's state and what it hears."""

from itertools import permutations, product

from raft_builder import (
    ELECTION_TICK,
    ack,
    carry_out,
    elected,
    following,
    in_role,
    make,
    of_kind,
    settle,
    streaming_leader,
    tagged,
)

from raft import (
    FORCE_VOTE,
    ConfChange,
    ConfChangeType,
    ConfState,
    Message,
    MessageKind,
    Ready,
    Role,
)
from raft.types import MAX_TERM_GROWTH

K = MessageKind
FROM_LEADER = (K.APPEND, K.HEARTBEAT, K.SNAPSHOT, K.TIMEOUT_NOW)
UNTERMED = (K.PROPOSE, K.READ_INDEX, K.TRANSFER_LEADER)
RESPONSE = {K.VOTE: K.VOTE_RESPONSE, K.PRE_VOTE: K.PRE_VOTE_RESPONSE}


def ticks_with(raft, kind, count):
    """Tick `count` times. Return the ticks, from 1, after which a message of `kind` has left."""
    found = []
    for tick in range(1, count + 1):
        raft.tick()
        if of_kind(settle(raft), kind):
            found.append(tick)
    return found


def test_a_vote_depends_on_the_last_term_and_index_but_never_on_a_tag():
    ends = list(product((1, 2), (1, 2), (0, 1 << 39, 9 << 39)))
    for kind, (term, index, tag), theirs in product(RESPONSE, ends, ends):
        voter = make(log=(tag | term,) * index, tags=False, detect_rollbacks=True)
        voter.step(Message(kind, 1, 2, 3, log_term=theirs[2] | theirs[0], index=theirs[1]))
        assert [m.reject for m in settle(voter)] == [theirs[:2] < (term, index)]


def test_a_member_votes_unless_it_has_another_candidate_or_a_leader_in_that_term():
    for kind, term, vote, leader in product(RESPONSE, (2, 3, 4), (0, 1, 2), (0, 1)):
        voter = make(3, log=(1, 2), commit=1, term=3, vote=vote)
        if leader:
            following(voter, leader)
        voter.step(Message(kind, 3, 2, term, tagged(2), 2))
        granted = term > 3 or (term == 3 and (vote == 2 or vote == leader == 0))
        ready = voter.ready()
        assert carry_out(voter, ready) == [
            Message(RESPONSE[kind], 2, 3, max(term, 3), tagged(1), commit=1, reject=not granted)
        ]
        promised = (term, 2) if granted and kind is K.VOTE else (3, vote)
        assert (voter.term, voter.vote) == promised
        assert ready.hard_state == (None if promised == (3, vote) else (*promised, 1))


def test_a_later_term_makes_a_follower_unless_it_is_only_proposed():
    for role, kind, reject in product(Role, K, (False, True)):
        raft = in_role(role, log=(1,))
        expected = (role, raft.term, raft.vote, raft.leader)
        raft.step(Message(kind, 1, 2, 9, reject=reject))
        proposed = kind is K.PRE_VOTE or (kind is K.PRE_VOTE_RESPONSE and not reject)
        if kind is K.TIMEOUT_NOW:
            expected = (Role.CANDIDATE, 10, 1, 0)
        elif not proposed and kind not in UNTERMED:
            expected = (Role.FOLLOWER, 9, 0, 2 if kind in FROM_LEADER else 0)
        assert (raft.role, raft.term, raft.vote, raft.leader) == expected, (role, kind)


def test_an_earlier_term_changes_nothing_and_only_requests_are_answered():
    for role, kind in product(Role, set(K) - {*UNTERMED, *RESPONSE}):
        raft = in_role(role, term=3)
        raft.step(Message(kind, 1, 2, raft.term - 1, index=1))
        refusal = Message(K.APPEND_RESPONSE, 2, 1, raft.term, index=1, reject=True)
        answered = kind in (K.APPEND, K.HEARTBEAT, K.SNAPSHOT)
        assert raft.ready() == Ready(messages=[refusal] if answered else [])


def test_a_term_beyond_the_limit_is_approached_without_following_its_leader():
    for excess in (-1, 0, 1):
        raft = make(term=1)
        limit = 1 + MAX_TERM_GROWTH
        raft.step(Message(K.HEARTBEAT, 1, 2, limit + excess))
        expected = (limit, 0, 0) if excess > 0 else (limit + excess, 2, 1)
        assert (raft.term, raft.leader, len(settle(raft))) == expected
    following(raft).step(Message(K.HEARTBEAT, 1, 3, limit + 1))
    assert (raft.term, raft.leader) == (limit, 2)


def test_a_campaign_ends_with_the_first_majority_of_first_answers():
    answers = list(product((2, 3), (False, True)))
    for pre_vote, order in product((False, True), permutations(answers, 3)):
        role = Role.PRE_CANDIDATE if pre_vote else Role.CANDIDATE
        raft, rejects = in_role(role, term=4), {}
        kind = K.PRE_VOTE_RESPONSE if pre_vote else K.VOTE_RESPONSE
        for voter, reject in order:
            raft.step(Message(kind, 1, voter, raft.term if reject else 5, reject=reject))
            rejects.setdefault(voter, reject)
            if not all(rejects.values()):
                role = Role.CANDIDATE if pre_vote else Role.LEADER
            elif len(rejects) == 2:
                role = Role.FOLLOWER
            assert (raft.role, raft.leader) == (role, 1 if role is Role.LEADER else 0)


def test_the_votes_of_an_earlier_campaign_do_not_count():
    raft = in_role(Role.CANDIDATE, voters=(1, 2, 3, 4, 5))
    raft.step(Message(K.VOTE_RESPONSE, 1, 2, raft.term))
    raft.campaign()
    settle(raft)
    raft.step(Message(K.VOTE_RESPONSE, 1, 3, raft.term))
    assert raft.role is Role.CANDIDATE


def test_a_candidates_own_vote_of_an_earlier_term_does_not_count():
    raft, tokens = make(voters=(1,)), []
    for _ in range(2):
        raft.campaign()
        tokens.append(raft.ready().token)
    for token, role in zip(tokens, (Role.CANDIDATE, Role.LEADER), strict=True):
        raft.persisted(token)
        assert raft.role is role


def test_only_a_follower_that_is_told_to_campaign_overrides_leases():
    for role in Role:
        raft = in_role(role, term=1)
        raft.step(Message(K.TIMEOUT_NOW, 1, 2, raft.term))
        forced = [Message(K.VOTE, to, 1, 2, context=FORCE_VOTE) for to in (2, 3)]
        assert settle(raft) == (forced if role is Role.FOLLOWER else [])
    for pre_vote in (False, True):
        raft = make(pre_vote=pre_vote)
        raft.campaign()
        raft.step(Message(K.PRE_VOTE_RESPONSE, 1, 2, 1))
        assert of_kind(settle(raft), K.VOTE) == [Message(K.VOTE, to, 1, 1) for to in (2, 3)]


def test_a_leader_does_not_campaign():
    leader = streaming_leader()
    leader.campaign()
    assert leader.ready() == Ready()


def test_a_member_that_becomes_a_voter_after_its_time_out_campaigns_with_the_next_tick():
    raft = make(4)
    assert not ticks_with(raft, K.VOTE, 2 * ELECTION_TICK)
    raft.apply_conf_change(ConfChange(((ConfChangeType.ADD_VOTER, 4),)))
    assert ticks_with(raft, K.VOTE, 1)


def test_a_lease_needs_a_leader():
    for leader in (0, 1, 2):
        voter = make(3, term=1, check_quorum=True)
        if leader:
            following(voter, leader)
        voter.step(Message(K.VOTE, 3, 4, 2))
        assert voter.vote == (0 if leader else 4)


def test_a_member_campaigns_one_time_out_after_its_timer_last_started():
    roles = (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE)
    kinds = (K.HEARTBEAT, K.VOTE, K.APPEND_RESPONSE)
    for role, kind, later in product(roles, kinds, (0, 1)):
        raft = in_role(role, log=(1,))
        request = K.PRE_VOTE if raft.config.pre_vote else K.VOTE
        left = raft.randomized_timeout - 3
        assert not ticks_with(raft, request, 3)
        raft.step(Message(kind, 1, 2, raft.term + later))  # a VOTE for an empty log is refused
        if kind is K.HEARTBEAT or (later and (role, kind) != (Role.FOLLOWER, K.VOTE)):
            left = raft.randomized_timeout
        assert ticks_with(raft, request, left) == [left]


def test_heartbeats_are_evenly_spaced_until_a_whole_interval_passes_without_a_quorum():
    for every, intervals in product((1, 2, 3), (0, 1, 2)):
        leader = in_role(Role.CANDIDATE, heartbeat_tick=every, check_quorum=True)
        leader.step(Message(K.VOTE_RESPONSE, 1, 2, leader.term))
        settle(leader)
        end = (intervals + 1) * ELECTION_TICK
        for tick in range(1, end + 1):
            if tick % ELECTION_TICK == 1 and tick < intervals * ELECTION_TICK:
                ack(leader, 2)
            leader.tick()
            assert leader.leader == (1 if tick < end else 0)
            assert bool(settle(leader)) == (tick % every == 0 and tick < end)


def test_only_the_end_of_another_member_that_leads_is_acted_on():
    for peer in (1, 2, 3):
        leader, follower = elected(make()), following(make())
        leader.report_gone(peer)
        follower.report_gone(peer)
        assert (leader.leader, follower.leader) == (1, 0 if peer == 2 else 2)


def test_a_member_does_not_campaign_without_pre_vote_or_a_vote_or_once_it_has_a_leader():
    for member, pre_vote, is_back in product((1, 4), (False, True), (False, True)):
        raft = following(make(member, conf=ConfState((1, 2, 3), learners=(4,)), pre_vote=pre_vote))
        raft.report_gone(2)
        if is_back:
            following(raft)
        campaigns = ticks_with(raft, K.PRE_VOTE if pre_vote else K.VOTE, ELECTION_TICK - 1)
        assert bool(campaigns) == (member == 1 and pre_vote and not is_back)


def test_a_successor_that_has_won_its_pre_vote_asks_no_more():
    raft = following(make(pre_vote=True))
    raft.report_gone(2)
    assert ticks_with(raft, K.PRE_VOTE, 1)
    raft.step(Message(K.PRE_VOTE_RESPONSE, 1, 3, raft.term + 1))
    assert not ticks_with(raft, K.PRE_VOTE, ELECTION_TICK - 1)


def test_each_successor_that_lacks_entries_brings_the_later_campaigns_forward_by_one():
    for member, waited, kind in product((3, 4, 5), (0, 1), RESPONSE):
        raft = following(make(member, (1, 2, 3, 4, 5), log=(1,), pre_vote=True), 1)
        raft.be_thrifty()
        raft.report_gone(1)
        assert not ticks_with(raft, K.PRE_VOTE, waited)
        for earlier in range(2, member):
            assert raft.role is Role.FOLLOWER
            raft.step(Message(kind, member, earlier, 1))
        assert (raft.role is Role.PRE_CANDIDATE) == (kind is K.PRE_VOTE)


def test_a_refused_pre_vote_starts_a_campaign_only_while_the_leader_is_gone():
    for raft in (make(log=(1,), pre_vote=True), following(make(log=(1,), pre_vote=True))):
        raft.be_thrifty()
        if raft.leader:
            raft.report_gone(2)
            following(raft)
        raft.step(Message(K.PRE_VOTE, 1, 3, 2))
        assert raft.role is Role.FOLLOWER


def test_a_transfer_gets_one_time_out_from_when_its_target_was_first_named():
    for target, left in ((2, ELECTION_TICK - 3), (3, ELECTION_TICK)):
        leader = streaming_leader()
        leader.transfer_leadership(2)
        assert ticks_with(leader, K.TIMEOUT_NOW, 3) == [1]
        leader.transfer_leadership(target)
        for _ in range(left):
            assert leader.transferee == target
            leader.tick()
        assert leader.transferee == 0


def test_a_target_that_lags_is_asked_again_and_told_only_once_it_has_everything():
    for leader in (elected(make()), streaming_leader()):
        leader.propose([b"a", b"b"])
        settle(leader)
        leader.transfer_leadership(3)
        assert [(m.kind, m.to, m.context) for m in settle(leader)] == [(K.APPEND, 3, 0)]
        assert not of_kind(ack(leader, 2) + ack(leader, 3, 2), K.TIMEOUT_NOW)
        assert of_kind(ack(leader, 3), K.TIMEOUT_NOW) == [Message(K.TIMEOUT_NOW, 3, 1, 1)]


def test_a_forwarded_transfer_needs_a_member_as_its_sender_and_a_voter_as_its_target():
    for sender, target in product((2, 4, 9), repeat=2):
        leader = streaming_leader(conf=ConfState((1, 2, 3), learners=(4,)))
        leader.step(Message(K.TRANSFER_LEADER, 1, sender, context=target))
        assert leader.transferee == (2 if sender != 9 and target == 2 else 0)
