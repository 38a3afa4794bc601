"""Forwarded proposals while leadership moves: a leader keeps what its proposer would not repeat."""

from contextlib import suppress
from itertools import pairwise, product
from random import Random

import pytest
from raft_builder import (
    ELECTION_TICK,
    ack,
    elected,
    entries_in,
    following,
    make,
    of_kind,
    settle,
    streaming_leader,
)

from raft import (
    CONF_CHANGE,
    ENTRY_OVERHEAD,
    NORMAL,
    ConfChange,
    ConfChangeType,
    Entry,
    Message,
    MessageKind,
    ProposalDropped,
    Raft,
    encode_conf_change,
    proposal,
)

K = MessageKind


def forwarded(*datas: bytes, to: int = 1, from_: int = 2, term: int = 1) -> Message:
    """A PROPOSE that was sent to the leader of `term`."""
    entries: list[Entry] = [(0, NORMAL, data) for data in datas]
    return Message(K.PROPOSE, to, from_, term, entries=entries)


def handing_over() -> Raft:
    """The leader of term 1, which waits for member 3 to campaign."""
    leader = elected(make())
    ack(leader, 2)
    ack(leader, 3)
    leader.transfer_leadership(3)
    assert of_kind(settle(leader), K.TIMEOUT_NOW)
    return leader


def wait_until_the_transfer_fails(leader: Raft) -> None:
    for _ in range(ELECTION_TICK):
        leader.tick()
        settle(leader)
    assert not leader.transferee


def test_a_leader_whose_hand_over_fails_takes_what_arrived_meanwhile() -> None:
    """No change of the leader tells the proposer to send it again."""
    leader = handing_over()
    before = leader.last_index
    leader.step(forwarded(b"a", b"b"))
    leader.step(forwarded(b"c"))
    settle(leader)
    assert leader.last_index == before
    wait_until_the_transfer_fails(leader)
    assert [data for _, _, data in leader.log.slice(before + 1, before + 4, 1000)] == [
        b"a",
        b"b",
        b"c",
    ]


def test_a_deposed_leader_drops_proposals() -> None:
    """Their proposer sends them to the next leader."""
    old = handing_over()
    before = old.last_index
    old.step(forwarded(b"held"))
    old.step(Message(K.HEARTBEAT, 1, 3, 2))
    old.step(forwarded(b"late"))
    assert of_kind(settle(old), K.PROPOSE) == []
    assert old.last_index == before


def test_proposals_of_strangers_are_not_held() -> None:
    old = handing_over()
    old.step(forwarded(b"x", from_=9))
    assert not old.held_proposals


def cost(datas):
    return sum(len(data) + ENTRY_OVERHEAD for data in datas)


def drawn_batches(random):
    return [[random.randbytes(random.randrange(3))] * random.randint(1, 2) for _ in range(4)]


def within(limit, batches):
    """Return the data of the first batch, and of each later one that still fits."""
    taken = []
    for batch in batches:
        if not taken or cost(taken + batch) <= limit:
            taken += batch
    return taken


@pytest.mark.parametrize("place", ["log", "follower", "transfer"])
def test_waiting_proposals_fill_their_limit_exactly_and_free_it_when_they_leave(place, monkeypatch):
    random = Random(0)
    for count, slack in product((1, 2, 3, 4), (-1, 0, 1)):
        batches = drawn_batches(random)
        limit = sum(map(cost, batches[:count])) + slack
        monkeypatch.setattr(proposal, "MAX_HELD_BYTES", limit)
        leader = streaming_leader(max_uncommitted_bytes=limit if place == "log" else 1000)
        follower = following(make(2, max_uncommitted_bytes=limit), 1)
        for _ in range(2):
            before = leader.last_index
            if place == "transfer":
                leader.transfer_leadership(3)
            for batch in batches:
                if place == "follower":
                    with suppress(ProposalDropped):
                        follower.propose(batch)
                else:
                    leader.step(forwarded(*batch))
            for message in settle(follower):
                leader.step(message)
            settle(leader)
            leader.transfer_leadership(1)
            settle(leader)
            assert [data for _, _, data in entries_in(leader)[before:]] == within(limit, batches)
            ack(leader, 2)


def test_forwarded_proposals_keep_their_order_in_as_few_messages_as_the_limit_allows():
    random = Random(0)
    for limit in range(ENTRY_OVERHEAD - 1, 4 * ENTRY_OVERHEAD):
        follower = following(make(2, max_message_bytes=limit), 1)
        datas = [random.randbytes(random.randrange(3)) for _ in range(9)]
        follower.propose(datas)
        messages = settle(follower)
        parts = [[data for _, _, data in m.entries] for m in messages]
        assert messages == [forwarded(*part) for part in parts]
        assert [data for part in parts for data in part] == datas
        assert all(len(part) == 1 or 0 < cost(part) <= limit for part in parts)
        assert all(cost([*part, later[0]]) > limit for part, later in pairwise(parts))


def test_a_conf_change_is_forwarded_alone_and_accepted_only_alone():
    change = ConfChange(((ConfChangeType.ADD_LEARNER, 4),))
    data = encode_conf_change(change)
    follower = following(make(2), 1)
    follower.propose_conf_change(change)
    assert settle(follower) == [Message(K.PROPOSE, 1, 2, 1, entries=[(0, CONF_CHANGE, data)])]
    for count in (1, 2):
        for kinds in product((NORMAL, CONF_CHANGE, 2), repeat=count):
            leader = streaming_leader()
            leader.step(Message(K.PROPOSE, 1, 2, 1, entries=[(0, kind, data) for kind in kinds]))
            taken = kinds if set(kinds) == {NORMAL} or kinds == (CONF_CHANGE,) else ()
            assert entries_in(leader)[1:] == [(leader.log.last_term, kind, data) for kind in taken]


def test_a_follower_that_loses_its_leader_forwards_nothing():
    follower = following(make())
    follower.propose([b"a"])
    follower.read_index(1)
    follower.report_gone(2)
    assert settle(follower) == []


def test_held_proposals_outlive_the_removal_of_their_sender():
    leader = handing_over()
    leader.step(forwarded(b"a", from_=3))
    leader.apply_conf_change(ConfChange(((ConfChangeType.REMOVE, 3),)))
    settle(leader)
    assert entries_in(leader)[-1][2] == b"a"
