"""The line of conf changes: one at a time, nobody forgotten, no lie when a copy comes twice."""

import pytest

from kvstore.api.errors import (
    MEMBER_NOT_ENOUGH_STARTED,
    REQUEST_TOO_MANY_REQUESTS,
    STOPPED,
    TIMEOUT,
    EtcdError,
    Status,
)
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.conf_changes import (
    MAX_WAITING,
    RETRY_S,
    ChangeQueue,
    build,
    read,
    request_id_of,
)
from kvstore.server.node.request import Kind, encode
from raft import (
    CONF_CHANGE,
    ConfChange,
    ConfChangeType,
    Message,
    MessageKind,
    Raft,
    decode_conf_change,
    encode_conf_change,
)
from tests.server.node.rafts import follower_of_2, lone_leader, raft_of, settle

Results = list[bytes | Status]


def adding(member_id: int, request_id: int, *, learner: bool = False) -> ConfChange:
    info = MemberInfo(member_id, "", (f"http://{member_id}",), (), learner)
    return build(Kind.MEMBER_ADD, request_id, changes.encode_add(info, 1))


def in_log(raft: Raft) -> list[int]:
    """Request ids of the conf changes in a log, in order."""
    entries = raft.log.slice(raft.first_index, raft.last_index + 1, 1 << 30)
    return [
        request_id_of(decode_conf_change(data)) for _, kind, data in entries if kind == CONF_CHANGE
    ]


def forwarded(messages: list[Message]) -> list[int]:
    """Request ids of the conf changes in PROPOSE messages."""
    return [
        request_id_of(decode_conf_change(entry[2]))
        for message in messages
        if message.kind == MessageKind.PROPOSE
        for entry in message.entries
    ]


@pytest.mark.parametrize(
    ("kind", "body", "change"),
    [
        (
            Kind.MEMBER_ADD,
            changes.encode_add(MemberInfo(7, "", ("http://a",)), 1),
            (ConfChangeType.ADD_VOTER, 7),
        ),
        (
            Kind.MEMBER_ADD,
            changes.encode_add(MemberInfo(7, "", ("http://a",), (), True), 1),
            (ConfChangeType.ADD_LEARNER, 7),
        ),
        (Kind.MEMBER_REMOVE, changes.encode_id(2**64 - 1), (ConfChangeType.REMOVE, 2**64 - 1)),
        (Kind.MEMBER_PROMOTE, changes.encode_id(7), (ConfChangeType.ADD_VOTER, 7)),
    ],
)
def test_record_says_what_raft_does(
    kind: Kind, body: bytes, change: tuple[ConfChangeType, int]
) -> None:
    built = build(kind, 99, body)
    assert built.changes == (change,)
    assert request_id_of(built) == 99
    assert read(encode_conf_change(built)) == built


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"junk",
        encode_conf_change(ConfChange()),
        encode_conf_change(ConfChange(((ConfChangeType.REMOVE, 1),))),
        encode_conf_change(
            ConfChange(
                ((ConfChangeType.REMOVE, 1),),
                context=encode(Kind.MEMBER_REMOVE, changes.encode_id(2), number=1),
            )
        ),
        encode_conf_change(
            ConfChange(((ConfChangeType.REMOVE, 1),), context=encode(Kind.MEMBER_REMOVE, b"[]"))
        ),
        encode_conf_change(
            ConfChange(((ConfChangeType.ADD_VOTER, 1),), context=encode(Kind.PUT, b"{}"))
        ),
    ],
)
def test_forwarded_change_that_contradicts_itself_is_not_taken(data: bytes) -> None:
    assert read(data) is None


@pytest.mark.parametrize("member_id", [0, 2**64, -1])
def test_id_out_of_range_is_no_change(member_id: int) -> None:
    with pytest.raises(ValueError, match="member id"):
        build(Kind.MEMBER_REMOVE, 1, changes.encode_id(member_id))


def test_leader_proposes_one_change_after_the_other() -> None:
    """The second waits until the first is applied; neither is dropped."""
    raft, queue = lone_leader(), ChangeQueue()
    for member_id in (2, 3):
        queue.add(adding(member_id, member_id * 10, learner=True), lambda result: None)
    queue.start(raft, 0.0)
    queue.start(raft, 0.0)
    assert in_log(raft) == [20]
    settle(raft)
    queue.start(raft, RETRY_S)
    assert in_log(raft) == [20], "applied by Raft, but not reported yet"
    assert queue.applied(20) is not None
    queue.start(raft, 0.0)
    assert in_log(raft) == [20, 30]


def test_change_asked_of_a_new_leader_waits_for_its_first_entry() -> None:
    raft, queue = raft_of((1,)), ChangeQueue()
    queue.add(adding(2, 20), lambda result: None)
    queue.start(raft, 0.0)
    raft.campaign()
    ready = raft.ready()  # its own vote is on the way to the disk
    queue.start(raft, 0.0)
    assert in_log(raft) == []
    raft.persisted(ready.token)
    queue.start(raft, 0.0)
    assert in_log(raft) == [], "nothing of its term is committed yet"
    settle(raft)
    queue.start(raft, 0.0)
    assert in_log(raft) == [20]


def test_follower_sends_again_what_is_not_applied_in_time() -> None:
    raft, queue = follower_of_2(), ChangeQueue()
    queue.add(adding(4, 40), lambda result: None)
    queue.start(raft, 10.0)
    assert forwarded(settle(raft)) == [40]
    queue.start(raft, 10.0 + RETRY_S / 2)
    assert forwarded(settle(raft)) == []
    queue.start(raft, 10.0 + RETRY_S)
    assert forwarded(settle(raft)) == [40]
    queue.leader_changed()
    queue.start(raft, 10.0 + RETRY_S)
    assert forwarded(settle(raft)) == [40]


