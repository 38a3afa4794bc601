"""One budget for an iteration: classes get their shares, and jobs run round-robin."""

import asyncio
import time
from collections import Counter

import pytest

from kvstore.server.config.config import Config
from kvstore.server.scheduling.event_loop import EventLoop
from kvstore.server.scheduling.scheduler import (
    BUDGET_S,
    FLOODED_S,
    MIN_JOBS_S,
    QUIET_S,
    TIME_SLICE_S,
    WEIGHTS,
    Scheduler,
    Wakeup,
    Work,
)
from tests.server.scheduling.processor import Processor

STEP_S = 0.00001


def endless(processor, spent, name, step_s=STEP_S):
    def job():
        processor.now += step_s
        spent[name] += step_s
        return True

    return job


def test_the_budget_is_a_small_part_of_a_heartbeat():
    assert Config().heartbeat_s >= 10 * BUDGET_S


def test_work_runs_at_once_for_half_of_the_budget():
    processor = Processor()
    processor.now = 0.49 * BUDGET_S
    assert processor.scheduler.has_time()
    processor.now = 0.5 * BUDGET_S
    assert not processor.scheduler.has_time()
    processor.scheduler.renew()
    assert processor.scheduler.has_time()


@pytest.mark.parametrize(
    ("work", "served", "at_once_s"),
    [
        (Work.REQUESTS, True, FLOODED_S),
        (Work.REQUESTS, False, BUDGET_S / 2),
        (Work.APPLYING, True, BUDGET_S / 2),
    ],
)
def test_only_a_client_that_asks_for_more_than_a_time_slice_shortens_iterations(
    work, served, at_once_s
):
    processor = Processor()
    processor.scheduler.submit(work, lambda: False, served=served)
    processor.scheduler.renew()
    processor.now = 0.9 * at_once_s
    assert processor.scheduler.has_time()
    processor.now = at_once_s
    assert not processor.scheduler.has_time()
    processor.iterate()
    processor.now += 0.49 * BUDGET_S
    assert processor.scheduler.has_time()


def test_classes_share_the_other_half_however_many_jobs_they_have():
    processor, spent = Processor(), Counter()
    for work in Work:
        for _ in range(1 + 100 * work):
            processor.scheduler.submit(work, endless(processor, spent, work))
    for _ in range(20):
        assert processor.iterate() <= BUDGET_S / 2 + len(Work) * STEP_S
    shares = [spent[work] / spent.total() for work in Work]
    assert shares == pytest.approx([weight / sum(WEIGHTS) for weight in WEIGHTS], rel=0.05)


@pytest.mark.parametrize("work", Work)
def test_a_class_that_waits_alone_gets_all_of_it(work):
    processor = Processor()
    processor.scheduler.submit(work, endless(processor, Counter(), work))
    assert processor.iterate() == pytest.approx(BUDGET_S / 2, abs=2 * STEP_S)


@pytest.mark.parametrize(
    ("input_s", "jobs_s"), [(0, MIN_JOBS_S), (BUDGET_S / 4, BUDGET_S / 4), (1.0, BUDGET_S / 2)]
)
def test_jobs_get_as_much_time_as_the_input_took(input_s, jobs_s):
    processor = Processor()
    processor.scheduler.submit(Work.REQUESTS, endless(processor, Counter(), "flood"))
    assert processor.iterate(input_s) == pytest.approx(jobs_s, abs=2 * STEP_S)


def test_a_step_that_overruns_takes_nothing_from_other_classes():
    processor, spent = Processor(), Counter()
    processor.scheduler.submit(Work.APPLYING, endless(processor, spent, "slow", 1.0))
    processor.scheduler.submit(Work.READS, endless(processor, spent, "reads"))
    processor.iterate()
    assert spent["slow"] == 1.0
    assert spent["reads"] >= BUDGET_S / 8


def test_jobs_of_a_class_get_equal_time_whatever_their_steps():
    processor, spent = Processor(), Counter()
    for name in range(1, 21):
        processor.scheduler.submit(
            Work.REQUESTS, endless(processor, spent, name, name * STEP_S / 4)
        )
    for _ in range(500):
        processor.iterate()
    assert max(spent.values()) < 1.3 * min(spent.values())


