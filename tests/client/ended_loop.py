"""Uses an `AsyncClient`'s objects after their loop has ended: ``ended_loop.py run|close``.

It has a process of its own, because grpcio reports the calls of an ended loop to later loops.
"""

import asyncio
import contextlib
import logging
import logging.handlers
import re
import sys

import pytest

from kvstore.client import AsyncClient, Closed, LeaseLost

CAUSE_AND_REMEDY = "because its event loop .*; open it in a loop .*, or use Client"


def close_without_cancelling(coroutine):
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        return loop.run_until_complete(coroutine)


async def open_all(etcd):
    await etcd.put("k", "old")
    await (await etcd.register("closed")).close()
    opening = (etcd.mirror("k"), etcd.events("k"), etcd.lease(600), etcd.register("open"))
    return [await each for each in opening]


def check_mirror(mirror):
    waiting = mirror.wait_for(lambda: False)
    for use in (lambda: mirror.get("k"), mirror.copy, mirror.__len__, lambda: asyncio.run(waiting)):
        with pytest.raises(Closed, match=CAUSE_AND_REMEDY):
            use()
    assert not mirror.connected
    asyncio.run(mirror.close())
    assert mirror["k"] == "old"


def main(ending):
    log = logging.handlers.BufferingHandler(100)
    logging.getLogger("kvstore.client").addHandler(log)
    etcd = AsyncClient(timeout_s=None, dial_timeout_s=60)
    run = {"run": asyncio.run, "close": close_without_cancelling}[ending]
    mirror, events, lease, registration = run(open_all(etcd))

    check_mirror(mirror)
    with pytest.raises(Closed, match=CAUSE_AND_REMEDY):
        asyncio.run(events.poll())
    assert lease.lost
    with pytest.raises(LeaseLost, match=CAUSE_AND_REMEDY):
        asyncio.run(lease.renew())
    for each in (lease, registration, etcd):
        asyncio.run(each.close())
    warnings = "\n".join(record.getMessage() for record in log.buffer)
    assert re.search(f"{lease.id:x} and its keys stay until its TTL, {CAUSE_AND_REMEDY}", warnings)
    assert re.search(f"registration of b'open' has ended, {CAUSE_AND_REMEDY}", warnings)
    assert warnings.count("registration of") == 1, warnings
    print("done")


if __name__ == "__main__":
    main(sys.argv[1])
