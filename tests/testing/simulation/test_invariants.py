"""`always` sees every revision whole, and `sometimes` must come true."""

import asyncio
import re

import pytest

from kvstore.client import Put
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
    assert re.search(r'bank +writes "b" = "50" at revision 2\n', text)
    assert re.search(r'bank +writes "a" = "40" at revision 33\n.*failed with', text)
    assert '"60"' not in text


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (lambda sim: sim.always(lambda s: s.value("owner")), "returned None at revision 1"),
        (lambda sim: sim.always(lambda s: s.value("y") and int(s.value("y"))), "returned None"),
        (lambda sim: sim.always(True), "expected a function that takes the store"),
        (lambda sim: sim.always(lambda: True), "expected a function that takes the store"),
        (lambda sim: sim.always(asyncio.sleep), "must be a plain value"),
        (lambda sim: sim.always(lambda s: (e for e in s.scan(""))), "must be a plain value"),
        (lambda sim: sim.sometimes(True, "name"), "expected a name and then a condition"),
        (lambda sim: sim.sometimes("awaited", asyncio.sleep(1)), "must be a plain value"),
    ],
)
def test_a_condition_that_would_always_be_true_is_refused(wrong, message):
    async def body(sim):
        wrong(sim)

    assert message in failure(body)[1]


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
