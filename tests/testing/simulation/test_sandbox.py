"""Clocks and randomness are virtual however they were imported, and nothing else escapes."""

import asyncio
import contextlib
import contextvars
import datetime
import os
import queue
import random
import secrets
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
import uuid
from random import random as imported_random
from time import monotonic, sleep
from unittest import mock

import grpc
import pytest

from kvstore.client import Client
from kvstore.testing.simulation import patching
from tests.testing.simulation.once import failure, simulated

EARLY_NOW, EARLY_GENERATOR = datetime.datetime.now, random.Random()
with mock.patch.dict("os.environ", clear=True):  # the client may refuse the developer's variables
    EARLY_CLIENT = Client()
OTHER_GENERATOR = random.Random()
HOUR = 3600

CLOCKS = {
    "time": time.time,
    "imported": monotonic,
    "in nanoseconds": lambda: time.time_ns() / 1e9,
    "perf_counter": time.perf_counter,
    "clock_gettime": lambda: time.clock_gettime(time.CLOCK_REALTIME),
    "default argument": lambda clock=time.monotonic: clock(),
    "now": lambda: datetime.datetime.now(datetime.UTC).timestamp(),
    "today": lambda: datetime.datetime.today().timestamp(),
    "bound early": lambda: EARLY_NOW().timestamp(),
    "localtime": lambda: time.mktime(time.localtime()),
    "strftime": lambda: int(time.strftime("%s")),
    "event loop": lambda: asyncio.new_event_loop().time(),
}
RANDOM_SOURCES = {
    "random": random.random,
    "imported": imported_random,
    "new generator": lambda: random.Random().random(),
    "generator made early": EARLY_GENERATOR.random,
    "another one": OTHER_GENERATOR.random,
    "seeded without a seed": lambda: random.seed() or random.random(),
    "system": lambda: random.SystemRandom().random(),
    "secrets": secrets.token_hex,
    "uuid1": uuid.uuid1,
    "uuid4": uuid.uuid4,
    **{name: getattr(uuid, name) for name in ("uuid6", "uuid7") if hasattr(uuid, name)},
    "temporary folder": tempfile.mkdtemp,
    "temporary name": tempfile.mktemp,
    "urandom": lambda: os.urandom(8),
}


def in_a_process(function):
    async def body(sim):
        return await sim.spawn("program", function)

    return body


def test_every_clock_follows_virtual_time():
    def program():
        before = {name: clock() for name, clock in CLOCKS.items()}
        sleep(20)
        threading.Event().wait(10)
        return before, {name: clock() - before[name] for name, clock in CLOCKS.items()}

    first, second = simulated(in_a_process(program), [1, 1])
    assert first == second
    assert first[1] == pytest.approx(dict.fromkeys(CLOCKS, 30), abs=1.5)


def test_all_randomness_repeats_with_the_seed_and_differs_with_another():
    def program():
        return {name: draw() for name, draw in RANDOM_SOURCES.items()}

    first, other, again = simulated(in_a_process(program), [1, 2, 1])
    assert first == again
    assert len(set(first.values())) == len(RANDOM_SOURCES)
    assert [name for name in RANDOM_SOURCES if first[name] == other[name]] == []


def test_a_uuid_holds_the_virtual_time_and_leaves_none_behind():
    def program():
        return uuid.uuid1(), uuid.uuid1(), time.time()

    def seconds(made):
        return (made.time - 0x01B21DD213814000) / 1e7

    [(first, second, now)] = simulated(in_a_process(program))
    assert first.time < second.time
    assert seconds(first) == pytest.approx(now, abs=0.001)
    assert seconds(uuid.uuid1(node=1)) == pytest.approx(time.time(), abs=HOUR)


def test_a_process_inherits_no_context_variables_but_the_test_has_those_of_its_fixtures():
    tenant = contextvars.ContextVar("tenant", default="unset")

    async def read():
        return tenant.get()

    async def body(sim):
        return tenant.get(), await sim.spawn("a", read), await sim.spawn("b", tenant.get)

    tenant.set("fixture")
    assert simulated(body) == [("fixture", "unset", "unset")]


