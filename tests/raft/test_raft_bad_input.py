"""`step` takes whatever a network brings: strangers, removed members, nonsense. It never raises,
and nothing that is committed gives way."""

from random import Random

import pytest
from raft_builder import ack, append, elected, in_role, make, settle, tagged, terms_of
from raft_cluster import Cluster

from raft import (
    CONF_CHANGE,
    ConfState,
    Message,
    MessageKind,
    Raft,
    Role,
    SnapshotMeta,
)
from raft.types import MAX_TERM_GROWTH

K = MessageKind
LAST = 2**63 - 1
"""The highest term and index that the peer protocol carries."""


def any_message(random: Random, term: int) -> Message:
    """Nonsense, but mostly near enough to `term` and to the log to get past the first checks."""

    def number() -> int:
        return random.choice((-1, 0, 0, 0, 1, 2, 3, 4, 5, 8, LAST))

    def entry_term() -> int:
        return random.choice((tagged(1), tagged(2), tagged(term), tagged(2, fork=1), number()))

    conf = ConfState(random.choice([(), (1, 2, 3), (4,)]), random.choice([(), (1,)]))
    return Message(
        random.choice(list(K)),
        random.choice((1, 1, 1, 1, 2)),
        random.choice((-1, 0, 1, 2, 2, 2, 3, 3, 9)),
        term=term if random.random() < 0.8 else number(),
        log_term=entry_term(),
        index=number(),
        entries=[
            (entry_term(), random.randrange(3), random.randbytes(random.randrange(13)))
            for _ in range(random.randrange(4))
        ],
        commit=number(),
        reject=random.random() < 0.5,
        reject_hint=number(),
        context=number(),
        snapshot=random.choice([None, SnapshotMeta(number(), entry_term(), conf)]),
    )


@pytest.mark.parametrize("role", list(Role))
def test_no_message_whatsoever_raises_or_undoes_a_commit(role: Role) -> None:
    for seed in range(200):
        random = Random(seed)
        raft = in_role(role, log=(1, 1, 2), commit=2, applied=2, tags=seed % 4 != 0)
        for _ in range(12):
            commit = raft.commit_index
            raft.step(any_message(random, raft.term))
            settle(raft)
            assert raft.commit_index >= commit, seed
            assert raft.first_index > 1 or terms_of(raft)[:2] == [1, 1], seed


def test_the_last_term_there_is_leaves_terms_for_later_elections() -> None:
    """One such message used to end all elections for good, restarts included."""
    cluster = Cluster(3)
    cluster.elect(1)
    for member in (1, 2):
        cluster.members[member].up.step(Message(K.HEARTBEAT, member, 3, LAST))
    cluster.assert_progress()
    leader = cluster.leader()
    assert leader is not None and leader.term < 2 * MAX_TERM_GROWTH


def test_max_term_growth_bounds_what_messages_add_to_the_term_within_a_tick() -> None:
    raft = make(term=1)
    for term in (LAST, 1 + MAX_TERM_GROWTH, LAST, LAST - 1):
        raft.step(Message(K.HEARTBEAT, 1, 2, term))
        assert raft.term == 1 + MAX_TERM_GROWTH
    raft.tick()
    raft.step(Message(K.HEARTBEAT, 1, 2, LAST))
    assert raft.term == 1 + 2 * MAX_TERM_GROWTH


def test_a_member_far_behind_in_terms_catches_up() -> None:
    cluster = Cluster(3)
    cluster.crash(3)
    for member in (1, 2):
        cluster.members[member].up.step(Message(K.HEARTBEAT, member, 3, 1 + MAX_TERM_GROWTH))
        cluster.tick(member)
        cluster.members[member].up.step(Message(K.HEARTBEAT, member, 3, 1 + 2 * MAX_TERM_GROWTH))
        cluster.tick(member)
    cluster.assert_progress()


def test_an_unknown_kind_is_ignored() -> None:
    raft = make()
    raft.step(Message(99, 1, 2, term=5))  # type: ignore[arg-type]
    assert (raft.term, settle(raft)) == (0, [])


def test_a_message_for_another_or_from_oneself_is_ignored() -> None:
    raft = make()
    raft.step(Message(K.HEARTBEAT, 2, 3, term=5))
    for sender in (-1, 0, 1):
        raft.step(Message(K.HEARTBEAT, 1, sender, term=5))
    assert raft.term == 0


@pytest.mark.parametrize("kind", [K.APPEND_RESPONSE, K.HEARTBEAT_RESPONSE, K.PROPOSE, K.READ_INDEX])
def test_a_stranger_neither_commits_nor_proposes_nor_reads(kind: MessageKind) -> None:
    leader = elected(make(voters=(1,)))  # Which needs nobody else to commit or to read.
    settle(leader)
    entry = [(0, 0, b"x")]
    term = 0 if kind in (K.PROPOSE, K.READ_INDEX) else leader.term
    leader.step(Message(kind, 1, 9, term, index=1, context=1, entries=entry))
    assert (leader.last_index, leader.has_ready(), settle(leader)) == (1, False, [])


def test_scenario_17813_a_strangers_acknowledgements_do_not_count() -> None:
    leader = elected(make())
    for stranger in (7, 8, 9):
        ack(leader, stranger)
    assert leader.commit_index == 0


