"""What programs and stored data rely on: numbers, defaults, errors, and the driver's duties."""

from dataclasses import astuple
from itertools import product
from random import Random

import pytest
from raft_builder import entries_of, make, streaming_leader, tagged

from raft import (
    CONF_CHANGE,
    FORCE_VOTE,
    NO_ANSWER,
    NORMAL,
    ConfChange,
    ConfChangeType,
    Config,
    ConfState,
    HardState,
    Message,
    MessageKind,
    ProposalDropped,
    Raft,
    ReadIndexDropped,
    Ready,
    SnapshotMeta,
    Transition,
    decode_conf_change,
    encode_conf_change,
)
from raft.types import AWAITS_COMMIT

K = MessageKind


def test_the_numbers_on_disk_and_on_the_wire_never_change():
    assert [K(number) for number in range(len(K))] == [
        K.APPEND,
        K.APPEND_RESPONSE,
        K.HEARTBEAT,
        K.HEARTBEAT_RESPONSE,
        K.VOTE,
        K.VOTE_RESPONSE,
        K.PRE_VOTE,
        K.PRE_VOTE_RESPONSE,
        K.SNAPSHOT,
        K.PROPOSE,
        K.READ_INDEX,
        K.READ_INDEX_RESPONSE,
        K.TIMEOUT_NOW,
        K.TRANSFER_LEADER,
    ]
    assert (NORMAL, CONF_CHANGE, FORCE_VOTE, NO_ANSWER, AWAITS_COMMIT) == (0, 1, 1, 1, 1)
    kinds = (ConfChangeType.ADD_VOTER, ConfChangeType.ADD_LEARNER, ConfChangeType.REMOVE)
    transitions = (Transition.AUTO, Transition.JOINT_IMPLICIT, Transition.JOINT_EXPLICIT)
    assert kinds == transitions == (0, 1, 2)


def test_what_a_program_leaves_out_is_empty():
    assert (HardState(), SnapshotMeta()) == ((0, 0, 0), (0, 0, ((), (), (), (), False)))
    assert not any(astuple(Ready()) + astuple(Message(K.APPEND, 0, 0)) + astuple(ConfChange()))


def test_by_default_the_extensions_of_the_thesis_are_on_and_tags_are_off():
    config = Config(1)
    assert (config.pre_vote, config.check_quorum, config.detect_rollbacks) == (True, True, False)


@pytest.mark.parametrize("member", [1, 2**64 - 1])
def test_the_ends_of_every_range_are_allowed(member):
    assert Config(member, 2, 1, 1, 1, 1).id == member
    change = ConfChange(((ConfChangeType.REMOVE, member),))
    assert decode_conf_change(encode_conf_change(change)) == change


def test_a_member_starts_only_from_a_consistent_state():
    for term, commit, applied in product((2, 3, 4), range(4, 9), range(4, 9)):
        state = {
            "hard_state": HardState(term, 2, commit),
            "snapshot": SnapshotMeta(5, tagged(1), ConfState((1, 2, 3))),
            "entries": entries_of(tagged(2), tagged(3)),
            "applied": applied,
        }
        config = Config(1, detect_rollbacks=True)
        valid = {
            f"term {term}": term >= 3,
            f"commit {commit}": commit <= 7,
            f"applied {applied}": 5 <= applied <= 7,
        }
        if wrong := [fact for fact, is_valid in valid.items() if not is_valid]:
            with pytest.raises(ValueError, match="|".join(wrong)):
                Raft(config, random=Random(0), **state)
            continue
        raft = Raft(config, random=Random(0), **state)
        assert (raft.term, raft.vote, raft.leader, raft.transferee) == (term, 2, 0, 0)
        assert (raft.commit_index, raft.applied_index) == (max(commit, applied), applied)
        assert (raft.first_index, raft.log.first_index, raft.last_index) == (6, 6, 7)
        assert not any((raft.commit_due, raft.is_learner, raft.eager, raft.lazy, raft.tagging))
        due = state["entries"][applied - 5 : raft.commit_index - 5]
        assert raft.has_ready() == bool(due)
        assert raft.ready() == Ready(committed_first=applied + 1 if due else 0, committed=due)


def test_a_refusal_says_why():
    leader = streaming_leader()
    with pytest.raises(ProposalDropped, match=r"not a voter: abc$"):
        leader.transfer_leadership(0xABC)
    with pytest.raises(ProposalDropped, match=r"not joint$"):
        leader.propose_conf_change(ConfChange())
    with pytest.raises(ProposalDropped, match=r"no leader$"):
        make().propose_conf_change(ConfChange())
    with pytest.raises(ReadIndexDropped, match=r"no leader"):
        make().read_index(1)


def test_entries_that_are_put_back_are_handed_out_again():
    for applied in range(4):
        raft = make(log=(1, 1, 1), commit=3)
        committed = raft.ready().committed
        raft.applied_to(applied)
        raft.applied_to(0)
        raft.put_back()
        assert raft.ready().committed == committed[applied:]


@pytest.mark.parametrize("report", [Raft.persisted, Raft.applied_to, Raft.compact])
def test_a_driver_cannot_report_more_than_it_was_given(report):
    with pytest.raises(AssertionError):
        report(make(log=(1,), commit=1), 1)
