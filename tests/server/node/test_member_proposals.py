"""Requests on their way to a leader: they wait for one, and follow the leadership."""

from collections.abc import Sequence
from dataclasses import replace
from threading import Event

import pytest

from kvstore.api.errors import (
    OUTCOME_UNKNOWN,
    REQUEST_TOO_MANY_REQUESTS,
    Code,
    EtcdError,
    Status,
)
from kvstore.pb import rpc_pb2
from kvstore.server.membership.changes import encode_add
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node import proposals
from kvstore.server.node.member import Limits
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import HEADER_SIZE, Kind
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.wal.log import Batch
from raft import Message, MessageKind
from tests.server.node.single import MEMBER_ID, Single

LEADER = 7


class Connected(Single):
    """A member that keeps what it sends."""

    def __init__(self) -> None:
        self.sent: list[Message] = []
        self.connected = True
        self.capacity = 100
        """Messages that fit into the connection until `forwarded` takes them."""
        self.appended: list[int] = []
        """Entries of each batch for the log."""
        super().__init__(MemoryBackend(), Limits())

    def submit(self, token: int, batch: Batch) -> None:
        self.appended.append(len(batch.entries))
        super().submit(token, batch)

    def send(self, messages: Sequence[Message] | Message) -> None:
        assert not isinstance(messages, Message)
        self.sent += messages

    def reaches(self, peer: int) -> bool:
        return self.connected and len(self.sent) < self.capacity

    def follow(self, leader: int = LEADER) -> None:
        """A leader of the next term is heard of."""
        term = self.member.raft.term + 1
        self.member.receive(Message(MessageKind.HEARTBEAT, MEMBER_ID, leader, term))
        self.run()

    def forwarded(self) -> list[list[bytes]]:
        """Take what was forwarded since the last call: the values, message by message."""
        found = [
            [rpc_pb2.PutRequest.FromString(data[HEADER_SIZE:]).value for _, _, data in m.entries]
            for m in self.sent
            if m.kind == MessageKind.PROPOSE
        ]
        self.sent.clear()
        return found

    def entries(self) -> list[bytes]:
        """Take the entries that were forwarded since the last call."""
        found = [
            data for m in self.sent if m.kind == MessageKind.PROPOSE for _, _, data in m.entries
        ]
        self.sent.clear()
        return found

    def begin_put(self, value: bytes) -> list[Result]:
        return self.start(Kind.PUT, rpc_pb2.PutRequest(key=b"k", value=value).SerializeToString())


def test_the_backlog_counts_large_requests_until_they_are_answered() -> None:
    follower = Connected()
    follower.follow()
    follower.connected = False
    for size in (10, 9_000, 10, 9_000):
        follower.begin_put(bytes(size))
    assert 18_000 < follower.member.proposals.backlog() < 18_100
    follower.member.tick(Limits().request_timeout_s + 1)
    assert follower.member.proposals.backlog() == 0


