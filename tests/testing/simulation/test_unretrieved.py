"""An exception that nobody asks for fails the seed, whatever happens to its process later."""

import asyncio
import contextlib
import sysconfig
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.client import AsyncClient, ClientError, Unavailable
from tests.testing.simulation.once import failure, simulated

INSTALLED = {}
SOURCE = "async def boom(): raise KeyError('planted')"
exec(compile(SOURCE, f"{sysconfig.get_path('purelib')}/shop/tasks.py", "exec"), INSTALLED)
boom = INSTALLED["boom"]


def crash(after_s=0, kind=KeyError):
    time.sleep(after_s)
    raise kind("planted")


async def dropped():
    asyncio.create_task(boom())  # noqa: RUF006


async def kept():
    return asyncio.create_task(boom())


async def cancelled_after_it_failed():
    await asyncio.wait([task := asyncio.create_task(boom())])
    task.cancel()
    return task


async def gathered():
    return asyncio.gather(boom())


async def in_a_callback():
    asyncio.get_running_loop().call_soon({}.pop, "planted")


async def in_an_executor():
    return asyncio.get_running_loop().run_in_executor(None, crash)


async def submitted():
    ThreadPoolExecutor().submit(crash)


async def after_a_timeout(kind=KeyError):
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(crash, 0.2, kind), 0.1)


async def in_the_loop_of_a_thread():
    async def main():
        await asyncio.wait([task := await kept()])
        return task

    return await asyncio.to_thread(asyncio.run, main())


async def passed_on_by_a_handler():
    asyncio.get_running_loop().set_exception_handler(
        lambda loop, c: loop.default_exception_handler(c)
    )
    await dropped()


def scenario(start, end):
    async def program():
        held = await start()
        await asyncio.sleep(1 if end == "returns" else 100)
        del held

    async def body(sim):
        sim.spawn("w", program)
        await asyncio.sleep(2)
        if end == "killed":
            sim.kill("w")
        return "passed"

    return body


@pytest.mark.medium
@pytest.mark.parametrize("end", ["lives", "returns", "killed"])
@pytest.mark.parametrize(
    "start",
    [
        dropped,
        kept,
        cancelled_after_it_failed,
        gathered,
        in_a_callback,
        in_an_executor,
        submitted,
        after_a_timeout,
        in_the_loop_of_a_thread,
        passed_on_by_a_handler,
    ],
)
def test_an_exception_that_nobody_asks_for_fails_the_seed(start, end):
    error, _ = failure(scenario(start, end))
    assert repr(error) == "KeyError('planted')"


@pytest.mark.medium
@pytest.mark.parametrize("waiter", ["asyncio.run", "executor"])
def test_an_exception_is_not_hidden_by_the_wait_for_a_job_that_never_ends(waiter):
    async def main():
        asyncio.get_running_loop().run_in_executor(None, time.sleep, 1000)
        await asyncio.sleep(0.1)
        raise AssertionError("planted")

    def program():
        if waiter == "asyncio.run":
            asyncio.run(main())
        with ThreadPoolExecutor() as pool:
            pool.submit(time.sleep, 1000)
            raise AssertionError("planted")

    async def body(sim):
        sim.spawn("w", program)
        await asyncio.sleep(1)

    assert str(failure(body)[0]) == "planted"


def test_a_forgotten_call_of_the_client_fails_the_seed():
    async def start():
        return asyncio.create_task(AsyncClient().put("k", "v", lease=12345))

    assert isinstance(failure(scenario(start, "returns"))[0], ClientError)


def test_a_job_that_was_given_up_may_fail_as_faults_make_it():
    assert simulated(scenario(lambda: after_a_timeout(Unavailable), "lives")) == ["passed"]


def test_the_programs_own_handler_may_take_an_exception():
    taken = []

    async def start():
        asyncio.get_running_loop().set_exception_handler(lambda _, c: taken.append(c["exception"]))
        await dropped()

    assert simulated(scenario(start, "killed")) == ["passed"]
    assert list(map(type, taken)) == [KeyError]


@pytest.mark.medium
@pytest.mark.parametrize("paused_s", [0, 10])
def test_a_process_that_is_killed_before_it_could_ask_is_not_blamed(paused_s):
    async def program():
        task = await kept()
        await asyncio.sleep(0.5)
        await asyncio.gather(task, return_exceptions=True)

    async def body(sim):
        process = sim.spawn("w", program)
        await asyncio.sleep(0.2)
        sim.pause("w")
        await asyncio.sleep(paused_s)
        sim.kill("w")
        return process.finished

    assert simulated(body) == [False]
