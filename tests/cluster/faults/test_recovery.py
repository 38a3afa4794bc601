"""After each kind of incident, every step of the recovery fails for a while, and then works."""

import asyncio
import contextlib
import time

import pytest

from kvstore.client import AsyncClient, ClientError
from kvstore.cluster.proxies.rpcs import refusal
from kvstore.cluster.proxies.rpcs.refusal import REFUSAL_S, Refusal
from kvstore.cluster.recording.causes import Causes
from kvstore.cluster.recording.records import Fault
from kvstore.cluster.recording.run import Reach, Recording
from kvstore.nemesis.catalogue import SIMULATED
from kvstore.testing import simulate
from tests.testing.simulation.fixtures import reports_stay_in_the_tests_folder  # noqa: F401


async def until_it_works(step, failures, name):
    while True:
        try:
            return await step()
        except ClientError:
            failures.setdefault(name, []).append(time.monotonic())
            await asyncio.sleep(0.2)


async def registers(failures):
    async with AsyncClient(timeout_s=0.3) as etcd:
        while True:
            lease = await until_it_works(lambda: etcd.lease(15), failures, "grant")
            await until_it_works(lambda: etcd.put("web", "", lease=lease), failures, "put")  # noqa: B023
            await lease.lost.wait()


async def reloads(failures):
    async with AsyncClient(timeout_s=0.3) as etcd:
        while True:
            await until_it_works(lambda: etcd.get("config"), failures, "config")
            listed = await until_it_works(lambda: etcd.get("jobs/", prefix=True), failures, "list")
            start = listed.header.revision + 1
            with contextlib.suppress(ClientError):
                async for _ in await etcd.events("jobs/", prefix=True, start_revision=start):
                    pass


@pytest.mark.parametrize(
    ("service", "fault", "steps"),
    [
        (registers, "expire-lease+fail", ["grant", "put"]),
        (registers, "expire-lease", []),
        (reloads, "fail-reload", ["config", "list"]),
        (reloads, "compact-watch", []),
    ],
)
def test_each_step_of_a_recovery_fails_for_its_own_time(service, fault, steps):
    @simulate(seeds=[1], strict=True)
    async def test(sim):
        sim.spawn("web", service, failures)
        await asyncio.sleep(2)
        await sim.chaos(seconds=0.01, faults=[fault])
        ended = time.monotonic()
        await asyncio.sleep(3)
        assert list(failures) == steps
        for times in failures.values():
            assert REFUSAL_S / 2 < times[-1] - times[0] < REFUSAL_S + 0.5
            assert times[-1] < ended

    failures = {}
    test()


async def locks(_):
    async with AsyncClient(timeout_s=0.3) as etcd:
        while True:
            with contextlib.suppress(ClientError):
                async with etcd.lock("job"):
                    await asyncio.sleep(0.2)
            await asyncio.sleep(0.1)


@pytest.mark.parametrize(
    ("service", "fault", "method"),
    [
        (reloads, "cut-watch+fail", "Watch"),
        (registers, "expire-tokens+fail", "Authenticate"),
        (locks, "fail-release+fail", "LeaseRevoke"),
    ],
)
def test_a_refusal_follows_its_incident_and_is_put_down_to_the_same_fault(service, fault, method):
    @simulate(seeds=[1], strict=True, users={"app": "secret"})
    async def test(sim):
        sim.spawn("web", service, {})
        await asyncio.sleep(2)
        await sim.chaos(seconds=0.01, faults=[fault])
        calls.extend(sim._world.proxy.recorded(lambda recorder: recorder.calls_of("web")))

    calls = []
    test()
    refused = [call for call in calls if call.fault == "fail"]
    assert method in {call.method for call in refused}
    record = Fault(fault, [], 2 * 10**9, refused[-1].end, effect=1)
    causes = Causes(Recording(faults=[record], reach={fault: Reach.CALLS}))
    marked = [call for call in calls if call.hits]
    assert all(causes.of_call(call, call.hits[-1].time) is record for call in marked)


def test_every_incident_has_a_kind_whose_recovery_fails():
    incidents = [name for name, kind in SIMULATED.items() if kind.closing]
    expected = {f"{name}+fail" for name in incidents} - {"compact-watch+fail"} | {"fail-reload"}
    assert expected <= set(SIMULATED)


def test_nothing_is_refused_before_the_incident_and_only_so_many_steps_after_it():
    rule = Refusal(refusal.RECOVERING, "no-leader")
    keys = [bytes([letter]) for letter in b"ghijklmnopqrstuvwxyz"]
    assert not rule.selects("web", ["Put"], [(b"a", b"")])
    rule.has_begun = lambda: True
    assert not rule.selects("web", ["LeaseKeepAlive"], [])
    refused = [key for key in keys if rule.selects("web", ["Put"], [(key, b"")])]
    assert refused == keys[: refusal.MAX_STEPS]
    assert rule.selects("another copy", ["Put"], [(keys[-1], b"")])
