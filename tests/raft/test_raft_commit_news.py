"""A lazy leader tells the commit index at once only to followers that wait for it."""

from raft_builder import ack, elected, make, of_kind, settle

from raft import Message, MessageKind, Raft
from raft.types import AWAITS_COMMIT

K = MessageKind


def with_an_entry_under_way() -> Raft:
    leader = elected(make())
    ack(leader, 2)
    ack(leader, 3)
    settle(leader)
    leader.lazy = True
    leader.propose([b"a"])
    settle(leader)
    return leader


def told(leader: Raft, message: Message) -> list[int]:
    """Return who hears after a message that the whole log is committed."""
    leader.step(message)
    return [m.to for m in of_kind(settle(leader), K.APPEND) if m.commit == leader.last_index]


def accepted(leader: Raft, member: int, context: int = 0) -> Message:
    index = leader.last_index
    return Message(K.APPEND_RESPONSE, leader.id, member, leader.term, index=index, context=context)


def test_only_the_follower_that_asks_hears_of_a_commit_at_once() -> None:
    leader = with_an_entry_under_way()
    assert told(leader, accepted(leader, 2)) == []
    assert told(leader, accepted(leader, 3, AWAITS_COMMIT)) == [3]


def test_a_forwarded_read_gets_the_commit_index_that_it_needs_once() -> None:
    leader = with_an_entry_under_way()
    assert told(leader, accepted(leader, 2)) == []
    assert told(leader, Message(K.READ_INDEX, leader.id, 2, context=1)) == [2]
    assert told(leader, Message(K.READ_INDEX, leader.id, 2, context=2)) == []
