"""The checker of the Lock and Election services accepts a correct queue, and no wrong response."""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from jepsen.checkers import queues
from jepsen.checkers.leases import NS_PER_S
from jepsen.checkers.queues import ELECTION, LOCK_SERVICE, check_queue
from jepsen.history import Op, Outcome
from kvstore.cluster.recording.records import Validity

A, B, A_LATER = ["a", 2, 2, "v"], ["b", 3, 3, "v"], ["a", 2, 4, "w"]


def op(f, key, start, end, result, revision=0, value=None):
    return Op(0, ELECTION, f, key, value, start, end, Outcome.OK, result, revision)


def listing(time, revision, *entries):
    return op("list", "", time, time, list(entries), revision, 0)


def observe(start, *entries):
    return op("observe", "", start, 99, [[start + 1, entry] for entry in entries])


def kinds(ops):
    return {finding.kind for finding in check_queue(ELECTION, ops).findings}


def correct_history(random):
    """Serve drawn calls from one queue. Requests and answers are delayed at will."""
    ops, queue, joined, states = [], [], {}, {1: []}
    streams = [op("observe", "", start, 10**6, []) for start in random.sample(range(100), 3)]

    def record(f, key, result, value=None, since=None):
        before, after = (random.choice((0, 0, 3, 40)) for _ in range(2))
        start = now if since is None else since
        ops.append(op(f, key, start - before, now + after, result, len(states), value))

    def write(new):
        queue[:] = states[len(states) + 1] = new

    for now in range(300):
        what = random.choice(("join", "grant", "grant", "revoke", "proclaim", "leader", "list"))
        holder, revision = queue[0] if queue else None, len(states)
        if what == "join":
            joined[f"k{now}"] = now
            write([*queue, [f"k{now}", revision + 1, revision + 1, "v"]])
        elif what == "list":
            asked = random.choice((0, 0, random.randint(1, revision)))
            record("list", "", states[asked or revision], asked)
        elif what == "leader":
            record("leader", "", holder)
        elif holder is None:
            continue
        elif what == "grant" and holder[0] in joined:
            f, result, value = random.choice((("lock", True, None), ("campaign", holder[1], ["v"])))
            record(f, holder[0], result, value, since=joined.pop(holder[0]))
            record("list", "", states[revision], revision)
        elif what == "proclaim" and holder[0] not in joined:
            write([[*holder[:2], revision + 1, str(now)], *queue[1:]])
            record("proclaim", holder[0], True)
        elif what == "revoke":
            key = random.choice((holder, random.choice(queue)))[0]
            write([entry for entry in queue if entry[0] != key])
            record("revoke", key, True)
            if key in joined:
                record("lock", key, False, since=joined.pop(key))
        stream = random.choice(streams)
        if queue and stream.start <= now and queue[0] not in (e for _, e in stream.result):
            stream.result.append([now + 5, queue[0]])
    return ops + streams, states


@given(st.integers(0, 10**6))
def test_a_correct_queue_is_never_blamed(seed):
    ops, _ = correct_history(Random(seed))
    assert check_queue(ELECTION, ops).validity is Validity.VALID


@given(st.integers(0, 10**6))
def test_a_grant_is_accepted_at_exactly_the_revisions_at_which_its_key_held(seed):
    random = Random(seed)
    ops, states = correct_history(random)
    grant = random.choice([op for op in ops if op.f == "lock" and op.result])
    grant.revision = min(max(grant.revision + random.randint(-4, 4), 1), len(states))
    then = states[grant.revision]
    ops.append(op("list", "", 400, 400, then, len(states), grant.revision))
    held = bool(then) and then[0][0] == grant.key
    assert bool(kinds(ops)) != held


