"""Which exits follow the loss of a Lease. Its duration is 15 s, and its last renewal is at 10 s."""

import pytest

from kvstore.cluster.kubernetes.leadership import has_lost_lease
from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.causes import is_outage
from kvstore.cluster.recording.records import Fault
from kvstore.nemesis.catalogue import FOR_CONTROLLERS

S = 10**9


def call(start, end=None, method="update", holder="me", **fields):
    times = round(start * S), round((end or start) * S)
    return Call(*times, method, b"/leases/a", holder=holder, ttl=15 * bool(holder), **fields)


def hung(start, end):
    hits = (Hit(start * S, "cut-copy"),)
    return call(start, end, holder="", code="CANCELLED", given_up=True, hits=hits)


def lost(later, exit_s, outages=(), healing_s=1000):
    calls = [*(call(start) for start in range(0, 11, 2)), *later]
    periods = [(start * S, end * S) for start, end in outages]
    return has_lost_lease(calls, periods, round(exit_s * S), healing_s * S)


EXCUSED = {
    "its renewals timed out until its deadline": ([hung(12, 17), hung(17, 22)], 22),
    "a timer stopped it while a renewal hung": ([hung(12, 24)], 24),
    "it tried to release the Lease too": ([hung(12, 22), hung(22, 32)], 32),
    "it could not connect": ([], 22, [(11, 22)]),
    "it was frozen, and then tried until its deadline": ([], 44, [(11, 32)]),
    "it read another holder": ([call(12, method="get", holder="you")], 12.1),
    "its Lease was deleted": ([call(12, method="get", holder="", code="404 Not Found")], 12.1),
    "a renewal succeeded too late": ([call(12, 30)], 30.2),
}
BLAMED = {
    "nothing was wrong": ([], 11),
    "it stopped renewing by itself": ([], 22),
    "it crashed at the first refusal": ([], 12.1, [(11, 12.1)]),
    "it crashed at the first error": ([call(12, holder="", code="500 Internal")], 12.1),
    "it led on after the Lease had expired": ([hung(12, 28)], 28),
    "it led on after an early error": ([call(12, holder="", code="500 x"), hung(14, 28)], 28),
    "it had lost the Lease long before": ([hung(12, 17), hung(17, 22)], 60),
    "it had renewed since": ([hung(12, 17), call(18), call(20)], 22, [(11, 17)]),
    "it had released the Lease": ([call(11, holder="")], 22, [(12, 22)]),
    "it had renewed after healing": ([call(12, method="get", holder="you")], 12.1, (), 5),
}


@pytest.mark.parametrize("case", EXCUSED)
def test_a_leader_may_exit_once_it_cannot_keep_its_lease(case):
    assert lost(*EXCUSED[case])


@pytest.mark.parametrize("case", BLAMED)
def test_any_other_exit_of_a_leader_is_its_own(case):
    assert not lost(*BLAMED[case])


def test_a_candidate_has_no_lease_to_lose():
    reads = [call(start, method="get", holder="you") for start in range(0, 11, 2)]
    assert not has_lost_lease(reads, [(11 * S, 22 * S)], 22 * S, 100 * S)


@pytest.mark.parametrize(
    ("name", "target", "expected"),
    [
        ("rollback", "m0", True),
        ("restart-apiserver", "kube-apiserver", True),
        ("refuse-copy", "copy 1", True),
        ("pause-holder", "copy 1", True),
        ("refuse-copy", "copy 2", False),
        ("lose-answer", "copy 1", False),
        ("partition", "m0", False),
    ],
)
def test_faults_that_leave_no_failed_request_are_outages(name, target, expected):
    fault = Fault(name=name, targets=(target,), start=0, end=1)
    kinds = FOR_CONTROLLERS
    assert is_outage(fault, kinds[name].reach, "copy 1") is expected
