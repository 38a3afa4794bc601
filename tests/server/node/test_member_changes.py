"""Changes of members through the whole member core."""

from collections.abc import Sequence

from kvstore.api.errors import (
    MEMBER_NOT_FOUND,
    PEER_URL_EXIST,
    STOPPED,
)
from kvstore.pb import rpc_pb2
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.conf_changes import RETRY_S, build
from kvstore.server.node.member import Limits
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind, encode
from kvstore.server.storage.backend.memory import MemoryBackend
from raft import CONF_CHANGE, NORMAL, Message, MessageKind, encode_conf_change
from tests.server.node.group import Group
from tests.server.node.single import MEMBER_ID, Single, is_error


class Alone(Single):
    """What it sends to learners is lost."""

    def send(self, messages: Sequence[Message] | Message) -> None:
        pass


def single() -> Single:
    return Alone(MemoryBackend(), Limits())


def start(cluster: Single, kind: Kind, body: bytes) -> list[Result]:
    results: list[Result] = []
    cluster.member.propose_change(kind, body, results.append)
    cluster.run()
    return results


def learner(member_id: int, url: str = "http://l") -> bytes:
    return changes.encode_add(MemberInfo(member_id, "", (url,), (), True), 1)


def test_answer_names_the_new_member_and_lists_all_and_the_next_change_follows_at_once() -> None:
    """CLU-03, CLU-15."""
    cluster = single()
    [answer] = start(cluster, Kind.MEMBER_ADD, learner(7))
    assert isinstance(answer, bytes)
    response = rpc_pb2.MemberAddResponse.FromString(answer)
    assert response.header.member_id == MEMBER_ID
    assert (response.member.ID, response.member.isLearner) == (7, True)
    assert [member.ID for member in response.members] == sorted([7, MEMBER_ID])
    assert cluster.member.raft.conf_state.learners == (7,)
    [answer] = start(cluster, Kind.MEMBER_REMOVE, changes.encode_id(7))
    assert isinstance(answer, bytes)
    assert cluster.member.raft.conf_state.learners == ()


def test_refused_change_leaves_raft_as_it_was() -> None:
    """CLU-04, CLU-09."""
    cluster = single()
    before = cluster.member.raft.conf_state
    for kind, body, error in (
        (Kind.MEMBER_ADD, learner(7, "http://m"), PEER_URL_EXIST),
        (Kind.MEMBER_REMOVE, changes.encode_id(8), MEMBER_NOT_FOUND),
        (Kind.MEMBER_PROMOTE, changes.encode_id(2**64 - 1), MEMBER_NOT_FOUND),
    ):
        [result] = start(cluster, kind, body)
        assert is_error(result, error)
    assert cluster.member.raft.conf_state == before
    assert is_error(
        cluster.propose(Kind.MEMBER_UPDATE, changes.encode_update(8, ("http://x",))),
        MEMBER_NOT_FOUND,
    )


def test_update_is_told_like_a_change_of_voters() -> None:
    """CLU-12."""
    cluster, told = single(), []
    cluster.applier.on_members_changed = lambda: told.append(len(cluster.applier.cluster.members))
    answer = cluster.propose(Kind.MEMBER_UPDATE, changes.encode_update(MEMBER_ID, ("http://n",)))
    assert isinstance(answer, bytes)
    [member] = rpc_pb2.MemberUpdateResponse.FromString(answer).members
    assert (member.name, list(member.peerURLs)) == ("m", ["http://n"])
    start(cluster, Kind.MEMBER_ADD, learner(7))
    assert told == [1, 2]


def test_removal_is_told_to_the_removed_only_once_it_is_durable() -> None:
    cluster = single()
    start(cluster, Kind.MEMBER_ADD, learner(7))
    cluster.commit()
    start(cluster, Kind.MEMBER_REMOVE, changes.encode_id(7))
    assert 7 in cluster.applier.cluster.removed
    assert not cluster.member.refuses(7)
    cluster.commit()
    assert cluster.member.refuses(7)
    assert not cluster.member.refuses(8)


def test_forwarded_change_of_a_stranger_or_without_sense_is_not_taken() -> None:
    """What is in the log must be applied: it is too late to refuse there."""
    cluster = single()
    start(cluster, Kind.MEMBER_ADD, learner(7))
    last = cluster.member.raft.last_index
    good = encode_conf_change(build(Kind.MEMBER_ADD, 5, learner(9)))
    put = encode(Kind.PUT, b"", session=2, number=1)
    odd = [
        (9, [(0, CONF_CHANGE, good)]),
        (7, [(0, CONF_CHANGE, b"junk")]),
        (7, [(0, CONF_CHANGE, good), (0, NORMAL, put)]),
        (7, [(0, NORMAL, encode(Kind.MEMBER_REMOVE, changes.encode_id(7)))]),
    ]
    for sender, entries in odd:
        message = Message(MessageKind.PROPOSE, MEMBER_ID, sender, entries=entries)
        cluster.member.receive(message)
        cluster.run()
    assert cluster.member.raft.last_index == last


def test_waiting_change_is_answered_when_the_member_stops() -> None:
    cluster = single()
    cluster.hold = True
    results = start(cluster, Kind.MEMBER_ADD, learner(7))
    assert results == []
    cluster.member.stop()
    assert is_error(results[0], STOPPED)


def test_only_voters_refuse_a_removed_member_and_they_do_so_after_a_restart_too():
    group = Group(2, learners=1)
    voter, removed, non_voter = group.nodes
    voter.change(Kind.MEMBER_REMOVE, changes.encode_id(removed.id))
    group.settle()
    for node in (voter, non_voter):
        node.commit()
        node.restart()
        assert removed.id in node.member.applier.cluster.removed
        assert node.member.refuses(removed.id) == (node is voter)


def test_concurrent_changes_from_all_members_each_get_their_own_answer():
    group = Group()
    answers = {}
    for number, node in enumerate(group.nodes * 3, 100):
        info = MemberInfo(number, "", (f"http://{number}",), is_learner=True)
        answers[number] = node.change(Kind.MEMBER_ADD, changes.encode_add(info, 9))
    group.settle()
    for number, (answer,) in answers.items():
        added = rpc_pb2.MemberAddResponse.FromString(answer).member
        assert number == added.ID


def test_a_lost_change_is_sent_again_in_time_or_to_a_new_leader_unless_its_caller_has_left():
    group = Group()
    _, successor, node = group.nodes
    for event in (lambda: group.tick(RETRY_S), lambda: group.elect(successor)):
        group.isolated = {node.id}
        results = node.change(Kind.MEMBER_REMOVE, changes.encode_id(99))
        abandoned = node.member.propose_change(Kind.MEMBER_ADD, learner(7), results.append)
        group.run()
        node.member.changes.forget(abandoned)
        group.heal()
        assert results == []
        event()
        group.settle()
        assert (results, node.raft.conf_state.learners) == ([MEMBER_NOT_FOUND], ())
