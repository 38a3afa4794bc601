"""The operations that the drawn faults interrupt, for both clients.

Each operation gets a client and a new name. It cleans up as a correct program does, with ``with``
or ``finally``. Whatever it holds is under that name, so that it blocks the lock of that name.
"""

import asyncio
import contextlib

from kvstore.client import AsyncClient, Client, LockTimeout, OutcomeUnknown
from kvstore.pb import rpc_pb2

TTL_S = 600
"""Far longer than any wait of the test, so no lock becomes free by expiring."""
PATIENT = {"timeout_s": None, "dial_timeout_s": 60}


def raw_watch(etcd, key):
    request = rpc_pb2.WatchRequest(create_request={"key": key.encode()})
    return etcd.call("Watch/Watch", iter([request]))


class Blocking:
    @staticmethod
    def put(etcd, name):
        etcd.put(name, "1")

    @staticmethod
    def update(etcd, name):
        etcd.update(name, lambda old: f"{old}+")

    @staticmethod
    def lock(etcd, name):
        with etcd.lock(name, ttl=TTL_S) as lock:
            lock.put(name, "1")

    @staticmethod
    def release(etcd, name):
        lock = etcd.lock(name, ttl=TTL_S)
        try:
            lock.lease.renew()
        finally:
            lock.release()

    @staticmethod
    def waiting_lock(etcd, name):
        with etcd.lock(name, ttl=TTL_S), contextlib.suppress(LockTimeout):
            etcd.lock(name, ttl=TTL_S, timeout_s=0.01)

    @staticmethod
    def election(etcd, name):
        election = etcd.election(name, ttl=TTL_S)
        with election.campaign("first") as leadership:
            leadership.proclaim("second")
            assert next(election.observe()) == "second"

    @staticmethod
    def semaphore(etcd, name):
        with etcd.semaphore(name, 2, ttl=TTL_S):
            pass

    @staticmethod
    def lease(etcd, name):
        with etcd.lease(TTL_S) as lease:
            etcd.put(f"{name}/key", lease=lease)

    @staticmethod
    def register(etcd, name):
        with etcd.register(f"{name}/key", ttl=TTL_S):
            pass

    @staticmethod
    def queue(etcd, name):
        jobs = etcd.queue(f"{name}-jobs", ttl=TTL_S)
        jobs.put("job")
        with jobs.claim() as job:
            job.put(f"{name}/key", lease=job.lease)
            job.complete()

    @staticmethod
    def barrier(etcd, name):
        etcd.barrier(name, 1, ttl=TTL_S)

    @staticmethod
    def events(etcd, name):
        with etcd.events(name) as events:
            etcd.put(name, "1")
            assert next(events).value == "1"

    @staticmethod
    def watch(etcd, name):
        with contextlib.closing(etcd.watch(name)) as responses:
            assert next(responses).created

    @staticmethod
    def mirror(etcd, name):
        with etcd.mirror(name) as mirror:
            etcd.put(name, "1")
            assert mirror.wait_for(lambda: name in mirror)

    @staticmethod
    def history(etcd, name):
        etcd.put(name, "1")
        assert etcd.history(name)

    @staticmethod
    def raw_stream(etcd, name):
        stream = raw_watch(etcd, name)
        assert next(stream).created
        stream.cancel()

    @staticmethod
    def own_client(_, name):
        with Client(**PATIENT) as own:
            own.lock(name, ttl=TTL_S)


class Asynchronous:
    @staticmethod
    async def lock(etcd, name):
        async with etcd.lock(name, ttl=TTL_S) as lock:
            await lock.put(name, "1")

    @staticmethod
    async def waiting_lock(etcd, name):
        async with etcd.lock(name, ttl=TTL_S):
            with contextlib.suppress(LockTimeout):
                await etcd.lock(name, ttl=TTL_S, timeout_s=0.01)

    @staticmethod
    async def election(etcd, name):
        async with etcd.election(name, ttl=TTL_S).campaign("first") as leadership:
            await leadership.proclaim("second")

    @staticmethod
    async def semaphore(etcd, name):
        async with etcd.semaphore(name, 2, ttl=TTL_S):
            pass

    @staticmethod
    async def lease(etcd, name):
        async with etcd.lease(TTL_S) as lease:
            await etcd.put(f"{name}/key", lease=lease)

    @staticmethod
    async def register(etcd, name):
        async with etcd.register(f"{name}/key", ttl=TTL_S):
            pass

    @staticmethod
    async def queue(etcd, name):
        jobs = etcd.queue(f"{name}-jobs", ttl=TTL_S)
        await jobs.put("job")
        async with jobs.claim() as job:
            await job.put(f"{name}/key", lease=job.lease)
            await job.complete()

    @staticmethod
    async def barrier(etcd, name):
        await etcd.barrier(name, 1, ttl=TTL_S)

    @staticmethod
    async def mirror(etcd, name):
        async with etcd.mirror(name) as mirror, etcd.events(name) as events:
            await etcd.put(name, "1")
            assert await events.poll()
            assert await mirror.wait_for(lambda: name in mirror)

    @staticmethod
    async def own_client(_, name):
        async with AsyncClient(**PATIENT) as own:
            await own.lock(name, ttl=TTL_S)

    @staticmethod
    async def own_client_and_lock(_, name):
        async with AsyncClient(**PATIENT) as own, own.lock(name, ttl=TTL_S) as lock:
            await lock.put(name, "1")


def operations_of(group):
    return {name: getattr(group, name) for name in vars(group) if not name.startswith("_")}


class Owner:
    """Keeps objects in a reference cycle, so that only the collector can free them."""

    def __init__(self, *objects):
        self.objects = objects
        self.cycle = self


class Farewell:
    """Calls the client from a finalizer."""

    def __init__(self, etcd, key):
        self.etcd = etcd
        self.key = key

    def __del__(self):
        # Under the lock of `threading`, no thread can start, so the call ends only afterwards.
        with contextlib.suppress(OutcomeUnknown):
            self.etcd.delete(self.key)


def started(generator):
    next(generator)
    return generator


def inside_of(resource):
    with resource:
        yield


def drop_garbage(etcd, name):
    """Leave open objects of each kind to the collector. Some of them hold the lock `name`."""
    own = Client(**PATIENT)
    own.lock(f"{name}/own", ttl=TTL_S)
    etcd.put(f"{name}/farewell")
    Owner(
        etcd.events("busy"),
        started(etcd.watch("busy")),
        started(raw_watch(etcd, "busy")),
        started(inside_of(etcd.events("busy"))),
        started(inside_of(etcd.mirror("busy"))),
        started(inside_of(etcd.lock(f"{name}/lock", ttl=TTL_S))),
        started(inside_of(etcd.register(f"{name}/key", ttl=TTL_S))),
        started(inside_of(own)),
        Farewell(etcd, f"{name}/farewell"),
    )


async def drop_async_garbage(etcd, name):
    async def in_generator(resource):
        async with resource:
            yield

    async def in_coroutine(resource):
        async with resource:
            await asyncio.sleep(0)

    generator = in_generator(etcd.lock(f"{name}/generator", ttl=TTL_S))
    await anext(generator)
    coroutine = in_coroutine(await etcd.lock(f"{name}/coroutine", ttl=TTL_S))
    coroutine.send(None)
    Owner(await etcd.events("busy"), generator, coroutine)
