"""The kinds of calls, the faults that are aimed at them, and what further runs still owe."""

import random
import uuid

import pytest

from kvstore.api import summaries
from kvstore.cluster.proxies.rpcs.attempts import Attempt
from kvstore.cluster.recording import call_kinds
from kvstore.cluster.recording.call_kinds import CallKinds, narrow_kind
from kvstore.nemesis import steps
from kvstore.nemesis.aimer import Aimer
from kvstore.nemesis.ledger import Ledger
from kvstore.nemesis.steps import AIMED, Step
from kvstore.pb.rpc_pb2 import Compare, PutRequest, RangeRequest, RequestOp, TxnRequest

MS = 1_000_000


def put(key, **fields):
    return "Put", PutRequest(key=key.encode(), **fields)


def get(key, **fields):
    return "Range", RangeRequest(key=key.encode(), **fields)


def claim(*keys):
    compares = [Compare(key=key.encode(), target=Compare.CREATE) for key in keys]
    puts = [RequestOp(request_put=put(key)[1]) for key in keys]
    return "Txn", TxnRequest(compare=compares, success=puts)


def kinds_of(calls):
    kinds = CallKinds()
    return {str(kinds.of(narrow_kind(method, summaries.of_request(r)))) for method, r in calls}


def test_a_kind_ignores_numbers_ids_values_and_the_size_of_a_batch():
    calls = [put("jobs/1"), put("jobs/22", value=b"x"), put(f"jobs/{uuid.UUID(int=7**40)}")]
    calls += [claim("shards/1"), claim("shards/2", "shards/3")]
    assert kinds_of(calls) == {'Put "jobs/*"', 'Txn if create then put "shards/*"'}


def test_methods_shapes_and_names_make_different_kinds():
    calls = [put("app/a"), put("app/b"), put("app/a", lease=1), get("app/a"), claim("app/a")]
    calls += [get("app/a", range_end=b"b"), get("app/a", revision=3), claim("app/a", "receipts/1")]
    assert len(kinds_of(calls)) == len(calls)


@pytest.mark.parametrize("seed", range(5))
def test_names_that_are_data_make_few_kinds_and_hide_no_other_folder(seed):
    draw = random.Random(seed)
    names = ["".join(draw.choices("ghijklmnop", k=6)) for _ in range(500)]
    kinds = kinds_of([*(put(f"users/{name}/email") for name in names), put("version")])
    assert {'Put "users/*/email"', 'Put "version"'} < kinds
    assert len(kinds) == call_kinds.MAX_NAMES + 2
    binary = [("Put", PutRequest(key=bytes(draw.choices(b"gh/:", k=30)))) for _ in range(500)]
    assert len(kinds_of(binary)) == call_kinds.MAX_GROUPS + 1


class Run:
    """Plays a program's calls to an aimer, as the proxy does."""

    def __init__(self, kinds=None, **options):
        self.now = 0
        self.aimer = Aimer(kinds or CallKinds(), lambda: self.now, lambda _: None, **options)
        self.aimer.is_armed = True

    def call(self, method, request, *, after_ms=200, timeout=b"5S"):
        self.now += after_ms * MS
        attempt = Attempt("program", method, request, False, timeout)
        rule = self.aimer.refuses(attempt, is_taken=False)
        rule = rule or self.aimer.loses(attempt, wrote=method != "Range")
        return rule.name if rule else "ok"

    def retry(self, call):
        return [*iter(lambda: self.call(*call), "ok")]

    def enter(self, ledger, context=()):
        ledger.add(self.aimer, [shot.fault for shot in self.aimer.shots], context)


def test_the_first_calls_of_a_kind_are_hit_and_no_call_more_than_twice():
    run = Run(faults=AIMED)
    assert [run.retry(put(f"a/{n}")) for n in range(5)] == [[*AIMED]] * 3 + [[]] * 2
    assert [run.retry(get("a/1")) for _ in range(2)] == [["fail"], []]


@pytest.mark.parametrize(("timeout", "failures"), [(b"5S", 29), (b"60S", 1), (b"", 1)])
def test_a_failed_read_outlasts_a_library_that_retries_at_once(timeout, failures):
    run = Run(faults=AIMED)
    results = [run.call(*get("a"), after_ms=ms, timeout=timeout) for ms in [1, 1, *[200] * 40]]
    assert results == ["fail"] * failures + ["ok"] * (42 - failures)


def test_the_printed_step_hits_the_same_call_again():
    first = Run(faults=["lose-answer"])
    for number in range(3):
        first.retry(put(f"a/{number}"))
    again = Run(steps=steps.parse(steps.spell([first.aimer.shots[2].step])))
    assert [again.retry(put(f"a/{number}")) for number in range(4)] == [[], [], ["lose-answer"], []]


def test_steps_at_calls_and_timed_steps_do_not_replace_each_other():
    chosen = (Step(1, "fail"), Step(1, "fail", "3fa91c"), Step(1, "lose-answer", "3fa91c"))
    assert steps.parse(steps.spell(chosen)) == chosen
    with pytest.raises(ValueError, match="only fail and lose-answer can be aimed"):
        steps.parse("kill@call-3fa91c-1")


def play(run, program):
    for call, retries in program:
        run.retry(call) if retries else run.call(*call)


@pytest.mark.parametrize("seed", range(40))
def test_the_runs_of_a_ledger_hit_every_kind_and_end_with_each_fault_in_doubt(seed):
    draw = random.Random(seed)
    sites = [(make, name) for make in (put, get, claim) for name in "ghi"]
    retries = {site: draw.random() < 0.7 for site in sites}
    called = draw.choices(sites, k=draw.randint(1, 20))
    program = [(make(f"{name}/{n}"), retries[make, name]) for n, (make, name) in enumerate(called)]
    ledger = Ledger(AIMED)
    runs = [Run(ledger.kinds, faults=AIMED)]
    play(runs[0], program)
    runs[0].enter(ledger)
    for _ in range(30):
        if owed := next(ledger.unhit(), ()) or next((c.alone for c in ledger.unjudged()), ()):
            runs.append(Run(ledger.kinds, steps=owed))
            play(runs[-1], program)
            runs[-1].enter(ledger, owed)
    assert ledger.summary().endswith(f"and faults hit {len(set(called))}.")
    last = {(str(s.kind), s.step.name) for run in runs for s in run.aimer.shots[-1:]}
    for (make, name), is_retried in retries.items():
        [kind] = kinds_of([make(f"{name}/0")])
        if (make, name) in called and make is claim:
            assert (kind, "lose-answer") in last
        if (make, name) in called and make is claim and not is_retried:
            assert (kind, "fail") in last


def test_the_summary_names_the_kinds_that_no_fault_has_hit():
    ledger = Ledger(AIMED)
    run = Run(ledger.kinds, faults=AIMED)
    run.aimer.is_armed = False
    run.retry(claim("start"))
    run.aimer.is_armed = True
    run.retry(get("a"))
    run.enter(ledger)
    assert ledger.summary() == (
        "It made 2 kinds of calls, and faults hit 1."
        ' Not hit: Txn if create then put "start" (fail, lose-answer).'
    )
    assert not list(ledger.unhit(only_armed=True))
