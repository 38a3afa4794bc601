"""Work in executors behaves as it does on real threads, or is refused by name."""

import asyncio
import concurrent.futures
import contextlib
import contextvars
import inspect
import queue
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import pytest

from kvstore.client import Client
from tests.testing.simulation.once import failure, simulated

STEP_S = 0.02
WAIT_S = 30
EARLY_POOL, EARLY_LOCK, EARLY_CONDITION = (
    ThreadPoolExecutor(1),
    threading.Lock(),
    threading.Condition(),
)
EARLY_QUEUE = queue.Queue()
TENANT = contextvars.ContextVar("tenant", default="unset")


class Settings(threading.local):
    def __init__(self, size, *, unit):
        self.size, self.unit, self.seen = size, unit, []

    @property
    def text(self):
        return f"{self.size} {self.unit}"

    @text.setter
    def text(self, text):
        self.size, self.unit = text.split()


EARLY_SETTINGS = Settings(1, unit="kB")
CASES = []


def case(function):
    CASES.append(function)
    return function


async def in_threads(*functions):
    with ThreadPoolExecutor(len(functions)) as pool:
        loop = asyncio.get_running_loop()
        return await asyncio.gather(*(loop.run_in_executor(pool, each) for each in functions))


async def most_at_once(guard, allowed, pool=None):
    inside, counts, full = [], [], threading.Barrier(allowed)

    def job():
        with guard:
            inside.append(1)
            full.wait(WAIT_S)
            time.sleep(STEP_S)
            counts.append(len(inside))
            full.wait(WAIT_S)
            inside.pop()

    loop = asyncio.get_running_loop()
    await asyncio.gather(*(loop.run_in_executor(pool, job) for _ in range(2 * allowed)))
    return max(counts)


@case
async def pools_have_their_sizes():
    free, usual = contextlib.nullcontext(), ThreadPoolExecutor()._max_workers
    sizes = [await most_at_once(free, 1, EARLY_POOL), await most_at_once(free, usual)]
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2))
    return [*sizes, await most_at_once(free, 2)]


@case
async def locks_exclude():
    guards = (threading.Lock(), threading.RLock(), EARLY_LOCK, EARLY_CONDITION)
    return [await most_at_once(g, 1) for g in guards], await most_at_once(threading.Semaphore(2), 2)


@case
async def only_the_holder_takes_an_rlock_again_or_releases_it():
    lock = threading.RLock()

    def other():
        with pytest.raises(RuntimeError):
            lock.release()
        return lock.acquire(False), lock.acquire(timeout=STEP_S)

    with lock, lock:
        return await asyncio.to_thread(other)


@case
async def a_condition_frees_its_lock_while_it_waits():
    items = []

    def take():
        with EARLY_CONDITION, EARLY_CONDITION:
            items.append("asked")
            EARLY_CONDITION.notify()
            return EARLY_CONDITION.wait_for(lambda: "given" in items), EARLY_CONDITION.wait(STEP_S)

    def give():
        EARLY_CONDITION.acquire()
        EARLY_CONDITION.wait_for(lambda: items)
        items.append("given")
        EARLY_CONDITION.notify()
        EARLY_CONDITION.release()

    return await in_threads(take, give), items


@case
async def queues_hand_over_and_time_out():
    async def through(line):
        def take():
            got = list(iter(line.get, None))
            with pytest.raises(queue.Empty):
                line.get(timeout=STEP_S)
            return got

        return await in_threads(take, lambda: [line.put(each) for each in (1, 2, 3, None)])

    return [await through(line) for line in (queue.Queue(1), queue.SimpleQueue(), EARLY_QUEUE)]


@case
async def each_thread_has_its_identity_and_its_locals():
    plain, fresh, both = threading.local(), Settings(2, unit="MB"), threading.Barrier(2)
    plain.name = "main"

    def job(name):
        before = hasattr(plain, "name"), EARLY_SETTINGS.text, fresh.text
        plain.name, fresh.text = name, f"{name} GB"
        EARLY_SETTINGS.seen.append(name)
        both.wait(WAIT_S)
        me = threading.current_thread()
        assert me is not threading.main_thread() and me.ident == threading.get_ident()
        return me.ident, (before, vars(plain), fresh.size, EARLY_SETTINGS.seen)

    seen = dict(await in_threads(lambda: job("a"), lambda: job("b")))
    return len({*seen, threading.get_ident()}), list(seen.values()), plain.name, fresh.text


