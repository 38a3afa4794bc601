"""The checker of revocations, on drawn histories of a server that obeys them or does not."""

from random import Random

from jepsen.checkers.users import (
    AFTER_LOGIN,
    DENIED,
    LAST_LOGINS,
    REVOKED_WORKS,
    SERVED,
    STALE,
    VALID_DENIED,
    check_users,
)
from jepsen.history import Op, Outcome
from kvstore.cluster.recording.records import Validity

RIGHTS = ["read", "write", "password"]


def drawn(seed):
    """Return the revocations and the uses. Each takes effect at a drawn moment of its call."""
    random, ended_at, revocations, uses = Random(seed), {}, [], []
    for right in RIGHTS:
        start, outcome = random.randrange(100), random.choice([Outcome.OK, *Outcome])
        latest = start + (10 if outcome is Outcome.OK else 200)
        ended_at[right] = 999 if outcome is Outcome.FAIL else random.uniform(start, latest)
        revocations.append(
            Op(0, "users", "revoke", "g", ["RPC", [right]], start, start + 10, outcome)
        )
    for start in random.sample(range(120), 20):
        needed, moment = random.sample(RIGHTS, 2), random.uniform(start, start + 10)
        result = SERVED if all(moment < ended_at[right] for right in needed) else DENIED
        result = STALE if random.random() < 0.1 else result
        uses.append(
            Op(1, "users", "use", "g", ["put", needed], start, start + 10, Outcome.OK, result)
        )
    return revocations, uses


def kinds(*ops):
    return [finding.kind for finding in check_users(ops).findings]


def use(right, start, result):
    return Op(1, "users", "use", "g", ["put", [right]], start, start + 1, Outcome.OK, result)


def test_a_server_that_obeys_is_never_blamed():
    for seed in range(300):
        revocations, uses = drawn(seed)
        assert not kinds(*revocations, *uses), seed


def test_a_right_must_work_until_its_revocation_begins_and_not_once_it_is_acknowledged():
    for seed in range(50):
        revocations, _ = drawn(seed)
        for right, each in zip(RIGHTS, revocations, strict=True):
            assert kinds(*revocations, use(right, each.start - 2, DENIED)) == [VALID_DENIED]
            expected = [REVOKED_WORKS] * (each.outcome is Outcome.OK)
            assert kinds(*revocations, use(right, each.end + 1, SERVED)) == expected


def test_nothing_may_be_denied_to_the_clients_of_other_workloads():
    error = "PERMISSION_DENIED: etcdserver: permission denied"
    assert kinds(Op(0, "set", "add", "", 1, 0, 1, Outcome.FAIL, error=error)) == [VALID_DENIED]


def test_a_run_is_unknown_unless_both_a_valid_and_a_revoked_right_were_tried():
    revocation = Op(0, "users", "revoke", "g", ["RPC", ["read"]], 5, 6, Outcome.OK)
    before, after = use("read", 0, SERVED), use("read", 9, DENIED)
    assert check_users([revocation, before]).validity is Validity.UNKNOWN
    assert check_users([revocation, use("read", 0, STALE), after]).validity is Validity.UNKNOWN
    assert check_users([revocation, before, after]).validity is Validity.VALID
    assert check_users([revocation, before, use("read", 9, STALE)]).validity is Validity.UNKNOWN


def test_at_the_end_a_member_may_refuse_some_new_tokens_but_not_all():
    refused = use("read", 0, STALE)
    refused.client = AFTER_LOGIN
    assert kinds(*[refused] * (LAST_LOGINS - 1)) == []
    assert kinds(*[refused] * LAST_LOGINS) == [VALID_DENIED]
