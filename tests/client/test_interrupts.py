"""Any thread of the program can be interrupted, and the collector can run in any thread."""

import _thread
import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc._channel
import pytest
from grpc._observability import get_plugin

from kvstore.client import Client, OutcomeUnknown, collector, green, unary, worker, worker_pool
from tests.client.drawn.faults import TimeLimit, in_thread, raise_in
from tests.client.drawn.operations import Owner, inside_of, started
from tests.client.peers import WAIT_S, eventually


@pytest.fixture
def no_collections():
    gc.collect()
    gc.disable()
    yield
    gc.enable()


class Finalized:
    def __init__(self, finalize):
        self._finalize = finalize

    def __del__(self):
        self._finalize()


def workers():
    return [each for each in threading.enumerate() if each.name == worker_pool.NAME]


def test_a_call_leaves_the_thread_of_the_program_and_stays_in_one_of_ours():
    def threads():
        return threading.current_thread(), worker.call(threading.current_thread)

    caller, called = in_thread(threads)
    assert caller is not called
    caller, called = worker.call(threads)
    assert caller is called


def test_workers_end_once_they_are_idle():
    all_busy = threading.Barrier(8)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(worker.call, [lambda: all_busy.wait(WAIT_S)] * 8))
    eventually(lambda: not workers())
    assert worker.call(lambda: "works") == "works"


def test_an_exception_that_is_sent_while_a_worker_starts_reaches_the_caller(monkeypatch):
    start = _thread.start_new_thread

    def start_and_interrupt(*arguments):
        monkeypatch.undo()
        start(*arguments)
        raise_in(threading.get_ident(), TimeLimit)

    ran = threading.Event()
    monkeypatch.setattr(_thread, "start_new_thread", start_and_interrupt)
    with pytest.raises(TimeLimit):
        green.spawn(ran.set)
    assert ran.wait(WAIT_S)


def test_only_the_thread_that_is_collecting_is_taken_for_the_collector(no_collections):
    seen = []
    Owner(Finalized(lambda: seen.extend([collector.is_running(), in_thread(collector.is_running)])))
    gc.collect()
    assert (seen, collector.is_running()) == ([True, False], False)


def test_the_collector_delegates_also_in_one_of_our_threads(no_collections):
    def collect():
        gc.collect()
        return threading.current_thread()

    called = []
    Owner(Finalized(lambda: called.append(worker.call(threading.current_thread))))
    assert [worker.call(collect)] != called != []


def test_the_collector_gives_up_on_a_call_that_needs_a_lock_of_its_thread(
    no_collections, monkeypatch
):
    monkeypatch.setattr(worker, "COLLECTOR_S", 0)
    lock = threading.Lock()
    ended = threading.Event()
    errors = []

    def call():
        with lock:
            ended.set()

    def finalize():
        with pytest.raises(OutcomeUnknown, match="garbage collector") as raised:
            worker.call(call)
        errors.append(raised.type)

    Owner(Finalized(finalize))
    with lock:
        gc.collect()
    assert errors == [OutcomeUnknown]
    assert ended.wait(WAIT_S)


@pytest.mark.medium
@pytest.mark.parametrize("locking", [threading.Condition.__enter__, get_plugin.__wrapped__])
def test_a_finalizers_call_succeeds_although_its_thread_holds_a_lock_of_grpcio(
    shared_etcd, no_collections, monkeypatch, locking
):
    monkeypatch.setattr(worker, "COLLECTOR_S", WAIT_S)
    values = []

    def collect_under_the_lock(frame, event, _):
        if event == "return" and frame.f_code is locking.__code__:
            gc.collect()

    def call():
        sys.setprofile(collect_under_the_lock)
        client.get("k")
        sys.setprofile(None)

    with Client(shared_etcd.endpoints, timeout_s=WAIT_S, dial_timeout_s=WAIT_S) as client:
        client.put("k", "v")
        Owner(Finalized(lambda: values.append(client.value("k"))))
        worker.call(call)
    assert values == ["v"]
    assert client._async._connection._for_finalizers[False].closed


@pytest.mark.medium
def test_the_collector_does_not_wait_for_the_release_of_a_lock(
    shared_etcd, no_collections, monkeypatch
):
    monkeypatch.setattr(worker, "COLLECTOR_S", 10 * WAIT_S)
    client = shared_etcd.client(timeout_s=None, dial_timeout_s=10 * WAIT_S)
    Owner(started(inside_of(client.lock("job", ttl=600))))
    with shared_etcd.paused(0):
        gc.collect()
    client.lock("job", timeout_s=WAIT_S)


@pytest.mark.medium
def test_a_closed_watch_leaves_no_finalizer_of_ours_that_could_swallow_an_interrupt(
    shared_etcd, no_collections
):
    with Client(shared_etcd.endpoints, dial_timeout_s=WAIT_S) as client:
        client.events("k").close()
    files = []
    sys.setprofile(
        lambda frame, event, _: event == "call" and files.append(frame.f_code.co_filename)
    )
    gc.collect()
    sys.setprofile(None)
    assert not [name for name in files if "/kvstore/client/" in name]


@pytest.mark.medium
def test_a_time_limit_ends_a_threads_wait_for_a_lock_and_leaves_no_contender(shared_etcd):
    client = shared_etcd.client()
    client.lock("job", ttl=600)
    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(threading.get_ident).result()
        waiting = pool.submit(client.lock, "job", ttl=600)
        eventually(lambda: client.get("job/", prefix=True).count == 2)
        raise_in(thread, TimeLimit)
        assert isinstance(waiting.exception(WAIT_S), TimeLimit)
    eventually(lambda: client.get("job/", prefix=True).count == 1)


@pytest.mark.medium
def test_the_programs_own_code_runs_in_the_thread_that_called_the_client(shared_etcd):
    threads = set()

    def note(*_):
        threads.add(threading.current_thread())
        return "value"

    def use():
        with Client(shared_etcd.endpoints, timeout_s=WAIT_S, dial_timeout_s=WAIT_S) as client:
            client.update("k", note)
            client.mirror("k").wait_for(note)
        return threading.current_thread()

    assert {in_thread(use)} == threads


@pytest.mark.medium
@pytest.mark.parametrize("change", ["none", "a tracer's patch", "another signature"])
def test_a_call_is_a_future_only_if_grpcio_is_not_as_we_know_it(shared_etcd, monkeypatch, change):
    kind = grpc._channel._UnaryUnaryMultiCallable
    client = shared_etcd.client()
    client.put("k", "v")
    futures = []
    future = kind.future
    monkeypatch.setattr(kind, "future", lambda *a, **k: futures.append(a) or future(*a, **k))
    if change == "a tracer's patch":
        monkeypatch.setattr(kind, "__call__", lambda *_, **__: None)
    elif change == "another signature":
        monkeypatch.setattr(unary, "_NO_FLAGS", "not a number")
    assert client.value("k") == "v"
    assert bool(futures) == (change != "none")
