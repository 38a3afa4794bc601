"""The checker of leases, users, roles, members and alarms accepts only fresh reads."""

from random import Random

import pytest

from jepsen.checkers import metadata
from jepsen.checkers.leases import NS_PER_S
from jepsen.history import Op, Outcome
from kvstore.cluster.recording.records import Validity

ANN, GRANT = "user/ann", "user/ann/root"


def op(f, key, time, result=None, *, value=0, outcome=Outcome.OK, revision=0):
    """Return an operation that takes one second."""
    start, end = time * NS_PER_S, (time + 1) * NS_PER_S
    return Op(0, metadata.METADATA, f, key, value, start, end, outcome, result, revision)


def create(item, time, **more):
    return op("create", item, time, None if "outcome" in more else [item], **more)


def read(path, time, *items):
    return op("read", path, time, list(items))


def status(time, revision):
    return op("auth_status", "", time, revision)


ADDED, GRANTED = create(ANN, 0), create(GRANT, 2)
CASES = {
    "a listing leaves out an item": (metadata.MISSING, ADDED, read("user", 2)),
    "an item is not found": (metadata.MISSING, ADDED, read(ANN, 2), read(ANN, 4, ANN)),
    "a part is left out": (metadata.MISSING, ADDED, GRANTED, read(ANN, 4, ANN)),
    "a listing shows no parts": (None, ADDED, GRANTED, read("user", 4, ANN)),
    "a read touches the creation": (None, ADDED, read(ANN, 1)),
    "a read proves a creation": (
        metadata.MISSING, create(ANN, 0, outcome=Outcome.INFO), read(ANN, 2, ANN), read("user", 4),
    ),
    "a refused deletion excuses nothing": (
        metadata.MISSING, ADDED, op("delete", ANN, 2, outcome=Outcome.FAIL), read(ANN, 4),
    ),
    "an item ends before its TTL": (metadata.MISSING, create(ANN, 0, value=9), read(ANN, 7)),
    "an item expires with its part": (None, create(ANN, 0, value=9), GRANTED, read(ANN, 8)),
    "a deleted item is shown": (metadata.CAME_BACK, ADDED, op("delete", ANN, 2), read(ANN, 4, ANN)),
    "a member leaves": (None, read("member", 0, "member/1"), read("member", 2)),
    "a member returns": (
        metadata.CAME_BACK,
        read("member", 0, "member/1"), read("member", 2), read("member", 4, "member/1"),
    ),
    "a refused creation is shown": (
        metadata.NEVER_CREATED, create(ANN, 0, outcome=Outcome.FAIL), read(ANN, 2, ANN),
    ),
    "the auth revision goes back": (metadata.STALE_REVISION, status(0, 5), status(2, 4)),
    "a grant is not counted": (metadata.STALE_REVISION, status(0, 5), GRANTED, status(4, 5)),
    "a grant may be counted already": (None, status(1, 5), GRANTED, status(4, 5)),
    "a lease does not count": (None, status(0, 5), create("lease/1", 2), status(4, 5)),
    "alarms are old": (
        metadata.STALE_REVISION, create(ANN, 0, revision=5), op("alarm", "", 2, revision=4),
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_each_rule_blames_only_a_wrong_response(case):
    kind, *ops = CASES[case]
    found = [finding.kind for finding in metadata.check_metadata(ops).findings]
    assert found == ([kind] if kind else [])


@pytest.mark.parametrize("seed", range(10))
def test_correct_responses_pass_however_they_are_delayed_or_lost(seed):
    random, users, revision, ops = Random(seed), [], 1, []
    for now in range(100, 600):
        f = random.choice(("create", "delete", "read", "read", "auth_status"))
        if f == "create":
            users.append(f"user/{now}")
            new = create(users[-1], now)
        elif f == "delete" and users:
            new = op(f, users.pop(random.randrange(len(users))), now)
        else:
            new = read("user", now, *users) if f == "read" else status(now, revision)
        revision += new.f in ("create", "delete")
        new.start -= random.choice((0, 0, 3, 40)) * NS_PER_S
        new.end += random.choice((0, 0, 3, 40)) * NS_PER_S
        if random.random() < 0.2:
            new.outcome, new.result, new.end = Outcome.INFO, None, new.start
        ops.append(new)
    assert metadata.check_metadata(ops).validity is Validity.VALID


def test_a_run_without_a_read_is_unknown():
    assert metadata.check_metadata([ADDED]).validity is Validity.UNKNOWN