WRONG = {
    "a lock has a revision at which another held it": (
        queues.TWO_HOLDERS, listing(1, 3, A, B), op("lock", "b", 0, 9, True, 3),
    ),
    "a candidate is elected beside the leader": (
        queues.TWO_HOLDERS, op("campaign", "b", 0, 1, 3, 3, ["v"]), listing(2, 3, A, B),
    ),
    "a waiting candidate is observed": (queues.TWO_HOLDERS, observe(0, B), listing(2, 3, A, B)),
    "two holders get one revision": (
        queues.NOT_RISING,
        listing(1, 3, A, B), op("lock", "a", 0, 9, True, 4), op("lock", "b", 0, 9, True, 4),
    ),
    "a revoked waiter is granted": (
        queues.LEASE_ENDED, listing(1, 3, A, B), listing(2, 4, A), op("lock", "b", 0, 9, True, 5),
    ),
    "a lock is granted without its key": (
        queues.LEASE_ENDED, op("lock", "b", 0, 1, True, 5), listing(2, 5),
    ),
    "a revoked candidate is elected": (
        queues.LEASE_ENDED, listing(2, 4, A), op("campaign", "b", 0, 9, 3, 3, ["v"]),
    ),
    "a former leader proclaims": (
        queues.STALE_HOLDER, listing(1, 2, A), listing(2, 3), op("proclaim", "a", 3, 4, True, 4),
    ),
    "a stream begins with an old value": (
        queues.STALE_HOLDER, listing(1, 4, A_LATER), observe(2, A),
    ),
    "a lasting leader is not found": (
        queues.STALE_HOLDER, listing(1, 2, A), op("leader", "", 2, 3, None), listing(4, 2, A),
    ),
    "the leader has another value at that revision": (
        queues.WRONG_HOLDER, op("leader", "", 0, 1, A, 4), listing(2, 4, A_LATER),
    ),
    "a leader gets a wrong create revision": (
        queues.WRONG_HOLDER, op("campaign", "b", 0, 1, 2, 3, ["v"]), listing(2, 4, B),
    ),
    "a stream goes back to a former leader": (queues.OUT_OF_ORDER, observe(0, B, A_LATER)),
    "a stream goes back to a former value": (queues.OUT_OF_ORDER, observe(0, A_LATER, A)),
    "a stream repeats itself": (queues.OUT_OF_ORDER, observe(0, A, A)),
    "an unlocked key stays": (queues.NOT_RELEASED, op("unlock", "a", 0, 1, True), listing(2, 2, A)),
    "a live waiter is refused": (
        queues.NOT_RELEASED, op("lock", "a", 0, 1, False), listing(2, 2, A),
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", WRONG)
def test_each_rule_finds_its_wrong_response_alone(case):
    kind, *ops = WRONG[case]
    assert kinds(ops) == {kind}


def test_what_a_broken_stream_delivered_is_judged():
    stream = observe(0, B, A)
    stream.outcome = Outcome.INFO
    assert kinds([stream]) == {queues.OUT_OF_ORDER}


def test_a_run_is_unknown_if_no_grant_could_be_compared_with_the_queue():
    grant = op("lock", "a", 0, 1, True, 2)
    grant.workload = LOCK_SERVICE
    assert check_queue(LOCK_SERVICE, [grant]).validity is Validity.UNKNOWN


@pytest.mark.parametrize(
    ("changes", "reads", "seconds", "silent"),
    [
        ({}, 40, 10, True),
        ({}, 20, 10, False),
        ({}, 40, 5, False),
        ({"result": [[1, A_LATER]]}, 40, 10, False),
        ({"result": [[1, B]]}, 40, 10, False),
        ({"member": "another"}, 40, 10, False),
        ({"start": 9 * NS_PER_S}, 40, 10, False),
        ({"outcome": Outcome.INFO}, 40, 10, False),
    ],
)
def test_a_stream_is_silent_if_its_member_long_knew_more(changes, reads, seconds, silent):
    stream = replace(observe(0, A), end=20 * NS_PER_S, **changes)
    times = range(0, seconds * NS_PER_S, seconds * NS_PER_S // reads)
    ops = [stream, *(op("leader", "", time, time, A_LATER) for time in times)]
    assert kinds(ops) == ({queues.FELL_SILENT} if silent else set())
