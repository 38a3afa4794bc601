"""A program that imports another library, and then uses the clients.

It finds the cluster in its environment. It prints the library's file, and "done" if all went well.
With ``--patch``, gevent or eventlet patches the standard library first, so most imports come late.
"""

import argparse
import faulthandler
import importlib
import os
import sys

HANG_S = 60
SHORT_S = 0.1
TTL_S = 600
GREENLETS = 4
TIMEOUTS = {"timeout_s": HANG_S, "dial_timeout_s": HANG_S}


def use(client, name):
    from kvstore.client import LockTimeout

    key = f"{name}-key"
    with (
        client.lock(name, ttl=TTL_S) as lock,
        client.events(key) as events,
        client.mirror(key) as mirror,
    ):
        assert events.poll(SHORT_S) is None
        lock.put(key, "1")
        assert events.poll(HANG_S).value == client.value(key) == "1"
        assert mirror.wait_for(lambda: key in mirror, HANG_S)
        lock.lease.renew()
        try:
            client.lock(name, timeout_s=SHORT_S)
        except LockTimeout:
            return
    raise AssertionError("the lock was taken twice")


def use_in_child(client):
    if (pid := os.fork()) == 0:
        use(client, "child")
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0


def refusal(function, *arguments):
    """Return the text of the RuntimeError that the function raises."""
    try:
        function(*arguments)
    except RuntimeError as error:
        return str(error)
    raise AssertionError(f"{function.__name__} was not refused")


def use_both_clients():
    from kvstore.client import AsyncClient, Client
    from tests.client.bridge import Bridge, running_loop

    with Client(**TIMEOUTS) as client:
        use(client, "blocking")
        use_in_child(client)
    with running_loop() as loop, Bridge(AsyncClient(**TIMEOUTS), loop) as client:
        use(client, "async")


def use_under_gevent():
    sys.modules["gevent.monkey"].patch_all()

    import gevent

    from kvstore.client import Client

    def count():
        with client.lock("counter", ttl=TTL_S):
            before = int(client.value("count") or 0)
            gevent.sleep(SHORT_S / 10)
            client.put("count", str(before + 1))

    with Client(**TIMEOUTS) as client:
        jobs = [gevent.spawn(count) for _ in range(GREENLETS)]
        jobs += [gevent.spawn(use, client, f"greenlet-{number}") for number in range(GREENLETS)]
        gevent.joinall(jobs, raise_error=True)
        assert client.value("count") == str(GREENLETS)
        use_in_child(client)


def use_under_eventlet():
    import eventlet

    eventlet.monkey_patch()

    from kvstore.client import Client

    keys = [f"key-{number}" for number in range(GREENLETS)]
    with Client(**TIMEOUTS) as client:
        list(eventlet.GreenPool().imap(client.put, keys, keys))
        assert [entry.value for entry in client.scan("key-")] == keys
        for needs_stream in (client.lock, client.events, client.mirror):
            assert "under eventlet" in refusal(needs_stream, "job")


def main(options):
    print(importlib.import_module(options.module).__file__, flush=True)
    if not options.patch:
        use_both_clients()
    elif options.module == "eventlet":
        use_under_eventlet()
    else:
        use_under_gevent()
    print("done")


if __name__ == "__main__":
    faulthandler.enable()
    parser = argparse.ArgumentParser()
    parser.add_argument("module")
    parser.add_argument("--patch", action="store_true")
    main(parser.parse_args())
