"""The choice of variant and the retry loops that the Python programs share.

A write that timed out may be applied even after later writes. So the programs either write a key
only once, or guard the write with a condition that can never become true again.
"""

import asyncio
import sys
import time

from kvstore.client import ClientError, Closed, Compacted, LeaseLost

PATIENCE_S = 300
PAUSE_S = 0.25
PERMANENT = (Closed, Compacted, LeaseLost)

if sys.argv[1:] not in (["bug"], ["fixed"]):
    sys.exit(f"usage: {sys.argv[0]} bug|fixed")
BUG = sys.argv[1] == "bug"


def attempts():
    """Yield until the patience is used up, and then raise TimeoutError."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        yield
    raise TimeoutError(f"no success within {PATIENCE_S} s")


def patiently(call, *arguments, **options):
    """Repeat a call until it returns, or raises an error that a retry cannot cure."""
    for _ in attempts():
        try:
            return call(*arguments, **options)
        except PERMANENT:
            raise
        except ClientError as error:
            print("retrying:", error, flush=True)
            time.sleep(PAUSE_S)
    raise AssertionError("unreachable")


async def patiently_async(call, *arguments, **options):
    """Like `patiently`, for a coroutine function."""
    for _ in attempts():
        try:
            return await call(*arguments, **options)
        except PERMANENT:
            raise
        except ClientError as error:
            print("retrying:", error, flush=True)
            await asyncio.sleep(PAUSE_S)
    raise AssertionError("unreachable")


def listing(etcd, prefix):
    """Return the keys under a prefix, with their values."""
    response = patiently(etcd.get, prefix, prefix=True)
    return {kv.key.decode(): kv.value.decode() for kv in response.kvs}
