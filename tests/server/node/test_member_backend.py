"""A member's backend: commits, compaction of the log and of the store, and snapshots."""

import json
import logging

import pytest

from kvstore.api.errors import OUTCOME_UNKNOWN, STOPPED, TIMEOUT
from kvstore.pb.rpc_pb2 import CompactionRequest, DeleteRangeRequest
from kvstore.server.membership.changes import encode_id
from kvstore.server.node.applied import load_applied, store_applied
from kvstore.server.node.request import Kind
from kvstore.server.storage.backend.contract import META
from kvstore.server.storage.backend.memory import MemoryBackend
from raft import ConfState, MessageKind, SnapshotMeta
from tests.server.node.group import Group, revision_of


def compact(group, node):
    """Begin a compaction of several steps. Return the list that hears of its end."""
    request, results = CompactionRequest(revision=group.write(node, 5)), []
    node.propose(Kind.COMPACT, request.SerializeToString())
    group.settle()
    node.member.wait_compacted(results.append)
    return results


def finishes_compaction(node):
    return not all(node.member.compact_step(100) for _ in range(5))


def leave_behind(group, node):
    """Let the leader drop entries that a member lacks. The next tick sends it a snapshot."""
    leader = group.nodes[0]
    group.isolated = {node.id}
    group.delays = lambda message: False
    group.write(leader, value=bytes(1000))
    leader.commit()
    leader.raft.compact(leader.member.applied_index)
    leader.member.unreachable(node.id)
    group.isolated.clear()


@pytest.mark.parametrize("auto_leave", [False, True])
def test_the_stored_position_keeps_its_format(auto_leave):
    backend = MemoryBackend()
    assert load_applied(backend) is None
    position = SnapshotMeta(9, 1 << 60 | 8, ConfState((1, 2), (3, 5), (4,), (5,), auto_leave))
    store_applied(backend, position)
    stored = json.loads(backend.get(META, b"applied"))
    assert stored == [9, 1 << 60 | 8, [1, 2], [3, 5], [4], [5], auto_leave]
    assert load_applied(backend) == position


@pytest.mark.parametrize("entry", [False, True])
@pytest.mark.parametrize("write", [False, True])
def test_a_commit_is_due_after_an_entry_without_a_write_and_after_a_write_alone(entry, write):
    group = Group(1)
    (node,) = group.nodes
    node.commit()
    if entry:
        node.propose(Kind.DELETE_RANGE, DeleteRangeRequest(key=b"absent").SerializeToString())
        group.settle()
    if write:
        node.backend.put(META, b"key", b"value")
    assert node.member.has_uncommitted == (entry or write)
    assert (node.member.begin_commit() is not None) == (entry or write)


def test_a_commit_holds_the_data_and_position_of_its_beginning():
    group = Group(1)
    (node,) = group.nodes
    member, raft = node.member, node.raft
    revision = group.write(node)
    position = SnapshotMeta(raft.last_index, raft.log.last_term, raft.conf_state)
    write = member.begin_commit()
    group.write(node)
    write()
    assert member.durable == node.log_start
    member.end_commit()
    assert (member.durable, member.has_uncommitted) == (position, True)
    assert member.quota.size == node.backend.size()
    node.restart()
    assert (node.member.durable, node.store.revision) == (position, revision)
    results = node.put()
    group.elect(node)
    group.settle()
    assert revision_of(results) == revision + 2


def test_a_commit_cuts_the_log_by_the_limits_and_only_up_to_what_it_holds(caplog):
    caplog.set_level(logging.INFO)
    group = Group(1, snapshot_count=5, snapshot_catchup_entries=2)
    (node,) = group.nodes
    for _ in range(12):
        write = node.member.begin_commit()
        group.write(node)
        write()
        node.member.end_commit()
    assert (node.released, node.raft.first_index) == ([6, 11], 12)
    cuts = [(r.kept_from, r.index) for r in caplog.records if "saved snapshot" in r.message]
    assert cuts == [(6, 8), (11, 13)]