def test_a_new_job_passes_those_that_never_end_and_cannot_starve_them():
    processor, spent = Processor(), Counter()
    for _ in range(100):
        processor.scheduler.submit(Work.REQUESTS, endless(processor, spent, "old"), served=True)
    for name in range(1000):
        processor.scheduler.submit(Work.REQUESTS, endless(processor, spent, name))
    processor.iterate()
    assert spent[0] > 0
    assert spent["old"] == pytest.approx(TIME_SLICE_S, abs=2 * STEP_S)


def test_a_job_that_fails_does_not_stop_the_others():
    processor, spent = Processor(), Counter()
    processor.scheduler.submit(Work.APPLYING, lambda: 1 / 0)
    processor.scheduler.submit(Work.READS, endless(processor, spent, "reads"))
    with pytest.raises(ZeroDivisionError):
        processor.iterate()
    processor.iterate()
    assert spent["reads"] > 0


def test_a_wakeup_queues_its_job_once_and_again_if_the_last_step_asks_for_it():
    processor, steps = Processor(), []

    def job():
        steps.append(len(steps))
        if len(steps) == 1:
            wakeup.later()
        return False

    wakeup = Wakeup(processor.scheduler, Work.WATCHES, job)
    for _ in range(5):
        wakeup.later()
    processor.iterate()
    assert (steps, processor.due) == ([0, 1], [])


def test_tasks_that_are_ready_together_go_on_within_the_budget_and_in_order():
    went_on = []

    async def scenario():
        scheduler = Scheduler(lambda: len(went_on) * BUDGET_S / 20)

        async def one(number):
            await scheduler.turn()
            went_on.append(number)

        running = [asyncio.ensure_future(one(number)) for number in range(100)]
        await asyncio.sleep(0)
        running[50].cancel()
        while not all(task.done() for task in running):
            before = len(went_on)
            await asyncio.sleep(0)
            assert len(went_on) - before <= 11
        assert running[50].cancelled()

    asyncio.run(scenario())
    assert went_on == [number for number in range(100) if number != 50]


def test_the_loop_renews_the_budget_and_times_its_iterations():
    spent = [0.0]
    scheduler = Scheduler(lambda: spent[0])

    async def scenario():
        asyncio.get_running_loop().report_to(scheduler)
        spent[0] += BUDGET_S
        assert not scheduler.has_time()
        time.sleep(0.03)  # noqa: ASYNC251 (an iteration that is too long)
        await asyncio.sleep(0)
        assert scheduler.has_time()
        assert scheduler.iterations.total >= 0.03

    with asyncio.Runner(loop_factory=EventLoop) as runner:
        runner.run(scenario())


def test_a_member_is_quiet_some_time_after_input_unless_a_job_waits():
    processor = Processor()
    scheduler = processor.scheduler
    processor.now = 1.0
    assert not scheduler.is_quiet()  # a simulated loop reports no input
    scheduler.input_at = processor.now
    assert not scheduler.is_quiet()
    processor.now += 2 * QUIET_S
    assert scheduler.is_quiet()
    scheduler.submit(Work.READS, lambda: False)
    assert not scheduler.is_quiet()


def test_the_loop_reports_input_but_not_timers():
    scheduler = Scheduler()

    async def scenario():
        loop = asyncio.get_running_loop()
        loop.report_to(scheduler)
        before = time.perf_counter()
        loop.call_soon_threadsafe(lambda: None)  # writes to a socket of the loop
        await asyncio.sleep(0.001)
        arrived = scheduler.input_at
        assert before < arrived < time.perf_counter()
        await asyncio.sleep(0.001)
        assert scheduler.input_at == arrived

    with asyncio.Runner(loop_factory=EventLoop) as runner:
        runner.run(scenario())


def test_a_job_for_many_clients_goes_on_after_an_exception_but_not_after_two_in_a_row():
    processor, steps = Processor(), [KeyError, None, KeyError, KeyError, None]

    def job():
        if error := steps.pop(0):
            raise error
        return True

    Wakeup(processor.scheduler, Work.READS, job).later()
    for _ in range(3):
        with pytest.raises(KeyError):
            processor.iterate()
    assert (steps, processor.due) == ([None], [])