@case
def a_worker_is_initialized_once_and_keeps_its_state():
    local = threading.local()

    def job(number):
        local.seen.append(number)
        before, _ = TENANT.get(), TENANT.set(number)
        return threading.current_thread().name, list(local.seen), before

    with ThreadPoolExecutor(1, "db", lambda: setattr(local, "seen", [])) as pool:
        results = [pool.submit(job, 1).result(), *pool.map(job, [2, 3])]
    with pytest.raises(RuntimeError, match="after shutdown"):
        pool.submit(int)
    return results


@case
async def a_job_goes_on_after_a_timeout_but_one_in_the_queue_is_dropped():
    written, loop = [], asyncio.get_running_loop()
    began, go = asyncio.Event(), threading.Event()

    def slow():
        loop.call_soon_threadsafe(began.set)
        written.append(go.wait(WAIT_S))

    jobs = [loop.run_in_executor(EARLY_POOL, job) for job in (slow, written.clear)]
    await began.wait()
    for job in jobs:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(job, STEP_S)
    go.set()
    return await loop.run_in_executor(EARLY_POOL, written.copy)


@case
async def a_coroutine_that_waits_for_a_thread_blocks_its_loop():
    lock, order, loop = threading.RLock(), [], asyncio.get_running_loop()
    taken, go = asyncio.Event(), threading.Event()

    def job():
        with lock:
            loop.call_soon_threadsafe(taken.set)
            go.wait(WAIT_S)
            time.sleep(STEP_S)
            order.append("job")

    with ThreadPoolExecutor(1) as pool:
        loop.run_in_executor(pool, job)
        await taken.wait()
        loop.call_soon(order.append, "callback")
        go.set()
        with lock:
            order.append("coroutine")
        pool.submit(lambda: order.append(time.sleep(STEP_S) or "last job"))
    await asyncio.sleep(STEP_S)
    return order


@case
def so_it_does_in_asyncio_run():
    return asyncio.run(a_coroutine_that_waits_for_a_thread_blocks_its_loop())


@case
def asyncio_run_waits_for_its_jobs_and_the_clean_up_of_its_tasks():
    done, began = [], threading.Event()

    async def background():
        try:
            await asyncio.to_thread(lambda: (began.set(), time.sleep(STEP_S), done.append("job")))
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            done.append("task")

    async def main():
        task = asyncio.create_task(background())
        await asyncio.to_thread(began.wait)
        return task

    return asyncio.run(main()).cancelled(), sorted(done)


@case
async def a_thread_has_no_loop_until_it_runs_its_own():
    outer = asyncio.get_running_loop()

    async def inner():
        return asyncio.get_running_loop() is outer, len(asyncio.all_tasks()), threading.get_ident()

    def job():
        with pytest.raises(RuntimeError):
            asyncio.get_running_loop()
        *seen, ident = asyncio.run(inner())
        back = asyncio.run_coroutine_threadsafe(inner(), outer).result()
        return seen, ident == threading.get_ident(), back[:2], TENANT.get()

    TENANT.set("copied")
    return await asyncio.to_thread(job)


@case
def a_runner_keeps_its_tasks_still_between_runs():
    ticks = []

    async def tick():
        while True:
            ticks.append(await asyncio.sleep(STEP_S / 4))

    with asyncio.Runner() as runner:
        task = runner.get_loop().create_task(tick())
        runner.run(asyncio.sleep(STEP_S))
        ticks.clear()
        time.sleep(STEP_S)
        between = len(ticks)
        runner.run(asyncio.sleep(STEP_S))
    return between, bool(ticks), task.cancelled()


@case
def a_loop_runs_until_it_is_stopped():
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.call_later(STEP_S, loop.stop)
        loop.run_forever()
        return loop.run_until_complete(asyncio.sleep(0, "again")), loop.is_running()


@case
def futures_time_out_and_complete():
    go = threading.Event()
    with ThreadPoolExecutor(2) as pool:
        slow, bad = pool.submit(go.wait), pool.submit(int, "x")
        with pytest.raises(TimeoutError):
            slow.result(STEP_S)
        first = next(concurrent.futures.as_completed([slow, bad]))
        go.set()
    return first is bad, type(bad.exception()), slow.result()


