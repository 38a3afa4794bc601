"""`always` sees every revision whole, and `sometimes` must come true."""

# ruff: noqa: RET502, RET503 (users write checks that return a value only sometimes)

import asyncio
import cProfile
import functools
import logging
import re
import sys
import threading
import unittest
from collections import defaultdict, deque

import pytest

from kvstore.client import Put
from kvstore.testing import simulate
from kvstore.testing.simulation import returns
from kvstore.testing.simulation.invariants import Broken, Contents, Invariants
from tests.testing.simulation.once import failure, simulated


def test_a_check_sees_each_revision_once_with_all_its_events():
    async def body(sim):
        etcd, seen = sim.async_client(), []
        sim.always(lambda s: seen.append((s.revision, [e.value for e in s.scan("accounts/")])))
        await etcd.txn(then=[Put("accounts/b", "2"), Put("accounts/a", "1")])
        sim.restart()
        await etcd.put("accounts/c", "3", ttl=2)
        await asyncio.sleep(10)
        return seen[:4]

    assert simulated(body) == [[(1, []), (2, ["1", "2"]), (3, ["1", "2", "3"]), (4, ["1", "2"])]]


def test_the_view_follows_a_rollback_and_hides_the_key_of_a_fault():
    async def body(sim):
        etcd, seen = sim.async_client(), []
        await etcd.put("kept", "1")
        await etcd.put("deleted", "1")
        await etcd.delete("deleted")
        snapshot = sim.snapshot()
        sim.always(lambda store: seen.append([each.key for each in store.scan(b"")]))
        async with await etcd.events("other"):
            await etcd.put("lost", "1")
            sim.compact_watch()
        sim.rollback(snapshot)
        return seen

    [seen] = simulated(body)
    assert seen[0] == seen[-1] == [b"kept"]
    assert {key for keys in seen for key in keys} == {b"kept", b"lost"}


@pytest.mark.medium
@pytest.mark.parametrize("how", ["raises", "returns False"])
def test_a_seed_fails_at_the_first_revision_that_breaks_a_check(how):
    async def transfer(etcd):
        await etcd.txn(then=[Put("a", "50"), Put("b", "50")])
        for number in range(30):
            await etcd.put("unrelated", str(number))
        await etcd.put("a", "40")
        await etcd.put("b", "60")

    def balanced(store):
        total = int(store.value("a") or 50) + int(store.value("b") or 50)
        assert total == 100 or how == "returns False"
        return total == 100

    async def body(sim):
        sim.always(balanced)
        await sim.spawn("bank", transfer, sim.async_client())

    _, text = failure(body)
    assert "At revision 33, balanced does not hold." in text
    assert re.search(r'bank +writes "a" = "50", writes "b" = "50" at revision 2\n', text)
    assert re.search(r'bank +writes "a" = "40" at revision 33\n.*failed with', text)
    assert '"60"' not in text


@pytest.mark.medium
@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (lambda sim: sim.always(lambda s: s.value("owner")), "returned None at revision 1"),
        (lambda sim: sim.always(lambda s: s.value("y") and int(s.value("y"))), "returned None"),
        (lambda sim: sim.always(True), "expected a function that takes the store"),
        (lambda sim: sim.always(lambda: True), "expected a function that takes the store"),
        (lambda sim: sim.always(asyncio.sleep), "must be a plain value"),
        (lambda sim: sim.always(lambda s: map(bool, s.scan(""))), "must be a plain value"),
        (lambda sim: sim.always(lambda s: (e for e in s.scan(""))), "must be a plain value"),
        (lambda sim: sim.sometimes(True, "name"), "expected a name and then a condition"),
        (lambda sim: sim.sometimes("awaited", asyncio.sleep(1)), "must be a plain value"),
    ],
)
def test_a_condition_that_would_always_be_true_is_refused(wrong, message):
    async def body(sim):
        wrong(sim)

    assert message in failure(body)[1]


@pytest.mark.medium
@pytest.mark.parametrize("form", ["value", "function", "function of the store"])
def test_sometimes_needs_one_seed_in_which_it_is_true(form):
    def body_for(lucky):
        runs = []

        async def body(sim):
            etcd, run = sim.async_client(), str(len(runs))
            runs.append(run)
            conditions = {
                "value": run == lucky,
                "function": lambda: run == lucky,
                "function of the store": lambda store: store.value("run") == lucky,
            }
            sim.sometimes("lucky", conditions[form])
            await etcd.put("run", run)
            await etcd.delete("run")

        return body

    assert len(simulated(body_for("1"), seeds=[1, 2, 3])) == 3
    _, text = failure(body_for("7"), seeds=[1, 2, 3])
    assert text == 'sometimes: "lucky" never came true in 3 seeds'


