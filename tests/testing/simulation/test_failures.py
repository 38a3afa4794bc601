"""A failure is found, shrunk, explained and replayed, and a run that proves nothing fails."""

import asyncio
import contextlib
import gc
import itertools
import logging
import os
import re
import subprocess
import sys
import threading
import time
import weakref
from pathlib import Path

import pytest

from kvstore.client import AsyncClient, ClientError, Compacted
from kvstore.nemesis.catalogue import SIMULATED
from kvstore.nemesis.steps import Step
from kvstore.testing import FaultMissed, simulate
from kvstore.testing.simulation import watchdog
from kvstore.testing.simulation.trial import Plan
from tests.testing.simulation import programs
from tests.testing.simulation.once import failure, simulated

ROOT = Path(__file__).parents[3]


def fails(scenario, *arguments):
    @simulate(seeds=20)
    async def test(sim):
        await scenario(sim, *arguments)

    with pytest.raises(AssertionError) as raised:
        test()
    return "\n".join([str(raised.value), *raised.value.__notes__])


@pytest.mark.medium
def test_an_unfenced_write_is_shrunk_to_its_fault_and_shown():
    text = fails(programs.billing, "unfenced", 5)
    assert re.search(r"fails with 1 fault: pause-holder w\d at", text)
    late = (
        r'lost the lock "billing", but .* it wrote "orders" at revision \d+\. By then w\d held it'
    )
    assert re.search(late, text)
    assert len(text.splitlines()) < 38
    report = Path(re.search("report: (.*)", text)[1]).read_text()
    assert "<b>write-without-lock</b>" in report
    assert "Put &quot;orders&quot; = " in report


@pytest.mark.long
@pytest.mark.parametrize("name", programs.COPIES)
def test_the_bug_of_an_example_is_found_and_its_twin_passes(name):
    assert re.search("fails with [12] fault", fails(programs.example, name, "bug"))

    @simulate(seeds=10)
    async def twin(sim):
        await programs.example(sim, name, "fixed")

    twin()