def test_copies_of_a_forwarded_change_stand_in_line_once() -> None:
    raft, queue = lone_leader(), ChangeQueue()
    for _ in range(3):
        queue.forwarded(adding(2, 20, learner=True))
        queue.start(raft, 0.0)
    settle(raft)
    queue.start(raft, 0.0)
    assert in_log(raft) == [20]


def test_line_of_a_deposed_leader_is_left_to_those_who_asked() -> None:
    raft, queue = lone_leader(), ChangeQueue()
    queue.forwarded(adding(2, 20, learner=True))
    queue.leader_changed()
    queue.start(raft, 0.0)
    assert in_log(raft) == []


def test_asker_that_left_is_forgotten() -> None:
    raft, queue = lone_leader(), ChangeQueue()
    first = queue.add(adding(2, 20, learner=True), lambda result: None)
    second = queue.add(adding(3, 30, learner=True), lambda result: None)
    queue.start(raft, 0.0)
    queue.forget(first)
    queue.forget(second)
    settle(raft)
    assert queue.applied(20) is None
    queue.start(raft, 0.0)
    assert in_log(raft) == [20], "what is in the log stays, what waited does not"
    assert len(queue) == 0


def test_removal_of_the_last_voter_is_refused() -> None:
    raft, queue = lone_leader(), ChangeQueue()
    results: Results = []
    queue.add(build(Kind.MEMBER_REMOVE, 10, changes.encode_id(1)), results.append)
    queue.add(adding(2, 20, learner=True), results.append)
    queue.start(raft, 0.0)
    assert results == [MEMBER_NOT_ENOUGH_STARTED]
    assert in_log(raft) == [20]


def test_waiting_changes_are_bounded() -> None:
    queue, raft = ChangeQueue(), lone_leader()
    for number in range(MAX_WAITING):
        queue.add(adding(number + 2, number + 1), lambda result: None)
    with pytest.raises(EtcdError) as caught:
        queue.add(adding(999, 999), lambda result: None)
    assert caught.value.status is REQUEST_TOO_MANY_REQUESTS
    queue.stop(STOPPED)
    for number in range(MAX_WAITING + 10):
        queue.forwarded(adding(2, number + 2000, learner=True))
    for number in range(MAX_WAITING + 10):
        queue.start(raft, 0.0)
        settle(raft)
        queue.applied(number + 2000)
    queue.start(raft, 0.0)
    assert in_log(raft) == list(range(2000, 2000 + MAX_WAITING))


def test_snapshot_leaves_open_what_was_sent_and_keeps_the_rest() -> None:
    raft, queue = follower_of_2(), ChangeQueue()
    sent: Results = []
    waiting: Results = []
    queue.add(adding(4, 40), sent.append)
    queue.start(raft, 0.0)
    queue.add(adding(5, 50), waiting.append)
    queue.snapshot_installed()
    assert (sent, waiting) == ([TIMEOUT], [])
    queue.stop(STOPPED)
    assert (sent, waiting) == ([TIMEOUT], [STOPPED])


def test_other_kinds_of_requests_are_no_changes():
    for kind in set(Kind) - {Kind.MEMBER_ADD, Kind.MEMBER_REMOVE, Kind.MEMBER_PROMOTE}:
        with pytest.raises(ValueError, match=f"kind {kind}"):
            build(kind, 1, changes.encode_id(2))


def test_a_snapshot_ends_only_the_change_that_a_former_leader_had_in_its_log():
    raft, queue, proposed, queued = lone_leader(), ChangeQueue(), [], []
    queue.add(adding(2, 20), proposed.append)
    queue.add(adding(3, 30), queued.append)
    queue.start(raft, 0.0)
    queue.leader_changed()
    queue.snapshot_installed()
    assert (proposed, queued, len(queue)) == ([TIMEOUT], [], 1)


def test_a_forwarded_removal_of_the_last_voter_holds_up_no_other_change():
    raft, queue = lone_leader(), ChangeQueue()
    queue.forwarded(build(Kind.MEMBER_REMOVE, 10, changes.encode_id(1)))
    queue.forwarded(adding(2, 20))
    queue.start(raft, 0.0)
    assert in_log(raft) == [20]


def test_the_end_of_an_unknown_change_does_not_repeat_the_one_in_the_log():
    raft, queue = lone_leader(), ChangeQueue()
    queue.forwarded(adding(2, 20, learner=True))
    queue.start(raft, 0.0)
    settle(raft)
    queue.forget(99)
    assert queue.applied(99) is None
    queue.start(raft, 0.0)
    assert in_log(raft) == [20]


@pytest.mark.parametrize("forwarded", [False, True])
def test_the_queue_announces_work_for_as_long_as_it_holds_a_change(forwarded: bool) -> None:
    raft, queue = lone_leader(), ChangeQueue()
    assert not queue.has_work
    for request_id in 1, 2:
        change = adding(5 + request_id, request_id, learner=True)
        if forwarded:
            queue.forwarded(change)
        else:
            queue.add(change, lambda _: None)
        assert queue.has_work
        queue.start(raft, 0.0)
        assert queue.has_work
        queue.applied(request_id)
        queue.start(raft, 0.0)
        assert not queue.has_work
