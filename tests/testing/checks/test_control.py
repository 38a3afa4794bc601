"""A strict run counts watches and leased keys at its end, and a control run decides on them."""

import asyncio
import contextlib

import pytest

from kvstore.client import Key, Put
from kvstore.testing import Simulation, simulate
from kvstore.testing.simulation.control import WithoutFaults
from kvstore.testing.simulation.trial import CheckFailed
from tests.testing.simulation.misuse import producer, reader, serve, until_lost

pytestmark = pytest.mark.medium


def failure(service, option, fault=lambda sim: sim.expire_lease(prefix="session"), patience_s=4):
    """Return the text of a strict test's failure, or ""."""

    @simulate(seeds=[1], strict=True, patience_s=patience_s)
    async def test(sim):
        sim.spawn("producer", producer)
        sim.spawn("reader", reader)
        sim.spawn("web", serve, service, option)
        await asyncio.sleep(2.5)
        assert fault(sim).hits

    try:
        test()
    except CheckFailed as failed:
        return " ".join(" ".join(failed.__notes__).split())
    return ""


async def session(etcd):
    async with etcd.lease(3) as lease:
        await etcd.put("session", "", lease=lease)
        await lease.lost.wait()


async def watch(etcd, _):
    await until_lost(etcd, "jobs/", prefix=True)


async def register(etcd, number):
    async with etcd.lease(3) as lease:
        await etcd.put(f"services/{number}", "up", lease=lease)
        await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("hold", "stops", "starts", "check", "counts"),
    [
        (watch, True, True, "", ""),
        (watch, True, False, "watch-abandoned", 'keeps its watch on prefix "jobs/".'),
        (watch, False, True, "watch-leaked", "has at most 1 watch like its watch on"),
        (register, True, True, "", ""),
        (register, True, False, "", ""),  # it has revoked the lease, as a dropped job would
        (register, False, True, "lock-kept", "but here it ended up with 2."),
    ],
)
def test_a_recovery_must_end_with_as_much_as_a_run_without_faults(
    hold, stops, starts, check, counts
):
    async def service(etcd, _):
        first = asyncio.create_task(hold(etcd, 1))
        await session(etcd)
        if stops:
            first.cancel()
        await asyncio.gather(session(etcd), *([hold(etcd, 2)] if starts else []))

    text = failure(service, None)
    assert (f"error {check}: " in text and counts in text) if check else not text, text


@pytest.mark.parametrize("hold", [watch, register])
@pytest.mark.parametrize("grows", [False, True])
def test_a_count_that_also_changes_without_faults_is_no_error(hold, grows):
    async def service(etcd, _):
        async with etcd.register("session", "", ttl=3):
            first = asyncio.create_task(hold(etcd, 1))
            await asyncio.sleep(4)
            await (hold(etcd, 2) if grows else asyncio.sleep(0))
            first.cancel()
            await asyncio.Event().wait()

    assert failure(service, None) == ""


@pytest.mark.parametrize(("key", "fails"), [("session", False), ("sessions", True)])
def test_only_a_placeholder_for_a_folder_need_not_be_restored(key, fails):
    async def service(etcd, _):
        await etcd.put(key, "", lease=await etcd.lease(3))
        async with etcd.register("session/web", "up", ttl=3):
            await asyncio.Event().wait()

    assert ("error key-not-restored" in failure(service, None)) == fails


@pytest.mark.parametrize("steps_down", [False, True])
def test_a_leader_needs_its_watch_in_a_second_term_unless_it_steps_down_again(steps_down):
    @contextlib.asynccontextmanager
    async def term(etcd):
        async with etcd.lease(3) as lease:
            await etcd.txn(Key("leader").missing, then=Put("leader", "", lease=lease))
            yield

    async def service(etcd, _):
        async with term(etcd):
            await until_lost(etcd, "jobs/", prefix=True)
        async with term(etcd):
            await asyncio.sleep(0.3 if steps_down else 99)
        await etcd.put("leader", "a rival")
        await asyncio.Event().wait()

    text = failure(service, None, lambda sim: sim.compact_watch())
    assert not text if steps_down else "error watch-abandoned" in text, text


def test_a_suspicion_that_is_cleared_does_not_hide_a_later_incident():
    async def service(etcd, _):
        job = asyncio.wait_for(watch(etcd, 0), 20)
        await asyncio.gather(job, register(etcd, 1), return_exceptions=True)

    @simulate(seeds=[1], strict=True)
    async def test(sim):
        sim.spawn("producer", producer)
        sim.spawn("reader", reader)
        sim.spawn("web", serve, service, None)
        await asyncio.sleep(1)
        sim.compact_watch()
        await asyncio.sleep(3)
        sim.expire_lease()

    with pytest.raises(CheckFailed, match="found key-not-restored after"):
        test()


def test_a_run_without_a_suspicion_has_no_control_run():
    starts = []

    async def service(etcd, _):
        starts.append(etcd)
        while True:
            await session(etcd)

    assert (failure(service, None), len(starts)) == ("", 1)


def test_a_control_run_skips_every_fault_of_the_simulation():
    results = {
        n: getattr(m, "__annotations__", {}).get("return") for n, m in vars(Simulation).items()
    }
    faults = {name for name, result in results.items() if result == "Injection"}
    assert faults == {name for name in vars(WithoutFaults) if not name.startswith("_")}