@case
def anyio_runs_tasks_and_threads():
    anyio = pytest.importorskip("anyio")
    done = []

    async def work():
        await anyio.to_thread.run_sync(lambda: anyio.from_thread.run(anyio.sleep, STEP_S))
        done.append("thread")

    async def main():
        async with anyio.create_task_group() as group:
            group.start_soon(work)
            with anyio.move_on_after(STEP_S):
                await anyio.sleep_forever()
        return done

    return anyio.run(main)


def in_a_process(function, *args):
    async def body(sim):
        return await sim.spawn("program", function, *args)

    return body


@pytest.mark.medium
@pytest.mark.parametrize("program", CASES)
def test_a_program_with_threads_has_the_same_result_as_in_reality(program):
    real = asyncio.run(program()) if inspect.iscoroutinefunction(program) else program()
    assert simulated(in_a_process(program), [1, 2]) == [real, real]


def test_a_process_ends_only_after_its_jobs():
    async def program():
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(asyncio.to_thread(late), 1)

    def late():
        time.sleep(5)
        with Client() as etcd:
            etcd.put("late", "written")

    async def body(sim):
        await sim.spawn("program", program)
        return await sim.async_client().value("late")

    assert simulated(body) == ["written"]


def test_a_real_thread_keeps_its_own_locals_and_locks_during_a_simulation():
    asked, answers = queue.SimpleQueue(), queue.SimpleQueue()

    def real():
        asked.get()
        EARLY_SETTINGS.text = "5 TB"
        del EARLY_SETTINGS.seen
        answers.put((vars(EARLY_SETTINGS), EARLY_CONDITION.acquire(False)))

    async def body(sim):
        with EARLY_CONDITION:
            asked.put(None)
            return answers.get(timeout=WAIT_S), EARLY_SETTINGS.text

    (thread := threading.Thread(target=real)).start()
    assert simulated(body) == [(({"size": "5", "unit": "TB"}, False), "1 kB")]
    thread.join()


def test_a_function_that_asks_whether_a_loop_runs_finds_none():
    def program():
        try:
            return asyncio.get_running_loop()
        except RuntimeError:
            return asyncio.run(asyncio.sleep(1, "its own"))

    assert simulated(in_a_process(program)) == ["its own"]


def test_the_test_itself_may_wait_for_its_threads_and_inject_faults_in_them():
    async def body(sim):
        await asyncio.to_thread(sim.kill, "leader")
        sim.heal()
        return await a_coroutine_that_waits_for_a_thread_blocks_its_loop()

    assert simulated(body) == [["job", "coroutine", "last job", "callback"]]


def test_a_pool_of_processes_works_on_copies():
    def program():
        items = [1]
        with ProcessPoolExecutor(1) as pool:
            return pool.submit(list.pop, items).result(), items

    assert simulated(in_a_process(program)) == [(1, [1])]


def test_the_test_can_stop_a_process_with_an_event_and_wait_for_another():
    async def body(sim):
        stop, stopped = threading.Event(), threading.Event()
        sim.spawn("program", lambda: stop.wait() and stopped.set())
        early = stopped.wait(1)
        stop.set()
        return early, stopped.wait(1)

    assert simulated(body) == [(False, True)]


def test_a_coroutine_that_blocks_in_the_step_that_starts_the_first_thread_is_refused():
    async def program():
        EARLY_POOL.submit(time.sleep, 1).result()

    _, text = failure(in_a_process(program))
    assert text.startswith(__file__)
    assert "a blocking wait in a coroutine cannot be simulated" in text


@pytest.mark.parametrize("kind", [threading.Lock, threading.RLock])
def test_a_lock_never_makes_one_process_wait_for_another(kind):
    lock = kind()

    def program():
        with lock:
            time.sleep(10)

    async def body(sim):
        began = time.monotonic()
        await asyncio.gather(sim.spawn("a", program), sim.spawn("b", program))
        return round(time.monotonic() - began)

    if kind is threading.RLock:
        assert simulated(body) == [10]
    else:
        assert "a threading.Lock that two processes share cannot be" in failure(body)[1]
    assert lock.acquire(False)