KEY = "owner"


def always(check):
    """Apply a check to an empty store."""
    Invariants(Contents(), pytest.fail).always(check)


def assert_empty(store, count=0):
    assert len(store.scan("")) == count


def returns_early(store):
    if store.value(KEY) is None:
        return
    return store.value(KEY).isdigit()


def returns_none_early(store):
    with threading.Lock():
        if store.value(KEY) is None:
            return None
        return store.value(KEY).isdigit()


def false_if_bad(store):
    for entry in store.scan(""):
        if not entry.value:
            return False


def positive(store):
    entry = store.entry(KEY)
    return entry and int(entry.value) > 0


def owner(store):
    entry = store.entry(KEY)
    return entry.value if entry else None


def logs_and_returns(store):
    value = store.value(KEY)
    print(value)
    return value


def overwrites(store):
    result = assert_empty(store)
    if store.revision:
        result = store.value(KEY)
    return result


def falls_back(store):
    result = assert_empty(store)
    try:
        int("x")
    except ValueError:
        result = store.value(KEY)
    return result


def bare_return_is_not_taken(store):
    if not store.revision:
        return
    return store.value(KEY)


class Finalized(dict):
    def __del__(self):
        pass


class Holder:
    def __init__(self, check):
        self.check = check

    def __call__(self, store):
        return self.check(store)


def decorated(check):
    @functools.wraps(check)
    def wrapper(*args, **kwargs):
        return check(*args, **kwargs)

    return wrapper


def logged(check):
    def wrapper(store):
        result = check(store)
        for word in ("checked", result):
            print(word)
        return result

    return wrapper


def guarded(check):
    def wrapper(store):
        try:
            with threading.Lock():
                return check(store)
        finally:
            print("checked")

    return wrapper


def retried(check):
    def wrapper(store):
        for attempt in (lambda _: int("x"), check):
            try:
                return attempt(store)
            except ValueError:
                continue
        return False

    return wrapper


WRAPPERS = [
    lambda check: check,
    lambda check: lambda s: check(s),
    lambda check: Holder(check).__call__,
    functools.partial,
    Holder,
    decorated,
    logged,
    guarded,
    retried,
]
PASSING = {
    "asserts": assert_empty,
    "has a bare return": returns_early,
    "says return None": returns_none_early,
    "returns only False": false_if_bad,
    "wraps an assertion": lambda s: assert_empty(s, 0),
    "binds an argument": functools.partial(assert_empty, count=0),
    "asserts on a condition": lambda s: s.revision and assert_empty(s),
    "asserts twice": lambda s: assert_empty(s) or assert_empty(s),
    "lists assertions": lambda s: [assert_empty(s), assert_empty(s)],
    "skips an assertion": lambda s: assert_empty(s, 1) if s.value(KEY) else None,
    "uses unittest": lambda s: unittest.TestCase().assertEqual(s.revision, 1),  # noqa: PT009
    "appends": lambda s: defaultdict(list)[KEY].append(s.value(KEY)),
    "is a mutator": [].append,
    "appends to a deque": lambda s: deque().appendleft(s.revision),
    "appends a scan": lambda s: [].append(s.scan("")),
    "adds": lambda s: set().add(s.revision),
    "updates": lambda s: Finalized().update(a=s.revision),
    "prints": lambda s: print(s.value(KEY)),
    "logs": lambda s: logging.getLogger(__name__).debug("%s", s.revision),
    "gives a reason": lambda s: (True, "why"),
    "lists a zero": lambda s: [0],
}
FAILING = {
    "reads a missing value": lambda s: s.value(KEY),
    "reads a missing entry": lambda s: s.entry(KEY),
    "matches nothing": lambda s: re.fullmatch("[0-9]+", "x"),
    "stops at a missing entry": positive,
    "chooses None": owner,
    "gets from a dict": lambda s: {}.get(s.revision),
    "pops a None": lambda s: [None].pop(),
    "indexes": lambda s: [assert_empty(s), s.value(KEY)][1],
    "prints first": logs_and_returns,
    "asserts first": lambda s: assert_empty(s) or s.value(KEY),
    "does not reach its assertion": lambda s: s.value(KEY) and assert_empty(s),
    "chooses a missing value": lambda s: s.value(KEY) if s.revision else None,
    "ends in or None": lambda s: s.value(KEY) or None,
    "overwrites its result": overwrites,
    "overwrites it in a handler": falls_back,
    "does not take its bare return": bare_return_is_not_taken,
    "runs a finalizer": lambda s: Finalized().get(KEY),
    "gives a reason": lambda s: (False, "why"),
    "lists a False": lambda s: [True, False],
    "lists reasons": lambda s: [(True, "why"), (False, "why not")],
}