def test_callers_wait_for_the_last_step_of_a_compaction():
    """CMP-07."""
    group = Group(1)
    (node,) = group.nodes
    member, results = node.member, compact(group, node)
    assert (member.compact_step(1), results) == (True, [])
    member.commits_wait = True
    assert (finishes_compaction(node), results) == (False, []), "it pauses on a full disk"
    member.commits_wait = False
    assert (finishes_compaction(node), results) == (True, [b""])
    member.wait_compacted(results.append)
    assert results == [b"", b""]
    member.commits_wait = True
    assert (member.compact_step(1), results) == (False, [b"", b""])


def test_a_caller_that_waits_for_a_compaction_is_answered_once_when_the_member_stops():
    group = Group(1)
    (node,) = group.nodes
    results = compact(group, node)
    node.member.stop()
    assert finishes_compaction(node)
    assert results == [STOPPED]


def test_a_half_applied_entry_is_neither_committed_nor_compacted():
    group = Group(1)
    (node,) = group.nodes
    for key in range(10):
        node.put(b"%d" % key)
    results = compact(group, node)
    node.store.slice_keys, node.busy = 1, True
    node.propose(
        Kind.DELETE_RANGE, DeleteRangeRequest(key=b"0", range_end=b"z").SerializeToString()
    )
    group.settle()
    node.jobs.popleft()()
    assert (finishes_compaction(node), results) == (False, [])
    with pytest.raises(AssertionError, match="between_entries"):
        node.member.begin_commit()


def test_a_snapshot_replaces_the_state_once_its_record_is_durable(caplog):
    caplog.set_level(logging.INFO)
    group = Group()
    leader, _, node = group.nodes
    member = node.member
    leave_behind(group, node)
    member.begin_commit()()
    node.slow_disk = True
    read = node.read()
    group.tick()
    assert (member.installing, node.store.revision, read) == (True, 1, [])
    group.heal()
    member.end_commit()  # of the backend that is gone
    assert (member.installing, member.has_uncommitted, read) == (False, False, [2])
    assert (member.durable, member.quota.size) == (leader.member.durable, leader.member.quota.size)
    installed, applied = [vars(r) for r in caplog.records if "snapshot" in r.message]
    assert installed["index"] == applied["incoming-leader-snapshot-index"] == member.applied_index
    assert group.write(node) == 3


def test_a_snapshot_ends_the_requests_that_it_may_include_and_no_others():
    group = Group()
    leader, _, node = group.nodes
    group.delays = lambda message: message.to == node.id
    included, change = node.put(), node.change(Kind.MEMBER_REMOVE, encode_id(99))
    group.settle()
    lost = node.put()
    node.step()
    leave_behind(group, node)
    group.tick()
    assert (included, change, lost) == ([OUTCOME_UNKNOWN], [TIMEOUT], [])
    node.member.connected(leader.id)
    group.settle()
    assert revision_of(lost) == 4


def test_a_snapshot_can_complete_the_compaction_that_a_caller_waits_for():
    group = Group()
    leader, _, node = group.nodes
    results = compact(group, node)
    assert finishes_compaction(leader)
    leave_behind(group, node)
    group.tick()
    assert (node.member.compact_step(1), results) == (False, [b""])


@pytest.mark.parametrize("lost", [False, True])
def test_a_snapshot_is_sent_again_only_if_it_was_lost(lost):
    group = Group()
    leader, _, node = group.nodes
    leave_behind(group, node)
    node.slow_disk, group.delays = True, lambda message: message.snapshot
    group.tick()
    group.deliver(group.in_flight.pop(), lost=lost)
    group.tick()
    assert [m.to for m in leader.sent if m.snapshot] == [node.id] * (1 + lost)


def test_messages_that_are_due_together_with_a_snapshot_leave_too():
    group = Group()
    leader, other, node = group.nodes
    leave_behind(group, node)
    group.delays = lambda message: message.from_ == node.id
    group.tick()
    leader.sent.clear()
    leader.put()
    group.deliver(group.in_flight.pop())
    leader.step()
    sent = sorted((message.to, message.kind) for message in leader.sent)
    assert sent == [(other.id, MessageKind.APPEND), (node.id, MessageKind.SNAPSHOT)]