def test_requests_that_wait_take_no_more_memory_than_they_may(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A few bytes on the wire can be megabytes here."""
    monkeypatch.setattr(proposals, "MAX_WAITING_BYTES", 100_000)
    monkeypatch.setattr(proposals, "RECOUNT_BYTES", 10_000)
    follower = Connected()
    follower.follow()
    follower.connected = False
    answers = [follower.begin_put(b"v" * 9_000) for _ in range(12)]
    with pytest.raises(EtcdError) as caught:
        follower.begin_put(b"one too many")
    assert caught.value.status is REQUEST_TOO_MANY_REQUESTS
    assert not any(answers)
    follower.member.tick(Limits().request_timeout_s + 1)
    assert all(answers)
    assert follower.begin_put(b"there is room again") == []


def test_requests_wait_while_the_leader_cannot_be_reached() -> None:
    follower = Connected()
    follower.follow()
    follower.connected = False
    follower.begin_put(b"a")
    follower.begin_put(b"b")
    assert follower.forwarded() == []
    follower.connected = True
    follower.member.tick(0.1)
    assert follower.forwarded() == [[b"a", b"b"]]
    follower.member.tick(0.2)
    assert follower.forwarded() == []


def test_requests_of_a_leader_that_hands_over_go_to_its_successor() -> None:
    leader = Connected()
    raft = leader.member.raft
    successor = encode_add(MemberInfo(LEADER, "", ("http://s:1",)), max_learners=0)
    leader.member.propose_change(Kind.MEMBER_ADD, successor, lambda _: None)
    leader.run()
    leader.member.transfer_leadership(LEADER)
    last = raft.last_index
    leader.begin_put(b"a")
    assert (raft.last_index, leader.forwarded()) == (last, [])
    leader.follow()
    assert leader.forwarded() == [[b"a"]]


def test_requests_in_flight_are_sent_to_the_next_leader_under_their_numbers() -> None:
    follower = Connected()
    follower.follow()
    follower.begin_put(b"a")
    follower.begin_put(b"b")
    first = follower.entries()
    follower.follow(leader=8)
    assert (first, follower.entries()) == (first, first)
    assert len(first) == 2
    assert follower.member.proposals.repeated == 2


def test_requests_in_flight_are_sent_again_on_a_new_connection_to_the_leader() -> None:
    follower = Connected()
    follower.follow()
    follower.begin_put(b"a")
    assert follower.forwarded() == [[b"a"]]
    for peer, expected in ((8, []), (LEADER, [[b"a"]])):
        follower.member.connected(peer)
        follower.run()
        assert follower.forwarded() == expected


def cancellable_put(follower, value):
    """Propose a put. Return the function that cancels it, and the list that gets its result."""
    cancelled, results = Event(), []
    request = rpc_pb2.PutRequest(key=b"k", value=value).SerializeToString()
    follower.member.propose(Kind.PUT, request, results.append, is_cancelled=cancelled.is_set)
    return cancelled.set, results


def test_a_request_whose_caller_has_left_is_not_sent_again() -> None:
    follower = Connected()
    follower.follow()
    cancel, results = cancellable_put(follower, b"a")
    follower.begin_put(b"b")
    assert follower.forwarded() == [[b"a", b"b"]]
    cancel()
    follower.follow(leader=8)
    assert follower.forwarded() == [[b"b"]]
    assert follower.member.pending == 1
    assert [result.code for result in results] == [Code.UNAVAILABLE], "it may yet be applied"


@pytest.mark.parametrize("new_leader", [False, True])
def test_a_cancelled_request_keeps_no_place_in_the_window(monkeypatch, new_leader):
    monkeypatch.setattr(proposals, "DEDUP_WINDOW", 3)
    follower = Connected()
    follower.follow()
    cancel, _ = cancellable_put(follower, b"lost")
    follower.run()
    assert follower.forwarded() == [[b"lost"]]
    cancel()
    if new_leader:
        follower.follow(leader=8)
    for number in range(4):
        follower.begin_put(b"%d" % number)
    assert follower.forwarded() == [[b"0"], [b"1"], [b"2"]]


def test_requests_cancelled_during_an_outage_take_no_memory_and_are_never_sent(monkeypatch):
    monkeypatch.setattr(proposals, "MAX_WAITING_BYTES", 1000)
    monkeypatch.setattr(proposals, "RECOUNT_BYTES", 200)
    follower = Connected()
    follower.follow()
    follower.connected = False
    for _ in range(50):
        cancel, results = cancellable_put(follower, bytes(100))
        cancel()
    follower.begin_put(b"awaited")
    follower.connected = True
    follower.follow(leader=8)
    assert follower.forwarded() == [[b"awaited"]]
    assert [result.code for result in results] == [Code.DEADLINE_EXCEEDED]


def test_no_more_is_in_flight_than_members_remember(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a request could be repeated that all members would refuse as too old."""
    monkeypatch.setattr(proposals, "DEDUP_WINDOW", 3)
    follower = Connected()
    follower.follow()
    answers = [follower.begin_put(b"%d" % number) for number in range(5)]
    assert follower.forwarded() == [[b"0"], [b"1"], [b"2"]]
    follower.member.tick(Limits().request_timeout_s)
    assert [len(answer) for answer in answers] == [1] * 5
    follower.begin_put(b"5")
    assert follower.forwarded() == [[b"5"]]


def test_a_request_that_a_snapshot_may_include_ends_with_an_unknown_outcome() -> None:
    """Others stay: no member has applied them yet."""
    follower = Connected()
    follower.follow()
    included, open_one = follower.begin_put(b"a"), follower.begin_put(b"b")
    applier, member = follower.applier, follower.member
    session, number = member.proposals.session, min(member.proposals.waiting)
    assert applier.sessions.take(session, number)
    member.proposals.installed(applier.sessions.find(MEMBER_ID, member.proposals.nonce))
    assert (included, open_one) == ([OUTCOME_UNKNOWN], [])
    follower.forwarded()
    follower.follow(leader=8)
    assert follower.forwarded() == [[b"b"]]


def test_a_session_that_another_start_has_ended_is_not_gone_on_with() -> None:
    """An entry of the last start can come late. What was sent may take effect or not, and is never
    sent again under a new number; what was not sent yet is."""
    follower = Connected()
    follower.follow()
    follower.begin_put(b"sent")
    follower.connected = False
    follower.begin_put(b"queued")
    follower.forwarded()
    proposals_, sessions = follower.member.proposals, follower.applier.sessions
    sessions.begin(MEMBER_ID, nonce=77, session=1000, first=1)
    proposals_.follow(sessions.find(MEMBER_ID, proposals_.nonce))
    follower.connected = True
    follower.member.tick(0.1)
    [[begin]] = [[data for _, _, data in message.entries] for message in follower.sent]
    assert begin[0] == Kind.BEGIN_SESSION
    sessions.begin(MEMBER_ID, proposals_.nonce, session=1001, first=1)
    proposals_.follow(sessions.find(MEMBER_ID, proposals_.nonce))
    follower.sent.clear()
    follower.member.tick(0.2)
    assert follower.forwarded() == [[b"queued"]]


def test_a_follower_forwards_a_message_at_a_time_while_its_connection_has_capacity() -> None:
    """A queue that grew while there was no leader can be longer than the connection takes."""
    follower = Connected()
    raft = follower.member.raft
    raft.config = replace(raft.config, max_message_bytes=300)
    follower.follow()
    follower.connected = False
    values = [b"%d" % number * 100 for number in range(5)] + [b"x" * 1000]
    for value in values:
        follower.begin_put(value)
    follower.forwarded()
    follower.connected, follower.capacity = True, 2
    follower.member.wake()
    follower.run()
    assert follower.forwarded() == [values[0:2], values[2:4]]
    follower.member.wake()
    follower.run()
    assert follower.forwarded() == [values[4:5], values[5:6]]


def test_max_batch_bytes_bounds_what_a_leader_appends_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A queue that grew while there was no leader could be longer than the log takes at once."""
    monkeypatch.setattr(proposals, "MAX_BATCH_BYTES", 250)
    leader = Connected()
    leader.follow()
    leader.connected = False
    for _ in range(5):
        leader.begin_put(bytes(100))
    leader.appended.clear()
    leader.member.raft.campaign()
    leader.member.wake()
    leader.run()
    assert leader.member.is_leader
    assert [count for count in leader.appended if count] == [1, 2, 2, 1]  # first the term's own


def test_a_request_above_the_uncommitted_limit_is_dropped() -> None:
    """GEN-09: definitely without effect, with etcd's raw text and code Unknown."""
    leader = Connected()
    raft = leader.member.raft
    other = encode_add(MemberInfo(LEADER, "", ("http://s:1",)), max_learners=0)
    leader.member.propose_change(Kind.MEMBER_ADD, other, lambda _: None)
    leader.run()  # from now on a quorum needs a member that never answers
    raft.config = replace(raft.config, max_uncommitted_bytes=100)
    first, second = leader.begin_put(bytes(90)), leader.begin_put(bytes(90))
    [error] = second
    assert isinstance(error, Status)
    assert (error.code, error.message) == (Code.UNKNOWN, "raft proposal dropped")
    assert first == []
