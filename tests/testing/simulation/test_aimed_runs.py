"""The first seed also aims a fault at each kind of call."""

import asyncio
import re

import pytest

from kvstore.client import AsyncClient, ClientError
from kvstore.testing import simulate


async def retry(call, *args):
    while True:
        try:
            return await call(*args)
        except ClientError:
            await asyncio.sleep(0.1)


def worker(*, has_bug, gives_up=False):
    async def work():
        async with AsyncClient(timeout_s=1) as etcd:
            await (etcd.value("config") if gives_up else retry(etcd.value, "config"))
            for step in range(8):
                if step == 5:
                    mine = await retry(etcd.compare_and_swap, "shards/5", None, "me")
                await retry(etcd.put, f"progress/{step}", "done")
                await asyncio.sleep(0.01)
            assert mine or not has_bug, "shards/5 is claimed, but nobody works on it"

    async def test(sim):
        process = sim.spawn("worker", work)
        await sim.chaos(seconds=6, faults=["fail", "lose-answer"])
        await process
        await sim.async_client().value("only-the-test-reads-this")

    return test


def test_a_bug_behind_one_call_fails_the_first_seed_and_replays(monkeypatch):
    test = simulate(seeds=1)(worker(has_bug=True))
    with pytest.raises(AssertionError, match="nobody works on it") as failure:
        test()
    [text] = failure.value.__notes__
    assert "Seed 1 fails with 1 fault: lose-answer" in text
    assert re.search(r'worker  \[lose-answer\] Txn .*"shards/5"', text)
    monkeypatch.setenv("KVSTORE_REPLAY", re.search(r"KVSTORE_REPLAY=(\S+?),?\s", text)[1])
    with pytest.raises(AssertionError, match="nobody works on it") as failure:
        test()
    assert "differs from the recorded one" not in failure.value.__notes__[0]


@pytest.mark.medium
def test_a_process_may_give_up_at_its_first_call_and_the_summary_counts_kinds(capsys):
    async def test(sim):
        await worker(has_bug=False, gives_up=True)(sim)
        etcd = sim.async_client()
        with sim.fail("timeout", count=1), pytest.raises(ClientError):
            await etcd.put("so-that-a-fault-touches-the-seed", "")

    simulate(seeds=1)(test)()
    assert "It made 3 kinds of calls, and faults hit 3." in capsys.readouterr().out
