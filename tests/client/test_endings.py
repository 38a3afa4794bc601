"""Closing finishes although it is cancelled, and work that ends without a close says so."""

import asyncio
import contextlib
import gc
import re
import threading

import anyio
import pytest

from kvstore.client import AsyncClient, Closed, LeaseLost, connection
from kvstore.client.threads import Threads
from tests.client.peers import WAIT_S, eventually

pytestmark = pytest.mark.medium
CAUSE_AND_REMEDY = "because its event loop .*; open it in a loop .*, or use Client"


@pytest.fixture
def etcd(shared_etcd):
    return AsyncClient(shared_etcd.endpoints, timeout_s=None, dial_timeout_s=WAIT_S)


def holders(shared_etcd):
    return shared_etcd.client().get("job/", prefix=True).count


async def cancel_all_other_tasks():
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


def test_a_client_closes_in_a_cancelled_scope_although_the_loop_then_ends(
    shared_etcd, etcd, monkeypatch
):
    monkeypatch.setattr(connection, "FRESH_S", 0)  # as after a pause, a check precedes each call
    monkeypatch.setattr("kvstore.client.tasks.ENDING_S", WAIT_S)

    async def main():
        with anyio.CancelScope() as scope:
            async with etcd, etcd.lock("job", ttl=600):
                scope.cancel()
                await anyio.sleep_forever()
        return scope.cancelled_caught

    assert asyncio.run(main())
    assert holders(shared_etcd) == 0
    assert etcd._connection.closed


def test_a_close_that_is_cancelled_in_an_outage_returns_and_finishes_later(shared_etcd, etcd):
    async def main():
        await etcd.lock("job", ttl=600)
        with shared_etcd.paused(0), pytest.raises(TimeoutError):
            await asyncio.wait_for(etcd.close(), 0.01)
        await asyncio.to_thread(eventually, lambda: etcd._connection.closed)

    asyncio.run(main())
    assert holders(shared_etcd) == 0


@pytest.fixture(params=["asyncio.run", "a loop that is closed without cancelling"])
def run_in_a_loop_that_ends(request):
    def run_and_close(coroutine):
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            loop.set_exception_handler(lambda *_: None)  # it would report the pending tasks
            return loop.run_until_complete(coroutine)

    yield asyncio.run if request.param == "asyncio.run" else run_and_close
    gc.collect()


def test_a_mirror_whose_loop_has_ended_raises_until_it_is_closed(
    shared_etcd, etcd, run_in_a_loop_that_ends
):
    shared_etcd.client().put("k", "old")
    mirror = run_in_a_loop_that_ends(etcd.mirror("k"))
    waiting = mirror.wait_for(lambda: False)
    for use in (lambda: mirror.get("k"), mirror.copy, mirror.__len__, lambda: asyncio.run(waiting)):
        with pytest.raises(Closed, match=CAUSE_AND_REMEDY):
            use()
    assert not mirror.connected
    asyncio.run(mirror.close())
    assert mirror["k"] == "old"
    asyncio.run(etcd.close())


def test_a_watcher_whose_loop_has_ended_raises(etcd, run_in_a_loop_that_ends):
    events = run_in_a_loop_that_ends(etcd.events("k"))
    with pytest.raises(Closed, match=CAUSE_AND_REMEDY):
        asyncio.run(events.poll())
    asyncio.run(etcd.close())


def test_a_lease_whose_loop_has_ended_is_lost(etcd, run_in_a_loop_that_ends):
    lease = run_in_a_loop_that_ends(etcd.lease(600))
    assert lease.lost
    with pytest.raises(LeaseLost, match=CAUSE_AND_REMEDY):
        asyncio.run(lease.renew())
    asyncio.run(etcd.close())


def test_a_registration_whose_loop_has_ended_warns_once(etcd, run_in_a_loop_that_ends, caplog):
    async def main():
        await (await etcd.register("closed")).close()
        return await etcd.register("open")

    registration = run_in_a_loop_that_ends(main())
    asyncio.run(registration.close())
    [message] = [each.getMessage() for each in caplog.records if each.name == "kvstore.client"]
    assert re.match(f"b'open' is no longer kept registered, {CAUSE_AND_REMEDY}", message)
    asyncio.run(etcd.close())


def test_a_mirror_whose_loop_is_only_stopped_answers_with_one_warning(shared_etcd, etcd, caplog):
    with asyncio.Runner() as runner:
        mirror = runner.run(etcd.mirror("k"))
        assert (mirror.get("k"), mirror.get("k")) == (None, None)
        assert caplog.text.count("may return old values") == 1
        with pytest.raises(RuntimeError, match="event loop that is not running"):
            asyncio.run(mirror.wait_for(lambda: False))
        shared_etcd.client().put("k", "new")
        assert runner.run(mirror.wait_for(lambda: "k" in mirror, WAIT_S))
        runner.run(etcd.close())


@pytest.mark.parametrize("closed", ["lock", "client"])
def test_after_all_tasks_are_cancelled_a_lock_is_lost_but_still_writes_and_is_released(
    shared_etcd, etcd, closed
):
    async def main():
        lock = await etcd.lock("job", ttl=600)
        await cancel_all_other_tasks()
        assert "has cancelled the client's tasks" in lock.lost.reason
        await lock.put("state", "saved at shutdown")
        await (lock if closed == "lock" else etcd).close()
        assert holders(shared_etcd) == 0
        await etcd.close()

    asyncio.run(main())


def test_work_whose_thread_is_ended_says_so(shared_etcd, monkeypatch):
    async def read(*_):
        raise SystemExit

    client = shared_etcd.client()
    mirror = client.mirror("k")
    events = client.events("k")
    lease = client.lease(8)
    ended = []
    monkeypatch.setattr(threading, "excepthook", ended.append)
    monkeypatch.setattr(Threads, "read", read)
    client.put("k", "last")
    assert lease.lost.wait(WAIT_S)
    assert "SystemExit() has ended its thread" in lease.lost.reason
    for use in (lambda: mirror.wait_for(lambda: False, WAIT_S), lambda: list(events)):
        with pytest.raises(Closed, match="has ended its thread; open it again"):
            use()
    eventually(lambda: len(ended) == 3)