def test_other_threads_and_later_code_have_the_real_clocks_and_randomness():
    asked, state = queue.SimpleQueue(), random.getstate()
    answers = queue.SimpleQueue()
    thread = threading.Thread(target=lambda: [asked.get(), answers.put(time.time())])
    thread.start()

    async def body(sim):
        asked.put(None)
        return answers.get(), time.time()

    before = time.time()
    [(theirs, ours)] = simulated(body)
    thread.join()
    assert before <= theirs <= time.time() <= datetime.datetime.now().timestamp() + 1
    assert abs(ours - theirs) > HOUR
    assert random.getstate() == state
    assert type(time.monotonic.__self__) is type(time)


def test_the_seed_decides_which_process_runs_first():
    async def body(sim):
        order = []

        async def note(name):
            order.append(name)

        await asyncio.gather(*(sim.spawn(name, note, name) for name in "abc"))
        return tuple(order)

    assert len(set(simulated(body, range(6)))) > 2


def test_a_client_that_was_made_at_import_time_works_in_every_process_and_seed():
    async def body(sim):
        for name in "ab":
            await sim.spawn(name, EARLY_CLIENT.update, "n", lambda n: str(int(n or 0) + 1))
        return await sim.async_client().value("n")

    assert simulated(body, [1, 2]) == ["2", "2"]


def test_a_main_function_may_run_its_own_event_loop():
    async def main():
        await asyncio.to_thread(time.sleep, 5)
        return "done"

    assert simulated(in_a_process(lambda: asyncio.run(main()))) == ["done"]


@pytest.mark.medium
def test_a_task_that_polls_without_sleeping_lets_time_pass():
    async def body(sim):
        end = monotonic() + 1
        while monotonic() < end:
            await asyncio.sleep(0)
        return True

    assert simulated(body) == [True]


ESCAPES = {
    "a thread": lambda: threading.Thread(target=int).start(),
    "a thread ": lambda: threading.Timer(1, int).start(),
    "a socket": lambda: socket.socket(),
    "looking up a host": lambda: urllib.request.urlopen("http://127.0.0.1:1"),
    "another process": lambda: subprocess.run(["true"]),
    "another process ": lambda: os.system("true"),
    "a signal": lambda: os.kill(os.getpid(), 0),
    "grpcio's blocking channel": lambda: grpc.insecure_channel("127.0.0.1:1"),
}


@pytest.mark.medium
@pytest.mark.parametrize("what", ESCAPES)
def test_an_escape_fails_the_run_at_its_line_even_if_it_is_caught(what):
    def program():
        with contextlib.suppress(Exception):
            ESCAPES[what]()

    _, text = failure(in_a_process(program))
    line = ESCAPES[what].__code__.co_firstlineno
    assert text.startswith(f"{__file__}:{line}: {what.strip()} cannot be simulated; ")


def test_a_function_that_another_tool_has_wrapped_is_replaced_and_restored():
    """coverage wraps `os._exit` in this way."""
    system, commands = os.system, []

    def wrapped(command):
        commands.append(command)
        return system(command)

    with patching.function(wrapped, lambda original: lambda command: original(f"{command}; :")):
        assert wrapped("false") == 0
    assert wrapped("false") != 0
    assert commands == ["false; :", "false"]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("call", "remedy"),
    [
        (lambda: time.sleep(1), "use await asyncio.sleep"),
        (lambda: Client().get("k"), "use AsyncClient"),
        (lambda: asyncio.open_connection("127.0.0.1", 1), "fake other services"),
        (lambda: asyncio.create_task(asyncio.open_connection("127.0.0.1", 1)), "fake other"),
    ],
)
def test_a_coroutine_that_would_block_is_told_the_remedy(call, remedy):
    async def program():
        await call()

    _, text = failure(in_a_process(program))
    assert text.startswith(__file__)
    assert remedy in text.splitlines()[0]
