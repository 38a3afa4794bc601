"""By the clock, fail-write gives each distinct write one period, in which all others succeed."""

from random import Random

from kvstore.cluster.kubernetes.proxy.writes import Attempt
from kvstore.cluster.recording import requests
from kvstore.cluster.recording.calls import Call
from kvstore.nemesis.faults.failing_writes import MAX_NAMES, FailingWrites


def failed_in_a_period(rule, writes, number):
    def fails(resource, name):
        request = requests.parse("POST", f"/api/v1/{resource}")
        return rule.refuses(Attempt("", request, f"w-{number}-{name}", b"", Call(0, 0, ""), int))

    failed = [write for write in writes if fails(*write)]
    rule.failing_until = 0
    return failed


def test_no_write_shields_another_of_its_resource_however_many_there_are():
    for seed in range(20):
        writes = Random(seed).sample([(r, name) for r in "abcde" for name in "xyz"], 12)
        rule = FailingWrites(1000)
        periods = [failed_in_a_period(rule, writes, number) for number in range(13)]
        assert periods == [*([write] for write in writes), []]


def test_names_that_all_differ_leave_a_period_to_later_writes():
    rule = FailingWrites(1000)
    periods = [
        failed_in_a_period(rule, [("a", "o" * n), ("b", "x")], n) for n in range(MAX_NAMES + 1)
    ]
    assert periods[-1] == [("b", "x")]