@pytest.mark.long
def test_the_printed_command_replays_the_failure_in_a_new_process_and_in_the_debugger(tmp_path):
    (tmp_path / "test_it.py").write_text(
        "from kvstore.testing import simulate\n"
        "from tests.testing.simulation.programs import billing\n"
        "@simulate()\nasync def test_billing(sim):\n    await billing(sim, 'retry', 5)\n"
    )
    environment = {key: value for key, value in os.environ.items() if "PYTEST" not in key}
    environment |= {"PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path)}
    environment["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"

    def shell(command, typed=""):
        options = {"cwd": tmp_path, "env": environment, "input": typed, "text": True}
        return subprocess.run(command, shell=True, capture_output=True, **options).stdout

    first = shell("pytest")
    [command] = set(re.findall("replay: (.*)", first))
    again = shell(f"{command} --pdb", "p 'stopped with', len(orders) > 0\nc\n")
    assert "differs" not in again
    assert f"replay: {command}" in again
    assert "('stopped with', True)" in again


@pytest.mark.medium
def test_a_replay_says_when_it_is_not_the_recorded_run(monkeypatch):
    async def body(sim):
        raise AssertionError("wrong")

    _, text = failure(body)
    monkeypatch.setenv("KVSTORE_REPLAY", re.search(r"KVSTORE_REPLAY=(\S+)", text)[1])
    assert "differs" not in failure(body)[1]
    monkeypatch.setenv("KVSTORE_REPLAY", "1:all:00000000")
    assert "differs from the recorded one" in failure(body)[1]
    monkeypatch.setenv("KVSTORE_REPLAY", "1:lose-anser@1")
    assert "there is no fault 'lose-anser'" in failure(body)[1]
    monkeypatch.setenv("KVSTORE_REPLAY", "1:1:9c1e44a0")
    assert "(each FAULT@STEP) or none, not '1'" in failure(body)[1]
    monkeypatch.setenv("KVSTORE_REPLAY", "one")
    assert failure(body)[1].startswith("KVSTORE_REPLAY: expected a seed")


@pytest.mark.parametrize("name", SIMULATED)
def test_a_replay_can_name_every_fault(name):
    plan = Plan(1, frozenset({Step(3, name)}))
    assert Plan.parse(f"{plan}:9c1e44a0") == (plan, "9c1e44a0")


def test_a_replay_injects_the_named_fault_even_if_the_test_does_not_draw_it(monkeypatch):
    async def body(sim):
        await sim.chaos(seconds=3, faults=["slow"])
        raise AssertionError("wrong")

    monkeypatch.setenv("KVSTORE_REPLAY", "1:pause@1")
    assert "fails with 2 faults: fail at 0.0 s, pause m" in failure(body)[1]


@pytest.mark.medium
def test_a_holder_that_writes_nothing_is_frozen_too():
    async def worker(inside):
        async with AsyncClient(timeout_s=2) as etcd:
            while True:
                with contextlib.suppress(ClientError):
                    async with etcd.lock("job", ttl=3):
                        assert not inside, "two workers are inside"
                        inside.append(1)
                        await asyncio.sleep(0.5)
                        inside.pop()

    async def scenario(sim):
        inside = []
        for name in "ab":
            sim.spawn(name, worker, inside)
        await sim.chaos(seconds=5, faults=["pause-holder"])

    assert re.search(r"two workers are inside(.|\n)*but not at a write", fails(scenario))


@pytest.mark.medium
def test_chaos_rolls_back_if_it_is_asked_to():
    async def scenario(sim):
        async def count():
            async with AsyncClient(timeout_s=2) as etcd:
                for number in itertools.count():
                    with contextlib.suppress(ClientError):
                        await etcd.put("count", str(number))
                        acknowledged.add(number)
                    await asyncio.sleep(0.1)

        acknowledged = set()
        sim.spawn("w", count)
        await sim.chaos(seconds=3, faults=["rollback"])
        before = set(acknowledged)
        stored = {int(event.value) for event in await sim.async_client().history("count")}
        assert before <= stored, "writes were lost"

    assert "fails with 1 fault: rollback" in fails(scenario)


def test_a_failure_that_does_not_repeat_says_where_the_runs_differ():
    runs = itertools.count()

    async def body(sim):
        await sim.async_client().put("run", str(next(runs)))
        raise AssertionError("wrong")

    _, text = failure(body)
    assert "This failure does not repeat" in text
    assert re.search(r'First difference:\n.*"run" = "0".*\n.*"run" = "1"', text)


@pytest.mark.medium
@pytest.mark.parametrize("kind", [AssertionError, KeyError])
@pytest.mark.parametrize("start", ["task", "callback"])
def test_an_exception_that_nobody_waits_for_fails_the_run(kind, start):
    def check():
        raise kind("nobody waits for this")

    async def in_a_task():
        check()

    async def body(sim):
        loop = asyncio.get_running_loop()
        kept = loop.create_task(in_a_task()) if start == "task" else loop.call_soon(check)
        await asyncio.sleep(1)
        return kept

    assert type(failure(body)[0]) is kind


def test_an_exception_that_is_awaited_later_does_not():
    async def check():
        raise KeyError

    async def body(sim):
        task = asyncio.create_task(check())
        await asyncio.sleep(100)
        return await asyncio.gather(task, return_exceptions=True)

    [[error]] = simulated(body)
    assert type(error) is KeyError


def test_caplog_has_the_records_of_the_present_seed(caplog):
    @simulate(seeds=2)
    async def test(sim, caplog):
        with sim.fail("no-leader", count=1):
            await sim.async_client().get("k")
        await sim.spawn("w", logging.getLogger("app").warning, "careful")
        assert caplog.messages == ["careful"]

    test(caplog)


def test_a_fixture_that_has_read_the_real_clock_is_refused():
    class Reporter:
        def __init__(self, last):
            self.interval, self.last = 0.25, last

    @simulate(seeds=1)
    async def test(sim, reporter):
        raise KeyError("it runs")

    with pytest.raises(AssertionError, match=r"reporter\.last is a time of the real clock"):
        test(Reporter(int(time.monotonic()) - 1.00001))
    with pytest.raises(KeyError):
        test(Reporter(int(time.monotonic()) - 0.5))


def test_a_hang_ends_with_the_stacks_of_all_processes():
    def blocking():
        threading.Event().wait()

    async def body(sim):
        await sim.spawn("sleeper", blocking)

    _, text = failure(body, timeout_s=10)
    assert text.startswith("the test still runs after 10 virtual seconds")
    assert re.search(r"sleeper waits at:\n.*in blocking\n +threading.Event", text)
    assert re.search(r"in body\n +await sim.spawn", text)


@pytest.mark.medium
def test_a_busy_loop_ends_at_its_line(monkeypatch):
    monkeypatch.setattr(watchdog, "BUSY_S", 1)

    async def body(sim):
        while True:
            pass

    _, text = failure(body)
    assert text.startswith(__file__)
    assert "test has neither awaited nor slept" in text


@pytest.mark.medium
def test_a_run_that_no_fault_touches_does_not_pass():
    @simulate(seeds=[1])
    async def nothing_to_hit(sim):
        await sim.async_client().put("a", "1")
        with contextlib.suppress(FaultMissed):
            sim.expire_lease()

    @simulate(seeds=[1])
    async def too_late(sim):
        await sim.async_client().put("a", "1")
        await asyncio.sleep(2)
        await sim.chaos(seconds=3, faults=["kill"])

    @simulate(seeds=[1])
    async def only_sleeps(sim):
        sim.spawn("w", asyncio.sleep, 10)
        await sim.chaos(seconds=3, faults=["pause-copy"])

    @simulate(seeds=1)
    async def without_a_lock(sim):
        async with sim.async_client().lease(2):
            await sim.chaos(seconds=5, faults=["expire-lease", "pause-holder"])

    with pytest.raises(AssertionError, match=r"no fault touched .*: no process called"):
        only_sleeps()
    with pytest.raises(AssertionError, match=r"pause-holder had nothing .* needs a leased key"):
        without_a_lock()
    with pytest.raises(AssertionError, match=r"no fault touched .*: none was injected"):
        nothing_to_hit()
    with pytest.raises(AssertionError, match=r"no fault touched .*: keep it calling"):
        too_late()


def test_passwords_are_in_neither_the_text_nor_the_report():
    async def body(sim):
        await sim.async_client(user="app").put("<b>", "<script>")
        raise AssertionError("wrong")

    _, text = failure(body, users={"app": "hunter2"})
    report = Path(re.search("report: (.*)", text)[1]).read_text()
    assert "Authenticate" in report
    assert "hunter2" not in text + report
    assert "<script>" not in report


def test_a_test_may_skip_itself():
    async def body(sim):
        pytest.skip("not today")

    with pytest.raises(pytest.skip.Exception, match="not today"):
        simulated(body)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (lambda sim: sim.chaos(faults=["partiton"]), "no fault 'partiton'; try partition"),
        (lambda sim: sim.chaos(seconds=0), "seconds: expected a number above 0"),
        (lambda sim: sim.spawn("w", asyncio.sleep(1)), "pass the function and its arguments"),
        (lambda sim: sim.spawn("leader", int), "the name 'leader' is taken"),
        (lambda sim: sim.spawn("w", lambda: (yield)), "calling a generator runs nothing"),
        (lambda sim: sim.kill("tset"), "the processes are ['test']"),
        (lambda sim: sim.kill("nobody"), "there is no member 'nobody'"),
    ],
)
def test_a_wrong_argument_is_named(wrong, message):
    async def body(sim):
        await wrong(sim)

    assert message in failure(body)[1]


def test_a_wrong_use_of_the_decorator_is_named():
    with pytest.raises(TypeError, match="with parentheses"):
        simulate(lambda sim: None)
    with pytest.raises(TypeError, match="write async def"):
        simulate()(lambda sim: None)
    with pytest.raises(ValueError, match="seeds: expected"):
        simulate(seeds=0)


def test_a_run_is_freed_although_a_watcher_failed_and_was_not_closed():
    async def body(sim):
        etcd = sim.async_client()
        await etcd.put("key", "old")
        await etcd.compact((await etcd.put("key", "new")).header.revision)
        events = await etcd.events("key", start_revision=1)
        with pytest.raises(Compacted):
            await events.poll()
        return weakref.ref(asyncio.get_running_loop())

    (loop,) = simulated(body)
    gc.collect()
    assert loop() is None
