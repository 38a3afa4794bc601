"""An interrupted call takes effect before its caller goes on, or never. Waiting is cheap."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.client import green, worker, worker_pool
from tests.client.peers import WAIT_S, eventually


def test_a_job_that_is_interrupted_before_its_worker_begins_never_runs():
    interrupted, ended, effects = threading.Event(), threading.Event(), []

    class Late(worker.Job):
        def start(self):
            super().start()
            raise KeyboardInterrupt

        def _run(self):
            interrupted.wait(WAIT_S)
            super()._run()
            ended.set()

    with pytest.raises(KeyboardInterrupt):
        Late(lambda: effects.append("closed")).result()
    interrupted.set()
    assert ended.wait(WAIT_S)
    assert effects == []


def test_a_job_that_has_begun_ends_before_its_caller_sees_the_interrupt(monkeypatch):
    monkeypatch.setattr(worker, "ENDING_S", WAIT_S)
    begun, cancelled, effects = threading.Event(), threading.Event(), []

    class Begun(worker.Job):
        def start(self):
            super().start()
            begun.wait(WAIT_S)
            raise KeyboardInterrupt

    def work():
        worker.on_cancel(cancelled.set)
        begun.set()
        effects.append(cancelled.wait(WAIT_S))

    with pytest.raises(KeyboardInterrupt):
        Begun(work).result()
    assert effects == [True]


def test_a_worker_ends_if_its_caller_is_interrupted_before_it_hands_over_the_job(monkeypatch):
    monkeypatch.setattr(worker_pool, "IDLE_S", 10 * WAIT_S)
    thread = worker.call(threading.current_thread)
    assert worker_pool._take_idle(os.getpid()).thread is thread
    thread.join(WAIT_S)
    assert not thread.is_alive()


def test_an_error_that_the_program_keeps_does_not_keep_its_worker_alive(monkeypatch):
    monkeypatch.setattr(worker_pool, "IDLE_S", 0.01)

    def fail():
        raise ValueError(threading.current_thread())

    with pytest.raises(ValueError, match="worker") as kept:
        worker.call(fail)
    (thread,) = kept.value.args
    thread.join(WAIT_S)
    assert not thread.is_alive()


def test_the_wake_ups_of_waiting_threads_do_not_grow_with_their_number(monkeypatch):
    callers, end, sleeps_s = 40, threading.Event(), {}

    def acquire(lock, timeout_s, acquire=green.acquire):
        sleeps_s[threading.get_ident()] = timeout_s
        acquire(lock, timeout_s)

    def is_within_limit():
        wake_ups_per_s = sum(1 / each for each in sleeps_s.copy().values())
        return len(sleeps_s) == callers and wake_ups_per_s <= worker.WAKE_UPS_PER_S

    monkeypatch.setattr(green, "acquire", acquire)
    with ThreadPoolExecutor(callers) as pool:
        calls = [pool.submit(worker.call, end.wait) for _ in range(callers)]
        try:
            eventually(is_within_limit)
            assert worker.interrupt_s() == worker.INTERRUPT_S, "signals would be late"
        finally:
            end.set()
    assert all(call.result() for call in calls)
