"""For each check on etcd, a service that makes its mistake if `is_buggy`, and is correct if not.

The services assert nothing and never exit, so only a check can fail them. They run in `simulate`,
or as a program. Arguments: the name of a function, and "bug" or "fixed".
"""

import asyncio
import contextlib
import itertools
import sys

from kvstore.client import AsyncClient, ClientError, Delete, Key, Put

TTL_S = 5
WORK_S = 4


async def forever(step, pause_s=0.3):
    for number in itertools.count():
        with contextlib.suppress(ClientError):
            await step(number)
        await asyncio.sleep(pause_s)


async def until_done(call):
    while True:
        with contextlib.suppress(ClientError):
            return await call()
        await asyncio.sleep(0.3)


async def list_jobs(etcd):
    """Return the revision from which a watch continues the list."""
    listed = await until_done(lambda: etcd.get("jobs/", prefix=True))
    return listed.header.revision + 1


async def watch_jobs(etcd, start_revision):
    """Return when the watch is lost."""
    with contextlib.suppress(ClientError):
        async with etcd.events("jobs/", prefix=True, start_revision=start_revision) as events:
            async for _ in events:
                pass


async def follow_jobs(etcd):
    async def follow(_):
        await watch_jobs(etcd, await list_jobs(etcd))

    await forever(follow)


async def load(etcd, _):
    """Add jobs, and look up the services."""

    async def step(number):
        await etcd.put(f"jobs/{number}", "new")
        await etcd.get("services/", prefix=True)

    await forever(step)


async def registers_once(etcd, is_buggy):
    async def register(_):
        async with etcd.lease(TTL_S) as lease:
            await etcd.put("services/web", "up", lease=lease)
            await lease.lost.wait()
        if is_buggy:
            await etcd.lease(TTL_S)
            await asyncio.Event().wait()

    await forever(register)


async def restores_without_lease(etcd, is_buggy):
    has_registered = False

    async def register(_):
        nonlocal has_registered
        async with etcd.lease(TTL_S) as lease:
            if is_buggy and has_registered:
                await etcd.put("services/web", "up")
            else:
                await etcd.put("services/web", "up", lease=lease)
            has_registered = True
            await lease.lost.wait()

    await forever(register)


async def releases_once(etcd, is_buggy):
    async def work(_):
        lease = await etcd.lease(TTL_S)
        try:
            await etcd.txn(Key("lock").missing, then=Put("lock", "", lease=lease))
            await asyncio.sleep(0.3)
        finally:
            if is_buggy:
                await etcd.txn(Key("lock").lease == lease.id, then=Delete("lock"))
            await lease.revoke()

    await forever(work)


async def leaks_a_key(etcd, is_buggy):
    """Register under a new name whenever the watch is lost."""

    async def serve(number):
        async with contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(etcd.register(f"services/{number}", "up", ttl=TTL_S))
            await watch_jobs(etcd, await list_jobs(etcd))
            if is_buggy:
                leaked.append(stack.pop_all())

    leaked = []
    await forever(serve)


async def leaks_a_key_at_an_error(etcd, is_buggy):
    """Report, and register under a new name whenever that fails."""

    async def serve(number):
        async with contextlib.AsyncExitStack() as stack:
            lease = await stack.enter_async_context(etcd.lease(TTL_S))
            await etcd.put(f"services/{number}", "up", lease=lease)
            with contextlib.suppress(ClientError):
                while not lease.lost:
                    await etcd.put("status", "well")
                    await asyncio.sleep(0.3)
            if is_buggy:
                stack.pop_all()

    await forever(serve)


async def keeps_an_ended_lease(etcd, is_buggy):
    async def report(number):
        nonlocal lease
        if lease.lost and not is_buggy:
            lease = await etcd.lease(TTL_S)
        await etcd.put("status", str(number), lease=lease)

    lease = await until_done(lambda: etcd.lease(TTL_S))
    await forever(report)


async def reads_once(etcd, is_buggy):
    """Watch from "now", and then read."""

    async def follow(_):
        async with etcd.events("jobs/", prefix=True) as events:
            if is_buggy:
                with contextlib.suppress(ClientError, TimeoutError):
                    # The client would go on retrying for as long as fail-reload lasts.
                    await asyncio.wait_for(etcd.get("jobs/", prefix=True), 1)
            else:
                await list_jobs(etcd)
            async for _ in events:
                pass

    await forever(follow)


async def watches_once(etcd, is_buggy):
    if is_buggy:
        await watch_jobs(etcd, await list_jobs(etcd))
        await asyncio.Event().wait()
    await follow_jobs(etcd)


async def stops_watching_at_an_error(etcd, is_buggy):
    """Follow the jobs and report, until the lease is lost."""

    async def serve(_):
        async with etcd.lease(TTL_S) as lease:
            await etcd.put("services/web", "up", lease=lease)
            follower = asyncio.create_task(follow_jobs(etcd))
            while not lease.lost:
                try:
                    await etcd.put("status", "well")
                except ClientError:
                    if is_buggy:
                        follower.cancel()
                await asyncio.sleep(0.3)
            follower.cancel()

    await forever(serve)


async def resumes_from_now(etcd, is_buggy):
    await watch_jobs(etcd, await list_jobs(etcd))
    if is_buggy:
        await forever(lambda _: watch_jobs(etcd, 0))
    await follow_jobs(etcd)


async def leaks_a_watch(etcd, is_buggy):
    """Start to follow the jobs with each new lease."""

    async def serve(_):
        async with etcd.lease(TTL_S) as lease:
            await etcd.put("services/web", "up", lease=lease)
            followers.append(asyncio.create_task(follow_jobs(etcd)))
            await lease.lost.wait()
            if not is_buggy:
                followers.pop().cancel()

    followers = []
    await forever(serve)


async def writes_unfenced(etcd, is_buggy):
    async def work(number):
        async with etcd.lock("billing", ttl=3, timeout_s=10) as lock:
            await asyncio.sleep(WORK_S)
            await (etcd if is_buggy else lock).put(f"invoices/{number}", "issued")

    await forever(work)


async def starts_from_now(etcd, is_buggy):
    async def follow(_):
        revision = await list_jobs(etcd)
        await watch_jobs(etcd, 0 if is_buggy else revision)

    await forever(follow)


async def run(service, is_buggy):
    async with AsyncClient(timeout_s=2) as etcd:
        await service(etcd, is_buggy)


if __name__ == "__main__":
    asyncio.run(run(globals()[sys.argv[1]], sys.argv[2:] == ["bug"]))
