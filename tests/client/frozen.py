"""A program that uses both clients while time is frozen. It prints "done" if all went well.

It runs in a process of its own, so that it can freeze time before it imports kvstore, and so that
no other test runs with freezegun loaded. The member must delay calls under "slow/".
"""

import argparse
import contextlib
import faulthandler
import importlib
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

TTL_S = 8
SHORT_S = 0.3
HANG_S = 120
DATES = ("1970-01-01", "2001-02-03", "2091-02-03")


def freezer(library, date, tick):
    """Return a context manager whose value has `move_to`."""
    moment = datetime.fromisoformat(date).replace(tzinfo=UTC)
    if library == "freezegun":
        return importlib.import_module("freezegun").freeze_time(moment, tick=tick)
    return importlib.import_module("time_machine").travel(moment, tick=tick)


def real_seconds():
    return time.clock_gettime(time.CLOCK_MONOTONIC)


@contextlib.contextmanager
def not_early():
    began = real_seconds()
    yield
    assert real_seconds() - began >= SHORT_S * 0.9


def use(client, name, lock):
    from kvstore.client import LockTimeout, OutcomeUnknown
    from kvstore.pb import rpc_pb2

    with client.events(f"{name}/k") as events, client.mirror(f"{name}/k") as mirror:
        with not_early():
            assert events.poll(SHORT_S) is None
        lock.put(f"{name}/k", "1")
        assert next(events).value == client.value(f"{name}/k") == "1"
        with not_early():
            assert not mirror.wait_for(lambda: False, SHORT_S)
    with not_early(), pytest.raises(OutcomeUnknown, match="Deadline"):
        client.call("KV/Put", rpc_pb2.PutRequest(key=b"slow/k"), SHORT_S)
    with not_early():
        assert not lock.lost.wait(SHORT_S)
    client.semaphore(f"{name}/semaphore", 1)
    client.election(f"{name}/election").campaign("first")
    for wait in (
        lambda: client.lock(name, timeout_s=SHORT_S),
        lambda: client.semaphore(f"{name}/semaphore", 1, timeout_s=SHORT_S),
        lambda: client.election(f"{name}/election").campaign("second", timeout_s=SHORT_S),
        lambda: client.barrier(f"{name}/barrier", 2, timeout_s=SHORT_S),
        lambda: client.queue(f"{name}/queue").claim(timeout_s=SHORT_S),
    ):
        with not_early(), pytest.raises(LockTimeout):
            wait()
    with client.register(f"{name}/service", "up"):
        client.delete(f"{name}/service")
        while client.value(f"{name}/service") != "up":
            time.sleep(0.05)
    assert b"".join(part.blob for part in client.snapshot())


def wait_for_renewal(client, lock):
    """Return once the member reports more time left than it did before."""
    least = TTL_S
    while (left := client.get_lease(lock.lease.id).TTL) <= least:
        assert not lock.lost.is_set(), lock.lost.reason
        least = left
        time.sleep(0.1)


def hold_lock(stack, connect, endpoint):
    client = stack.enter_context(connect(endpoint, timeout_s=HANG_S, dial_timeout_s=HANG_S))
    name = f"lock-{uuid.uuid4()}"
    return client, name, client.lock(name, ttl=TTL_S)


def give_up_on_a_dead_endpoint(connect, endpoint):
    from kvstore.client import Unavailable

    client = connect(endpoint, timeout_s=SHORT_S, dial_timeout_s=SHORT_S)
    with client, pytest.raises(Unavailable):
        client.get("k")


def move_around(frozen, stop):
    while not stop.is_set():
        for date in DATES:
            frozen.move_to(datetime.fromisoformat(date).replace(tzinfo=UTC))
            stop.wait(0.01)


def main(options):
    freeze = freezer(options.library, options.date, options.tick)
    frozen = freeze.start() if options.early else None

    from kvstore.client import AsyncClient, Client
    from tests.client.bridge import Bridge, running_loop

    with contextlib.ExitStack() as stack:
        loop = stack.enter_context(running_loop())
        kinds = (Client, lambda *args, **kwargs: Bridge(AsyncClient(*args, **kwargs), loop))
        holders = [hold_lock(stack, connect, options.endpoint) for connect in kinds]
        frozen = frozen or freeze.start()
        stop, pool = threading.Event(), stack.enter_context(ThreadPoolExecutor())
        stack.callback(stop.set)
        if options.move:
            pool.submit(move_around, frozen, stop)
        # The blocking client uses the main thread, as in most tests.
        others = [pool.submit(use, *holders[1])]
        others += [pool.submit(give_up_on_a_dead_endpoint, each, options.dead) for each in kinds]
        use(*holders[0])
        for other in others:
            other.result()
        for other in [pool.submit(wait_for_renewal, client, lock) for client, _, lock in holders]:
            other.result()
        if not options.early:  # otherwise, the clients close while time is frozen
            freeze.stop()
        for _, name, lock in holders:
            lock.put(f"{name}/k", "2")
    print("done")


if __name__ == "__main__":
    faulthandler.dump_traceback_later(HANG_S, exit=True)
    parser = argparse.ArgumentParser()
    for argument in ("endpoint", "dead", "library", "date"):
        parser.add_argument(argument)
    for flag in ("--tick", "--early", "--move"):
        parser.add_argument(flag, action="store_true")
    main(parser.parse_args())
