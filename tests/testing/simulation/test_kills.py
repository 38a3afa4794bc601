"""A kill frees what the system would free, and none of the process's code runs afterwards."""

import asyncio
import atexit
import contextlib
import fcntl
import gc
import gzip
import os
import queue
import sqlite3
import tempfile
import threading
import time
import weakref

import pytest

from kvstore.system.files import HAS_OPEN_FILE_LOCKS
from tests.testing.simulation.once import simulated

WAYS = ["coroutine", "function", "thread", "asyncio.run", "blocked loop"]


def holding(way, hold, *args):
    """Return a program that stays inside the context manager `hold(*args)`."""

    async def coroutine():
        with hold(*args):
            await asyncio.sleep(100)

    def function():
        with hold(*args):
            time.sleep(100)

    async def thread():
        await asyncio.to_thread(function)

    async def blocked():
        await asyncio.to_thread(int)
        with hold(*args):
            threading.Event().wait(100)

    programs = [coroutine, function, thread, lambda: asyncio.run(coroutine()), blocked]
    return programs[WAYS.index(way)]


def killed(program):
    async def body(sim):
        sim.spawn("w", program)
        await asyncio.sleep(1)
        sim.kill("w")
        await asyncio.sleep(1)

    simulated(body)
    gc.collect()


@contextlib.contextmanager
def flock(path):
    with open(path, "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield


@contextlib.contextmanager
def lockf(path):
    descriptor = os.open(path, os.O_CREAT | os.O_RDWR)
    try:
        fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def transaction(path):
    with contextlib.closing(sqlite3.connect(path, timeout=0, isolation_level=None)) as database:
        database.execute("BEGIN EXCLUSIVE")
        database.execute("CREATE TABLE never_committed AS SELECT 1 UNION SELECT 2 UNION SELECT 3")
        rows = database.execute("SELECT * FROM never_committed")
        with contextlib.closing(rows):
            yield


@contextlib.contextmanager
def global_lock(_, lock=threading.Lock()):  # noqa: B008
    assert lock.acquire(False)
    try:
        yield
    finally:
        lock.release()


@pytest.mark.medium
@pytest.mark.parametrize("way", ["coroutine", "thread"])
@pytest.mark.parametrize("hold", [flock, lockf, transaction, global_lock])
def test_the_next_incarnation_and_seed_get_the_locks_of_a_killed_process(hold, way, tmp_path):
    taken = []

    @contextlib.contextmanager
    def counted():
        with hold(tmp_path / "file"):
            yield taken.append(True)

    async def body(sim):
        sim.spawn("w", holding(way, counted))
        await asyncio.sleep(1)
        sim.restart("w")
        await asyncio.sleep(1)

    simulated(body, [1])
    descriptors = len(os.listdir("/dev/fd"))
    simulated(body, [2])
    assert len(taken) == 4
    assert len(os.listdir("/dev/fd")) <= descriptors


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
def test_a_process_waits_for_a_file_lock_until_its_holder_is_killed(lock, tmp_path):
    if lock is fcntl.lockf and not HAS_OPEN_FILE_LOCKS:
        pytest.skip("this Python has no F_OFD_SETLK")

    def program(seconds):
        with open(tmp_path / "file", "w") as file:
            lock(file, fcntl.LOCK_EX)
            time.sleep(seconds)

    async def body(sim):
        sim.spawn("holder", program, 100)
        await asyncio.sleep(1)
        waiter = sim.spawn("waiter", program, 0)
        await asyncio.sleep(5)
        early = waiter.finished
        sim.kill("holder")
        await waiter
        return early

    assert simulated(body) == [False]


@pytest.mark.medium
@pytest.mark.parametrize("way", WAYS)
def test_a_kill_loses_what_was_not_flushed(way, tmp_path):
    @contextlib.contextmanager
    def write():
        with open(tmp_path / "plain", "w") as file, gzip.open(tmp_path / "packed", "wt") as packed:
            print("flushed", file=file, flush=True)
            file.write("lost")
            packed.write("lost")
            yield

    killed(holding(way, write))
    assert (tmp_path / "plain").read_text() == "flushed\n"
    assert (tmp_path / "packed").read_bytes() == b""


@pytest.mark.medium
@pytest.mark.parametrize("way", WAYS)
def test_no_clean_up_of_a_killed_process_ever_runs(way):
    ran, alive = [], []

    class Resource:
        def __init__(self):
            self.cycle, self.steps = self, self.generate()
            next(self.steps)
            alive.append(weakref.ref(self))
            weakref.finalize(self, ran.append, "finalize")
            atexit.register(self.__exit__)

        def generate(self):
            try:
                yield
            finally:
                ran.append("generator")

        def __enter__(self):
            return self

        def __exit__(self, *_):
            ran.append("__exit__")

        def __del__(self):
            ran.append("__del__")

    @contextlib.contextmanager
    def hold():
        try:
            with Resource():
                yield
        except BaseException:
            ran.append("except")
            raise

    killed(holding(way, hold))
    gc.collect()
    assert ran == []
    assert [each() for each in alive] == [None]


def test_what_a_killed_process_shares_with_others_stays_usable(tmp_path):
    line, numbers, shared = queue.Queue(), (number for number in range(9)), {}

    def program():
        if not shared:
            shared["log"] = open(tmp_path / "log", "a")  # noqa: SIM115
        print(next(numbers), file=shared["log"], flush=True)
        return line.get()

    async def body(sim):
        process = sim.spawn("w", program)
        await asyncio.sleep(1)
        sim.restart("w")
        await asyncio.sleep(1)
        line.put("job")
        return await process

    assert simulated(body, [1, 2]) == ["job", "job"]
    shared["log"].close()
    assert (tmp_path / "log").read_text().split() == ["0", "1", "2", "3"]


def test_a_temporary_folder_outlasts_a_kill_but_not_the_seed():
    folders = []

    def program():
        with tempfile.TemporaryDirectory() as folder:
            folders.append(folder)
            time.sleep(100)

    async def body(sim):
        sim.spawn("w", program)
        await asyncio.sleep(1)
        sim.kill("w")
        return list(map(os.path.isdir, folders))

    assert simulated(body) == [[True]]
    assert not os.path.exists(folders[0])


@pytest.mark.medium
@pytest.mark.parametrize("way", WAYS)
def test_a_process_that_lives_until_the_end_cleans_up_for_the_next_seed(way):
    ran = []

    def hold():
        stack = contextlib.ExitStack()
        stack.callback(ran.append, "clean-up")
        return stack

    async def body(sim):
        sim.spawn("w", holding(way, hold))
        await asyncio.sleep(1)

    simulated(body)
    assert ran == ["clean-up"]
