"""A follower whose disk did not keep what it had confirmed: found out, said, and repaired."""

import pytest
from raft_builder import ack, elected, make, of_kind, settle, streaming_leader
from raft_cluster import Cluster

from raft import LostEntries, Message, MessageKind, Ready

K = MessageKind


def catch_up(cluster: Cluster, member: int) -> None:
    """Let time pass until `member` has applied all that its leader has."""
    leader = cluster.leader()
    assert leader is not None
    for _ in range(20):
        for each in cluster.members:
            cluster.tick(each)
        cluster.run(20)
        if cluster.members[member].up.applied_index == leader.applied_index:
            return
    raise AssertionError(cluster.describe())


@pytest.mark.parametrize("pre_vote", [False, True])
@pytest.mark.parametrize("written_meanwhile", [0, 3])
def test_a_follower_that_lost_acknowledged_entries_gets_them_from_the_same_leader(
    written_meanwhile: int, pre_vote: bool
) -> None:
    cluster = Cluster(3, pre_vote=pre_vote)
    leader = cluster.elect(1)
    cluster.propose(1, 10)
    cluster.run(20)
    last = cluster.members[2].disk.last_index
    cluster.crash(2)
    cluster.lose_log_end(2, 4)
    cluster.propose(1, written_meanwhile)
    cluster.run(20)
    cluster.restart(2)
    catch_up(cluster, 2)
    assert cluster.leader() is leader
    assert cluster.lost == {LostEntries(2, last - 4, last)}


def test_a_follower_that_lost_entries_which_the_leader_has_compacted_gets_a_snapshot() -> None:
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1, 10)
    cluster.run(20)
    cluster.crash(2)
    cluster.lose_log_end(2, 4)
    cluster.flush(1)
    cluster.compact(1, 0)
    cluster.restart(2)
    catch_up(cluster, 2)
    assert cluster.members[2].disk.snapshot.index > 1


def test_lost_acknowledgements_do_not_count_for_a_commit() -> None:
    leader = elected(make())
    ack(leader, 2)
    leader.propose([b"a"])
    ready = leader.ready()  # Its own write takes time, so what member 2 has is not committed.
    leader.step(Message(K.APPEND_RESPONSE, 1, 2, leader.term, index=2))
    assert leader.commit_index == 1
    refusal = {"index": 2, "reject": True, "reject_hint": 1, "log_term": 1, "context": 2}
    leader.step(Message(K.APPEND_RESPONSE, 1, 2, leader.term, **refusal))  # type: ignore[arg-type]
    leader.persisted(ready.token)
    assert leader.commit_index == 1


def test_a_refusal_from_before_the_acknowledgement_is_no_news() -> None:
    """It may have been delayed, or come twice."""
    leader = elected(make(log=(1, 1, 1)))
    settle(leader)
    refusal = Message(
        K.APPEND_RESPONSE, 1, 2, leader.term, index=3, reject=True, reject_hint=1, log_term=1
    )
    leader.step(refusal)
    assert of_kind(settle(leader), K.APPEND)
    ack(leader, 2)
    leader.step(refusal)
    progress = leader.progress(2)
    assert progress is not None and progress.match == leader.last_index
    assert leader.ready().lost_entries is None


def test_a_loss_is_reported_even_if_the_leader_has_nothing_to_send() -> None:
    leader = streaming_leader()
    leader.propose([b"a"])
    settle(leader)
    leader.report_unreachable(2)  # It now waits for the answer to a heartbeat.
    leader.step(Message(K.APPEND_RESPONSE, 1, 2, leader.term, index=2, reject=True, context=1))
    assert leader.has_ready() and leader.ready() == Ready(lost_entries=LostEntries(2, 0, 1))
