"""The check two-leaders. Unless a test says otherwise, copy 1 is frozen from 11 s to 26 s, and
copy 2 takes its Lease of 10 s at 22 s. So the grace ends at 36 s."""

import random
from dataclasses import replace

import pytest

from kvstore.cluster.recording.records import Validity
from kvstore.cluster.recording.run import Exit
from kvstore.testing.checks.rules import CHECKS
from kvstore.testing.checks.run import Run
from kvstore.testing.checks.verdict import judge
from tests.testing.checks.kube_recordings import (
    LEASE_S,
    LEASES,
    S,
    fault,
    lost,
    recording,
    renewal,
    renewals,
    write,
)

PAUSE = fault("pause-holder", 11, 26, "copy 1")
FIRST, SECOND = renewals(0, 10, "a"), renewals(22, 100, "b")
ERROR, WARNING = ["error"], ["warning"]


def verdict(*calls, first=FIRST, second=SECOND, faults=(PAUSE,), **options):
    return judge(recording([*first, *calls], second, faults=faults, **options), strict=True)


def levels(*calls, **options):
    judged = verdict(*calls, **options)
    assert "crashed" not in " ".join(judged.notes)
    return [found.first.level for found in judged.found if found.check == "two-leaders"]


def test_a_late_write_is_named_with_both_copies_the_request_and_the_fault():
    judged = verdict(write(30), write(37), write(38))
    assert list(map(str, judged.found)) == [
        'error two-leaders: The Lease "leader" passed from copy 1 to copy 2 at 22.0 s, after'
        " pause-holder copy 1 at 11.0 s, but 15.0 s later copy 1 still sent update"
        ' "/api/v1/namespaces/default/secrets/child". 1 more is like it.'
    ]
    assert (judged.validity, judged.needs_patience) == (Validity.INVALID, False)


def test_it_fails_every_run_unless_it_is_allowed():
    late = recording([*FIRST, write(37)], SECOND, faults=[PAUSE])
    assert judge(late).validity is Validity.INVALID
    assert judge(late, strict=True, allowed=["two-leaders"]).validity is Validity.VALID


@pytest.mark.parametrize(
    ("faults", "grace_ends_s"),
    [
        ([], 32),
        ([fault("pause-holder", 11, 20, "copy 1")], 32),
        ([PAUSE], 36),
        ([fault("cut-copy", 11, 26, "copy 1")], 36),
        ([PAUSE, fault("pause-holder", 35, 50, "copy 1")], 60),
        ([PAUSE, fault("kill-apiserver", 30, 33, "kube-apiserver")], 43),
        ([PAUSE, fault("cut-copy", 30, 50, "copy 2")], 36),
        ([PAUSE, fault("pause-holder", 38, 50, "copy 1")], 36),
    ],
)
def test_the_grace_is_one_lease_after_the_takeover_or_the_faults_on_that_copy(faults, grace_ends_s):
    assert levels(write(grace_ends_s), faults=faults) == []
    assert levels(write(grace_ends_s + 0.1), faults=faults) == ERROR


@pytest.mark.parametrize(
    "path",
    [
        "events/note",
        "/apis/events.k8s.io/v1/namespaces/default/events/note",
        "/apis/authentication.k8s.io/v1/tokenreviews",
        "serviceaccounts/default/token",
        LEASES + "other",
    ],
)
def test_events_leases_and_reviews_are_not_work(path):
    assert levels(write(40, path, "create")) == []


def test_an_object_whose_name_or_namespace_is_events_is_work():
    assert levels(write(40, "/api/v1/namespaces/events/secrets/leases")) == ERROR


def test_a_lease_in_a_config_map_is_a_lease_and_not_work():
    lock = "configmaps/lock"
    copies = {"first": renewals(0, 10, "a", lock), "second": renewals(22, 50, "b", lock)}
    assert levels(write(40, lock, code="409 Conflict"), **copies) == []
    assert levels(write(40), **copies) == ERROR


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        (write(40, code="409 Conflict"), WARNING),
        (write(40, revision=0), WARNING),
        (write(40, code="OPEN"), []),
        (lost(write(40)), ERROR),
        (write(40, method="delete", revision=0), ERROR),
        (lost(write(40, method="delete", revision=0)), ERROR),
        (write(40, method="get"), []),
    ],
)
def test_only_a_write_that_changes_something_is_an_error(call, expected):
    assert levels(call) == expected


def test_a_takeover_and_a_renewal_count_even_if_their_answers_are_lost():
    assert levels(write(40), second=list(map(lost, SECOND))) == ERROR
    assert levels(lost(renewal(39, "a")), write(40), second=SECOND[:3]) == []


def test_a_renewal_that_is_answered_after_the_takeover_does_not_undo_it():
    assert levels(replace(renewal(11, "a"), end=26 * S), write(40)) == ERROR


