"""Event loops and replaced functions act as they do outside a simulation, or are refused."""

import asyncio
import contextlib
import datetime
import gc
import os
import pickle
import random
import socket
import threading
import time
import types
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import pytest

from kvstore.client import AsyncClient
from kvstore.testing.simulation.event_loop import ProgramLoop
from tests.testing.simulation.once import failure, simulated

EARLY_NOW = datetime.datetime.now


def spawning(function):
    async def body(sim):
        return await sim.spawn("program", function)

    return body


def outcome(function):
    try:
        function()
    except RuntimeError as error:
        return str(error).partition(" in thread")[0]
    return "works"


def after_a_run():
    asyncio.run(asyncio.sleep(0))
    asyncio.get_event_loop()


def with_a_loop_set(between=lambda: None):
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        asyncio.set_event_loop(loop)
        between()
        assert asyncio.get_event_loop() is loop


def after_a_run_with_a_factory():
    with_a_loop_set(lambda: asyncio.run(asyncio.sleep(0), loop_factory=asyncio.new_event_loop))


def inside_a_runner_with_a_factory():
    with asyncio.Runner(loop_factory=asyncio.new_event_loop):
        asyncio.get_event_loop()


@pytest.mark.parametrize(
    "program",
    [
        pytest.param(lambda: asyncio.get_event_loop(), id="get_event_loop"),
        pytest.param(lambda: asyncio.get_running_loop(), id="get_running_loop"),
        asyncio.Future,
        asyncio.gather,
        after_a_run,
        with_a_loop_set,
        after_a_run_with_a_factory,
        inside_a_runner_with_a_factory,
    ],
)
def test_a_blocking_function_has_a_loop_only_where_it_really_has_one(program):
    with ThreadPoolExecutor(1) as new_thread:
        real = new_thread.submit(outcome, program).result()
    assert simulated(spawning(lambda: outcome(program))) == [real]


def test_a_running_loop_can_be_shut_down_but_neither_run_nor_closed():
    async def program():
        loop = asyncio.get_running_loop()
        await loop.shutdown_asyncgens()
        await loop.shutdown_default_executor()
        calls = (loop.run_forever, lambda: loop.run_until_complete(asyncio.Future()), loop.close)
        return [outcome(call) for call in calls]

    assert simulated(spawning(program)) == [asyncio.run(program())]


def test_no_method_of_a_loop_raises_a_bare_not_implemented_error():
    async def body(sim):
        methods = vars(asyncio.AbstractEventLoop).items()
        return [name for name, f in methods if name[0] != "_" and getattr(ProgramLoop, name) is f]

    assert simulated(body) == [[]]


@pytest.mark.medium
@pytest.mark.parametrize("method", ["sock_recv", "remove_reader", "connect_read_pipe", "stop"])
def test_a_method_that_is_not_simulated_says_so(method):
    async def program():
        getattr(asyncio.get_running_loop(), method)()

    text = failure(spawning(program))[1]
    assert text.startswith(__file__) and "cannot be simulated" in text


class OwnTask(asyncio.Task):
    pass


FACTORIES = {
    "plain": lambda loop, coroutine, **options: asyncio.Task(coroutine, loop=loop, **options),
    "subclass": lambda loop, coroutine, **options: OwnTask(coroutine, loop=loop, **options),
    "eager": asyncio.eager_task_factory,
}
with_each_factory = pytest.mark.parametrize("factory", FACTORIES.values(), ids=FACTORIES)


@with_each_factory
def test_a_task_factory_makes_the_tasks(factory):
    async def program():
        loop, order = asyncio.get_running_loop(), []

        async def note():
            order.append("task")
            await asyncio.sleep(0)

        loop.set_task_factory(factory)
        task = asyncio.create_task(note(), name="mine")
        order.append("creator")
        is_listed = task in asyncio.all_tasks()
        await task
        is_own = type(task) is OwnTask
        return order, is_own, task.get_name(), is_listed, loop.get_task_factory() is factory

    assert simulated(spawning(program)) == [asyncio.run(program())]


@pytest.mark.medium
@with_each_factory
def test_a_seed_repeats_with_a_task_factory(factory):
    async def program():
        asyncio.get_running_loop().set_task_factory(factory)
        async with AsyncClient() as etcd, etcd.lock("lock"):
            tasks = [asyncio.create_task(etcd.put("key"), name=str(n)) for n in range(30)]
            done, _ = await asyncio.wait(tasks)
        return [task.get_name() for task in done], time.monotonic()

    first, again = simulated(spawning(program), [1, 1])
    assert first == again
    assert "__hash__" not in vars(asyncio.Task)


@pytest.mark.medium
@with_each_factory
def test_the_unretrieved_error_of_a_factorys_task_fails_the_run(factory):
    async def fail():
        raise KeyError("lost")

    async def program():
        asyncio.get_running_loop().set_task_factory(factory)
        kept = asyncio.create_task(fail())
        await asyncio.sleep(5)
        return [kept]

    assert type(failure(spawning(program))[0]) is KeyError


def test_replaced_functions_can_be_pickled():
    def program():
        builtins = [time.sleep, time.time, os.getpid, os.urandom, threading.get_ident]
        others = [socket.getaddrinfo, random.seed, threading.Thread.start, datetime.date.today]
        for function in (*builtins, *others):
            assert pickle.loads(pickle.dumps(function)) == function
        with ProcessPoolExecutor(1) as pool:
            pool.submit(time.sleep, 100).result()
            times = [pool.submit(now).result() for now in (EARLY_NOW, datetime.datetime.now)]
        return [round(time.time() - each.timestamp()) for each in times], time.monotonic() > 100

    assert simulated(spawning(program)) == [([0, 0], True)]


def test_a_simulation_leaves_no_copy_of_a_builtin_for_the_next_one_to_replace(request):
    def copies():
        return sum(type(each) is types.BuiltinFunctionType for each in gc.get_referrers(time))

    simulated(spawning(int))  # it imports modules
    request.addfinalizer(gc.enable)
    gc.disable()
    before = copies()
    simulated(spawning(int))
    assert copies() <= before
