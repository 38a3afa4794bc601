"""The checker of large ranges accepts a correct history, and finds each change to one."""

import copy
from random import Random

import pytest

from jepsen.checkers.ranges import Item, check, runs_of
from jepsen.history import Op, Outcome
from kvstore.cluster.recording.records import Validity

KEYS = 12


def history(seed):
    """Draw the operations on a correct store, of which some writes get no response."""
    random = Random(seed)
    state = {}
    ops = []
    log = []
    events = []
    revision = 1

    def record(f, value, result, outcome=Outcome.OK):
        time = 2 * len(ops)
        op = Op(0, "ranges", f, "", value, time, time + 1, outcome)
        if outcome is Outcome.OK:
            op.result = result
            op.revision = revision
        ops.append(op)

    for tag in range(1, 30):
        span = sorted(random.sample(range(KEYS + 1), 2))
        outcome = random.choice([Outcome.OK] * 3 + [Outcome.INFO])
        if random.random() < 0.2:
            record("put", [tag, [span]], None, random.choice([Outcome.INFO, Outcome.FAIL]))
            continue
        revision += 1
        log.append([tag, revision])
        if random.random() < 0.3:
            deleted = [(key, state.pop(key)) for key in range(*span) if key in state]
            changed = [(key, Item(revision)) for key, _ in deleted]
            record("delete", [tag, span], [len(deleted), runs_of(deleted)], outcome)
        else:
            for key in range(*span):
                version = state[key].version if key in state else 0
                created = state[key].create_revision if key in state else revision
                state[key] = Item(revision, tag, version + 1, created)
            changed = [(key, state[key]) for key in range(*span)]
            record("put", [tag, [span]], None, outcome)
        if changed:
            events.append(runs_of(changed))
        record("list", ["whole", [0, KEYS], 0], [len(state), runs_of(sorted(state.items()))])
    record("watch", 1, events)
    record("log", None, log)
    return ops


def kinds(ops):
    return {finding.kind for finding in check(ops).findings}


@pytest.mark.parametrize("seed", range(20))
def test_a_correct_history_is_valid_and_any_changed_number_in_a_result_is_found(seed):
    ops = history(seed)
    assert check(ops).validity is Validity.VALID
    random = Random(seed)
    for _ in range(20):
        changed = copy.deepcopy(ops)
        op = random.choice([op for op in changed if op.f != "log" and op.result and op.result[1]])
        runs = random.choice(op.result) if op.f == "watch" else op.result[1]
        random.choice(runs)[random.randrange(6)] += 1
        assert kinds(changed) & {"wrong list", "wrong events", "lost event"}


def test_a_watch_may_stop_early_but_neither_skips_nor_splits_a_revision():
    ops = history(1)
    events = ops[-2].result
    ops[-2].result = events[:3]
    assert kinds(ops) == set()
    ops[-2].result = [events[0], events[2]]
    assert kinds(ops) == {"lost event"}
    position = next(number for number, runs in enumerate(events) if len(runs) > 1)
    ops[-2].result = [*events[:position], events[position][:1], events[position][1:]]
    assert kinds(ops) == {"wrong events"}


def test_the_log_has_each_acknowledged_write_and_no_failed_one():
    ops = history(1)
    acknowledged = next(op for op in ops if op.f == "put" and op.outcome is Outcome.OK)
    acknowledged.outcome = Outcome.FAIL
    assert kinds(ops) == {"failed write is there"}
    acknowledged.outcome = Outcome.OK
    ops[-1].result.remove([acknowledged.value[0], acknowledged.revision])
    assert kinds(ops) == {"lost write"}


def test_a_history_without_the_log_proves_nothing():
    assert check(history(1)[:-1]).validity is Validity.UNKNOWN