def test_a_copy_may_take_its_lease_back_but_a_failed_try_is_no_excuse():
    assert levels(renewal(39, "a"), write(60), second=SECOND[:3]) == []
    assert levels(write(39, LEASES + "leader", code="409 Conflict"), write(60)) == ERROR


def test_a_lease_that_nobody_has_taken_makes_no_second_leader():
    assert levels(write(60), second=[renewal(50, "a", method="get")]) == []


def test_copies_with_one_identity_have_not_taken_the_lease_from_each_other():
    assert levels(write(60), second=renewals(22, 100, "a")) == []


def test_a_process_that_was_started_again_has_lost_nothing():
    assert levels(write(40), exits=[Exit(27 * S, "exited with code 1")]) == []


def test_a_copy_that_holds_another_lease_may_write_until_it_has_lost_that_too():
    shard = renewals(0, 40, "a", "shard")
    assert levels(*shard, write(70)) == []
    second = [*SECOND, renewal(52, "b", "shard")]
    assert levels(*shard, write(62), second=second) == []
    assert levels(*shard, write(63), second=second) == ERROR


def test_a_release_after_failed_renewals_neither_shortens_the_grace_nor_excuses():
    release = renewal(20, "", ttl=1)
    assert levels(release, write(36)) == []
    assert levels(release, write(37)) == ERROR


@pytest.mark.parametrize(
    "release", [renewal(11, "", ttl=1), write(11, LEASES + "leader", "delete", revision=0)]
)
def test_a_copy_that_has_released_its_lease_freely_may_go_on_with_other_work(release):
    assert levels(release, write(40), faults=()) == []


def test_work_that_a_standby_copy_does_too_needs_no_lease():
    second = [write(5, "configmaps/alive-2"), *SECOND]
    assert levels(write(40, "configmaps/alive-1"), second=second) == []
    assert levels(write(40, "configmaps/result"), second=second) == ERROR


def test_a_standby_copy_gets_a_warning_only_for_changing_the_leaders_object_after_its_start():
    def with_standby(call):
        second = [renewal(0, "a", method="get"), call]
        return verdict(write(1), first=renewals(0, 50, "a"), second=second, faults=()).found

    assert list(map(str, with_standby(write(20)))) == [
        "warning two-leaders: Without a Lease, copy 2 sent update"
        ' "/api/v1/namespaces/default/secrets/child" at 20.0 s, although copy 1 held the Lease'
        ' "leader" and had changed that object too.'
    ]
    for harmless in write(5), write(20, "secrets/own"), write(20, revision=0), write(70):
        assert with_standby(harmless) == []


def test_a_run_waits_only_for_a_former_leader_that_has_written_in_its_grace_and_lives():
    def wait_s(*calls, end_s=30, **options):
        judged = verdict(*calls, second=SECOND[:4], end_s=end_s, **options)
        assert judged.found == []
        return judged.wait_ns / S

    assert wait_s(write(27)) == 11
    assert wait_s(write(27), end_s=41) == wait_s(write(10)) == 0
    assert wait_s(write(27), exits=[Exit(29 * S, "was stopped")]) == 0


def drawn(seed):
    """Let three copies take two Leases and write at random, beside a model that counts seconds."""
    draw, calls, faults, exits, late = random.Random(seed), [[], [], []], [], [], []
    holders, frozen_until, grace_until = {}, [-99] * 3, [None] * 3
    for now in range(150):
        n, action = draw.randrange(3), draw.random()
        if now <= frozen_until[n]:
            continue
        if action < 0.15:
            lease = draw.choice(["one", "two"])
            call = renewal(now, f"{n} {len(exits) * (n == 0)}", lease)
            calls[n].append(lost(call) if draw.random() < 0.3 else call)
            if (former := holders.get(lease)) not in (None, n):
                grace_until[former] = max(now, frozen_until[former]) + LEASE_S
            holders[lease] = n
        elif action < 0.2:
            frozen_until[n] = now + draw.randint(1, 15)
            faults.append(fault("pause-holder", now, frozen_until[n], f"copy {n + 1}"))
            if grace_until[n] is not None and now <= grace_until[n]:
                grace_until[n] = frozen_until[n] + LEASE_S
        elif action < 0.23 and n == 0:
            exits.append(Exit(now * S, "was killed"))
            holders, grace_until[0] = {k: v for k, v in holders.items() if v != 0}, None
        elif n in holders.values() or grace_until[n] is not None:
            calls[n].append(write(now))
            if n not in holders.values() and now > grace_until[n]:
                late.append((f"copy {n + 1}", now * S))
    return recording(*calls, faults=faults, exits=exits, end_s=300), late


@pytest.mark.medium
def test_the_errors_in_drawn_runs_are_those_of_a_simple_model():
    blamed = 0
    for seed in range(300):
        whole, late = drawn(seed)
        assert [(f.who, f.time) for f in CHECKS["two-leaders"].find(Run(whole))] == late, seed
        blamed += bool(late)
    assert 30 < blamed < 300
