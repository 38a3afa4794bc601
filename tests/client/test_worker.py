"""An interrupted call takes effect before its caller goes on, or never."""

import threading

import pytest

from kvstore.client import worker
from tests.client.peers import WAIT_S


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
