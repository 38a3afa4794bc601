"""Each guarantee holds under faults, and its test notices a broken recipe.

``RECIPE_SEEDS=1000`` runs more seeds.
"""

import asyncio
import inspect
import os
import sys
import textwrap

import pytest

from kvstore.client import AsyncClient, BarrierBroken
from kvstore.client.kv import AsyncKV
from kvstore.client.namespace import Namespace
from kvstore.client.recipes import barrier, queue, registration, semaphore
from kvstore.testing import simulate
from kvstore.testing.simulation import failure
from tests.client.recipes import programs
from tests.harness.chaos import chaos_here
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.long
SEEDS = int(os.environ.get("RECIPE_SEEDS", "4"))


async def a_party_dies(sim):
    async def wait():
        with pytest.raises(BarrierBroken):
            await AsyncClient().barrier("b", 3, ttl=programs.TTL, timeout_s=30)

    survivor = sim.spawn("survivor", wait)
    sim.spawn("victim", wait)
    await asyncio.sleep(1)
    with sim.kill("victim"):
        await survivor


def run(name, seeds):
    # The programs give up a wait whose lease has ended, which the checks cannot judge.
    @simulate(seeds=seeds, allow=["key-not-restored"])
    async def test(sim):
        await (a_party_dies(sim) if name == "a party dies" else programs.under_chaos(sim, name))

    test()


@pytest.mark.parametrize("name", [*programs.NAMES, "a party dies"])
def test_the_guarantee_holds(name):
    run(name, SEEDS)


BROKEN = {
    "completing is not fenced": (
        "queue",
        queue.AsyncJob,
        "complete",
        "(claim.create_revision == self.revision, claim.version == 1)\n"
        "    if not self._loss.may_be_alive() and",
        "()\n    if False and",
        "done twice",
    ),
    "an id is ignored": (
        "queue",
        queue.AsyncQueue,
        "put",
        "if id is None",
        "if True",
        "done twice",
    ),
    "a claim outlives its lease": (
        "queue",
        queue.AsyncQueue,
        "_claim",
        ", lease=lease",
        "",
        "all jobs were done",
    ),
    "one holder too many": (
        "semaphore",
        semaphore.AsyncPermit,
        "_acquire_or_wait",
        "kvs) < limit",
        "kvs) <= limit",
        "3 hold it",
    ),
    "a party counts twice": (
        "barrier",
        barrier._Party,
        "step",
        " or duplicate)",
        ")",
        "too few parties",
    ),
    "a death goes unnoticed": (
        "a party dies",
        barrier._Party,
        "step",
        "alive < current.version",
        "False",
        "in time",
    ),
    "a key is written once": (
        "register",
        registration.AsyncRegistration,
        "_keep_registered",
        "while not self._closed",
        "while False",
        "were registered",
    ),
    "a watch is not confined": (
        "values",
        Namespace,
        "to_server",
        "self._prefixed(request)",
        "request",
        "complete/",
    ),
    "a TTL is ignored": ("values", AsyncKV, "put", "if ttl is not None", "if False", "TTL expired"),
}


@pytest.mark.parametrize("mistake", BROKEN)
def test_a_broken_recipe_is_caught(mistake, monkeypatch):
    name, owner, method, right, wrong, said = BROKEN[mistake]
    source = textwrap.dedent(inspect.getsource(getattr(owner, method)))
    assert source.count(right) == 1
    made = {}
    code = source.replace(right, wrong)
    exec(code, vars(sys.modules[owner.__module__]), made)
    monkeypatch.setattr(owner, method, made[method])
    monkeypatch.setattr(failure, "shrink", lambda outcome, *_: outcome)
    with pytest.raises(BaseException, match=r".") as raised:
        run(name, 60)
    error = raised.value
    assert said in repr(getattr(error, "exceptions", error))


def test_all_guarantees_hold_on_etcd_under_chaos(tmp_path):
    program = [sys.executable, "-m", "tests.client.recipes.programs"]
    code, output = chaos_here(
        tmp_path,
        "--seed=1",
        "--copies=3",
        "--restartable",
        "--allow=key-not-restored",
        "--service",
        "--timeout=120",
        f"--seconds={os.environ.get('RECIPE_SECONDS', '15')}",
        f"--binary={etcd_binary('etcd')}",
        f"--check={' '.join([*program, 'check', *programs.NAMES])}",
        "--",
        *program,
        "work",
        *programs.NAMES,
    )
    assert (code, "The check failed" in output) == (0, False), output
