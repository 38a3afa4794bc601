"""One step of the state machine does bounded work, and as much of it as there is time for."""

import math

import pytest

from kvstore.api.errors import OUTCOME_UNKNOWN
from kvstore.pb import rpc_pb2 as pb
from kvstore.server.auth.tokens import Identity
from kvstore.server.mvcc.steps import SLICE_BYTES
from kvstore.server.node.as_user import UNCHECKED
from kvstore.server.node.fast_writes import BATCH_BYTES, OP_BYTES, SHORT_S
from kvstore.server.node.request import encode
from kvstore.server.node.state_machine import BATCH_ENTRIES
from tests.server.node.replica import (
    Replica,
    absent,
    alarm,
    delete,
    get_op,
    grant,
    put,
    put_op,
    sent_by,
    txn,
)

MANY = [b"k%d" % number for number in range(50)]


@pytest.fixture
def replica():
    return Replica()


def batches(replica, requests):
    """Apply requests, and return the number of entries in each batch."""
    sizes, first = [], replica.member.applied_index
    replica.machine.on_applied = lambda: sizes.append(
        replica.member.applied_index - first - sum(sizes)
    )
    results = replica.ask(*requests)
    while replica.member.pending:
        replica.step()
    assert [type(result) for result in results] == [bytes] * len(requests)
    return sizes


def test_a_batch_has_a_limited_number_of_entries(replica):
    assert batches(replica, [put()] * (BATCH_ENTRIES + 1)) == [BATCH_ENTRIES, 1]


@pytest.mark.parametrize(
    "parts",
    [
        {"compare": [absent(key) for key in MANY]},
        {"success": [put_op(key) for key in MANY]},
        {"success": [get_op(key) for key in MANY]},
        {"failure": [get_op(key) for key in MANY]},
        {"success": [put_op(value=bytes(50_000))]},
        {"success": [get_op(b"large")]},
    ],
    ids=["compares", "puts", "gets", "gets on failure", "request", "response"],
)
def test_a_batch_ends_once_its_transactions_are_a_slice_of_work(replica, parts):
    _, response = replica.ask(put(b"large", bytes(50_000)), request := txn(**parts))
    work = sum(map(len, parts.values())) * OP_BYTES + len(request[1]) + len(response)
    count = math.ceil(BATCH_BYTES / work)
    replica.late = True
    assert batches(replica, [request] * (count + 1)) == [count, 1]


@pytest.mark.parametrize("sender", ["nobody", "unchecked", "user"])
def test_the_usual_writes_are_applied_together_even_without_time(replica, sender):
    requests = [put(), put(), *[txn([absent(b"b")], [put_op()], [get_op()])] * 2, put(), put()]
    if sender != "nobody":
        identity = replica.enable_auth() if sender == "user" else Identity("alice", UNCHECKED)
        requests = [sent_by(identity, request) for request in requests]
    replica.late = True
    assert batches(replica, requests) == [6]


def test_other_requests_are_applied_together_only_while_there_is_time(replica):
    assert batches(replica, [grant(1), delete(), grant(2)]) == [3]
    replica.late = True
    assert batches(replica, [put(), grant(3), grant(4)]) == [2, 1]


def test_a_short_warning_time_is_measured_for_each_entry_alone():
    replica = Replica(warning_apply_s=SHORT_S)
    replica.late = True
    assert batches(replica, [put()] * 2) == [1, 1]


@pytest.mark.parametrize("late", [False, True])
def test_the_events_of_a_batch_are_published_before_the_next_one_begins(replica, late):
    published = []

    def publish():
        for _ in range(2):
            published.append(replica.store.revision)
            yield

    replica.late, replica.machine.publish = True, publish
    replica.replay(put(), alarm("GET"), put())
    replica.late = late
    replica.member.scheduler.renew()
    assert replica.machine.step(0.0)
    assert published == [2] * (1 if late else 2)
    replica.catch_up()
    assert published == [2, 2, 3, 3]
    assert not replica.machine.step(0.0)
    assert published[4:] == [3, 3], "a step without entries publishes, too"


def pause(replica):
    """Leave a deletion half applied between puts. The list gets all results."""
    replica.late, replica.store.slice_keys = True, 1
    results = replica.ask(put(b"a"), put(b"b"), put(b"c"), delete(range_end=b"z"), put())
    assert replica.step() == 3
    assert replica.machine.unfinished
    return results


def test_a_paused_entry_holds_back_no_answer_or_event_of_earlier_ones(replica):
    published = []
    replica.machine.publish = lambda: published.append(replica.store.revision) or ()
    assert (len(pause(replica)), published) == (3, [4])


def test_work_between_entries_runs_once_and_waits_only_for_the_paused_entry(replica):
    seen = []
    for _ in range(2):
        replica.machine.between_entries(lambda: seen.append(replica.store.revision))
        pause(replica)
        replica.machine.between_entries(lambda: seen.append(replica.store.revision))
        replica.catch_up()
    assert seen == [1, 5, 6, 10]


def test_a_stop_applies_nothing_after_the_paused_entry(replica):
    results = pause(replica)
    replica.machine.stop()
    assert not replica.machine.step(0.0)
    assert (len(results), replica.store.revision) == (4, 5)


@pytest.mark.parametrize("finished", [False, True])
def test_a_snapshot_answers_the_caller_of_a_paused_entry_unless_that_has_ended(replica, finished):
    results = pause(replica)
    if finished:
        replica.catch_up()
    results.clear()
    replica.machine.replace(replica.member.durable)
    replica.machine.replaced()
    assert not replica.machine.step(0.0)
    assert results == ([] if finished else [OUTCOME_UNKNOWN])


@pytest.mark.parametrize("snapshot", [False, True])
def test_a_large_response_is_assembled_in_steps_and_its_caller_is_not_forgotten(replica, snapshot):
    value = bytes(SLICE_BYTES)
    replica.replay(put(value=value))
    replica.late = True
    results = replica.ask(txn([], [*[get_op()] * 9, put_op(b"b")]))
    while replica.store.revision < 3:
        replica.step()
    assert not results
    if snapshot:
        replica.machine.replace(replica.member.durable)
        replica.machine.replaced()
        assert results == [OUTCOME_UNKNOWN]
    else:
        replica.catch_up()
        responses = pb.TxnResponse.FromString(*results).responses
        assert [r.response_range.kvs[0].value == value for r in responses[:-1]] == [True] * 9


def test_a_member_that_has_applied_nothing_is_between_entries():
    machine, seen = Replica(following=False).machine, []
    machine.between_entries(lambda: seen.append(machine.applied_index))
    assert seen == [1]


def test_a_skipped_copy_does_not_end_a_batch(replica):
    replica.late = True
    replica.commit(*[encode(*put(), replica.member.proposals.session, 1)] * 4)
    assert replica.step() == 4
