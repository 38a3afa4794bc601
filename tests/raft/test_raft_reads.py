"""ReadIndex rounds against a model, across terms and changes of the members."""

from itertools import product
from random import Random

from raft_builder import (
    ack,
    answer,
    elected,
    following,
    in_role,
    make,
    of_kind,
    settle,
    streaming_leader,
)

from raft import ConfChange, ConfChangeType, ConfState, Message, MessageKind, Role

K = MessageKind


def test_a_read_is_served_once_a_quorum_answers_a_round_of_this_term_that_left_after_it():
    random, leader = Random(0), make(voters=(1, 2, 3, 4, 5))
    for _ in range(12):
        elected(leader).propose([b"a"] * random.randrange(2))
        for member in (2, 3):
            ack(leader, member)
        rounds, answers, served = [], [], []
        for _ in range(20):
            if not rounds or random.random() < 0.3:
                leader.read_index(len(rounds))
                assert leader.has_ready()
            else:
                member, at = random.randint(2, 5), random.randrange(len(rounds))
                leader.step(
                    Message(K.HEARTBEAT_RESPONSE, 1, member, leader.term, context=rounds[at])
                )
                answers.append((member, at))
            ready = leader.ready()
            rounds += {m.context for m in of_kind(ready.messages, K.HEARTBEAT)}
            served += ready.read_states
            assert served == [
                (read, leader.commit_index)
                for read in range(len(rounds))
                if len({member for member, at in answers if at >= read}) >= 2
            ]
        leader.read_index(99)  # it is dropped with the leadership
        leader.step(Message(K.HEARTBEAT, 1, 2, leader.term + 1))


def test_a_request_confirms_only_a_leader_that_has_committed_and_is_a_quorum_with_its_sender():
    for role, voters, committed in product(Role, ((1, 2), (1, 2, 3), (1, 2, 3, 4)), (False, True)):
        raft = in_role(role, voters=voters)
        for member in voters if committed else ():
            ack(raft, member)
        expected = role is Role.LEADER and committed and len(voters) < 4
        assert [raft.is_confirmed_by(member) for member in (1, 2, 9)] == [False, expected, False]


def test_the_read_of_a_member_that_is_removed_meanwhile_is_still_answered():
    leader = streaming_leader(conf=ConfState((1, 2, 3), learners=(4,)))
    leader.step(Message(K.READ_INDEX, 1, 4, context=7))
    request = settle(leader)[0]
    leader.apply_conf_change(ConfChange(((ConfChangeType.REMOVE, 4),)))
    leader.step(answer(request, K.HEARTBEAT_RESPONSE, context=request.context))
    assert settle(leader) == [Message(K.READ_INDEX_RESPONSE, 4, 1, 1, index=1, context=7)]


def test_forwarded_reads_have_numbers_that_no_restart_repeats_and_only_the_leader_answers():
    numbers = set()
    for seed in range(10):
        follower = following(make(seed=seed))
        for read in range(3):
            follower.read_index(read)
            (request,) = settle(follower)
            numbers.add(request.context)
            for sender, states in ((3, []), (2, [(read, 5)])):
                fields = {"index": 5, "context": request.context}
                follower.step(Message(K.READ_INDEX_RESPONSE, 1, sender, 1, **fields))
                assert (follower.has_ready(), follower.ready().read_states) == (
                    bool(states),
                    states,
                )
    assert len(numbers) == 30