@pytest.mark.parametrize("case", PASSING)
def test_a_check_passes_if_it_returns_nothing_or_something_true(case):
    for wrap in WRAPPERS * 10:  # often enough for Python to specialize the bytecode
        always(wrap(PASSING[case]))


@pytest.mark.parametrize("case", FAILING)
def test_a_check_fails_if_it_computes_none_or_its_result_contains_false(case):
    for wrap in WRAPPERS * 10:
        with pytest.raises(Broken, match=r"returned .* at revision 1"):
            always(wrap(FAILING[case]))


def test_a_none_of_unknown_origin_fails_with_advice():
    with pytest.raises(Broken, match="return True, or write it as a def that ends without"):
        always(lambda s: [1].__delitem__(0))


def test_a_check_that_has_returned_nothing_still_fails_once_it_computes_none():
    def check(store):
        if store.value("started"):
            return store.value(KEY)

    async def body(sim):
        sim.always(check)
        await sim.async_client().put("started", "1")

    assert "check returned None at revision 2" in failure(body)[1]


@pytest.fixture
def unknown_python(monkeypatch):
    """Make this Python newer than all known ones, with bytecode that cannot be read."""
    monkeypatch.setattr(returns, "NEWEST_PYTHON", (3, sys.version_info.minor - 1))
    monkeypatch.setattr(returns, "_returns_nothing", None)


@pytest.mark.usefixtures("unknown_python")
@pytest.mark.filterwarnings("ignore:always. this version of kvstore does not know Python")
def test_on_an_unknown_python_no_true_check_fails_and_a_false_one_still_does():
    for check in PASSING.values():
        always(check)
    for check in (lambda s: False, lambda s: (False, "why"), lambda s: assert_empty(s, 1)):
        with pytest.raises((Broken, AssertionError)):
            always(check)


@pytest.mark.usefixtures("unknown_python")
def test_on_an_unknown_python_a_check_that_returns_none_gets_one_warning():
    async def body(sim):
        sim.always(assert_nothing_is_owned)
        sim.always(lambda store: store.value(KEY) is None)
        await sim.async_client().put("other", "1")

    def assert_nothing_is_owned(store):
        assert store.value(KEY) is None

    with pytest.warns(RuntimeWarning, match="does not know Python .*assert_nothing_is") as warned:
        simulated(body)
    assert len(warned) == 1


@pytest.mark.usefixtures("unknown_python")
def test_where_warnings_are_errors_an_unknown_python_is_not_reported_as_a_broken_check():
    async def body(sim):
        sim.always(lambda store: store.revision == 1 or None)
        await sim.async_client().put("other", "1")

    _, text = failure(body)
    assert "does not know Python" in text
    assert "does not hold" not in text


def test_a_tracer_sees_the_lines_of_a_check():
    lines, before = [], sys.gettrace()

    def trace(frame, event, _):
        if event == "line" and frame.f_code is assert_empty.__code__:
            lines.append(frame.f_lineno)
        return trace

    sys.settrace(trace)
    try:
        always(assert_empty)
    finally:
        sys.settrace(before)
    assert lines == [assert_empty.__code__.co_firstlineno + 1]


def test_a_profiler_goes_on_after_a_check():
    with cProfile.Profile() as profile:
        always(assert_empty)
        decorated(print)
    assert decorated.__code__ in [entry.code for entry in profile.getstats()]


def test_sometimes_takes_a_false_with_a_reason_for_false():
    invariants = Invariants(Contents(), pytest.fail)
    invariants.sometimes("value", (False, "why"))
    invariants.sometimes("function", lambda: (False, "why"))
    invariants.sometimes("true", lambda store: (True, "why"))
    invariants.evaluate()
    assert invariants.reached == {"value": False, "function": False, "true": True}


def test_a_test_and_a_check_may_name_types_that_only_a_type_checker_imports():
    def check(store: NotImported) -> bool:  # noqa: F821
        return store.value("a") != "1"

    async def body(sim: NotImported):  # noqa: F821
        sim.always(check)
        await sim.async_client().put("a", "1")

    simulate(seeds=1)(body)
    assert "check" in failure(body)[1]