def test_votes_of_strangers_do_not_count() -> None:
    raft = make()
    raft.campaign()
    settle(raft)
    for stranger in (7, 8, 9):
        raft.step(Message(K.VOTE_RESPONSE, 1, stranger, raft.term))
    assert raft.role is Role.CANDIDATE


def test_a_stranger_can_be_voted_for() -> None:
    """The configuration here may be behind (section 6)."""
    raft = make()
    raft.step(Message(K.VOTE, 1, 9, term=1))
    (response,) = settle(raft)
    assert not response.reject


def test_an_acknowledgement_of_entries_never_sent_is_ignored() -> None:
    leader = elected(make())
    leader.step(Message(K.APPEND_RESPONSE, 1, 2, leader.term, index=50))
    assert leader.commit_index == 0
    ack(leader, 2)
    assert leader.commit_index == 1


def test_an_append_that_contradicts_a_committed_entry_is_ignored() -> None:
    raft = make(log=(1, 1, 1), commit=3)
    raft.step(append(raft, 0, 0, 1, 2, 2, 2))
    assert (terms_of(raft), settle(raft)) == ([1, 1, 1], [])


def test_an_append_that_begins_before_what_is_committed_is_taken_from_there_on() -> None:
    raft = make(log=(1, 1, 1), commit=2)
    raft.step(append(raft, 0, 0, 1, 1, 2, 2))
    (response,) = settle(raft)
    assert (terms_of(raft), response.index) == ([1, 1, 2, 2], 4)


def test_an_append_all_of_which_is_committed_is_acknowledged_as_far_as_that_goes() -> None:
    raft = make(log=(1, 1, 1), commit=3)
    raft.step(append(raft, 0, 0, 1))
    (response,) = settle(raft)
    assert (response.reject, response.index) == (False, 3)


def test_an_append_with_terms_out_of_order_is_ignored() -> None:
    raft = make(log=(2,))
    raft.step(append(raft, 1, 2, 1, term=3))
    raft.step(append(raft, 1, 2, 4, term=3))
    raft.step(append(raft, 1, 4, 4, term=3))
    assert (terms_of(raft), settle(raft)) == ([2], [])


def test_an_append_after_a_negative_index_is_ignored() -> None:
    raft = make()
    raft.step(append(raft, -1, 0, 1))
    assert settle(raft) == []


def test_a_second_leader_in_the_same_term_is_ignored() -> None:
    raft = make()
    raft.step(append(raft, 0, 0, 1, leader=2))
    settle(raft)
    raft.step(append(raft, 0, 0, leader=3))
    raft.step(Message(K.HEARTBEAT, 1, 3, raft.term))
    assert (raft.leader, settle(raft)) == (2, [])


def test_a_heartbeat_that_commits_more_than_is_here_commits_nothing() -> None:
    raft = make(log=(1, 1))
    raft.step(Message(K.HEARTBEAT, 1, 2, term=1, commit=7))
    assert raft.commit_index == 0


@pytest.mark.parametrize("conf", [ConfState((2, 3)), ConfState(), ConfState((), learners=(1,))])
def test_a_snapshot_of_a_cluster_without_this_member_is_not_installed(conf: ConfState) -> None:
    raft = make()
    raft.step(Message(K.SNAPSHOT, 1, 2, term=1, snapshot=SnapshotMeta(9, 1, conf)))
    assert raft.ready().snapshot is None and raft.last_index == 0


@pytest.mark.parametrize(
    "entries",
    [
        [(0, CONF_CHANGE, b"nonsense")],
        [(0, CONF_CHANGE, b"")],
        [(0, 7, b"unknown kind")],
        [(0, CONF_CHANGE, b"\0\0\0"), (0, 0, b"x")],
    ],
)
def test_a_forwarded_proposal_that_makes_no_sense_is_dropped(
    entries: list[tuple[int, int, bytes]],
) -> None:
    leader = elected(make())
    ack(leader, 2)
    leader.step(Message(K.PROPOSE, 1, 2, entries=entries))
    assert leader.last_index == 1


def test_requests_to_a_member_that_does_not_lead_are_dropped() -> None:
    raft: Raft = make(term=1)
    raft.step(Message(K.HEARTBEAT, 1, 2, term=1))
    settle(raft)
    raft.step(Message(K.PROPOSE, 1, 3, term=1, entries=[(0, 0, b"x")]))
    raft.step(Message(K.READ_INDEX, 1, 3, context=1))
    raft.step(Message(K.TRANSFER_LEADER, 1, 3, context=3))
    raft.step(Message(K.HEARTBEAT_RESPONSE, 1, 3, term=1))
    raft.step(Message(K.APPEND_RESPONSE, 1, 3, term=1))
    assert (raft.last_index, settle(raft)) == (0, [])


def test_timeout_now_from_anyone_but_the_leader_is_ignored() -> None:
    raft = make(term=1)
    raft.step(Message(K.HEARTBEAT, 1, 2, term=1))
    raft.step(Message(K.TIMEOUT_NOW, 1, 3, term=1))
    assert raft.role is Role.FOLLOWER
