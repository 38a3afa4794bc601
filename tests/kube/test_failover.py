"""apiserver's traffic while the leader is killed and comes back: every cache stays exact."""

import asyncio
import itertools
import random
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import grpc
import grpc.aio

from kvstore.cluster.processes.launch import wait_until
from tests.harness.cluster import Cluster, progress_flag, reference_under_test
from tests.kube.client import Resource
from tests.kube.watch_cache import WatchCache, as_objects

WRITERS = 4
OBJECTS = 20
WRITES_EACH_PHASE = 150
SAMPLED_REVISIONS = 8
SCENARIO_SECONDS = 120.0
RESOURCE = "pods"

RETRIED_TEXTS = {
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: server stopped",
}
DROPPED = (grpc.StatusCode.UNKNOWN, "raft proposal dropped")


class Controllers:
    """Writers that create, update and delete pods of their own, never repeating a failed write."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.acknowledged: dict[int, tuple[bytes, bytes | None]] = {}
        """Revision → key and value, None for a deletion."""
        self.failures: set[tuple[grpc.StatusCode, str]] = set()
        self._endpoints = endpoints
        self._stop = asyncio.Event()

    async def __aenter__(self) -> Controllers:
        self._tasks = [asyncio.create_task(self._control(n)) for n in range(WRITERS)]
        return self

    async def __aexit__(self, *error: object) -> None:
        self._stop.set()
        await asyncio.gather(*self._tasks)

    async def more(self, count: int) -> None:
        """Wait until `count` more writes are acknowledged."""
        goal = len(self.acknowledged) + count
        while len(self.acknowledged) < goal:
            for task in self._tasks:
                if task.done():
                    task.result()
            await asyncio.sleep(0.02)

    async def _control(self, number: int) -> None:
        choose = random.Random(number)
        async with Resource(self._endpoints, RESOURCE) as client:
            for count in itertools.count():
                if self._stop.is_set():
                    return
                try:
                    await self._change(client, f"ns-{number}/{choose.randrange(OBJECTS)}", count)
                except grpc.aio.AioRpcError as error:
                    self.failures.add((error.code(), error.details() or ""))
                    await asyncio.sleep(0.05)

    async def _change(self, client: Resource, name: str, count: int) -> None:
        """Delete every fourth time, else create or update; what is there is read first."""
        held = (await client.get(name)).kvs
        value: bytes | None = b"%s %d" % (name.encode(), count)
        if not held:
            written = await client.create(name, value or b"")
        elif count % 4:
            written = await client.update(name, value or b"", held[0].mod_revision)
        else:
            value = None
            written = await client.delete(name, held[0].mod_revision)
        if written.succeeded:
            self.acknowledged[written.revision] = (client.key(name), value)


async def killed_and_back(cluster: Cluster, writing: Controllers) -> int:
    """Kill the leader amid writes, start it again amid writes; the index of that member."""
    await writing.more(WRITES_EACH_PHASE)
    leader = await asyncio.to_thread(cluster.leader)
    await asyncio.to_thread(cluster.kill, leader)
    await writing.more(WRITES_EACH_PHASE)
    cluster.launch(leader)
    await asyncio.to_thread(cluster.wait_ready)
    await writing.more(WRITES_EACH_PHASE)
    return leader


async def read_from(cache: WatchCache, writing: Controllers) -> None:
    """Lists from the cache, one after the other: each has all that was acknowledged before."""
    while True:
        before = max(writing.acknowledged, default=0)
        with suppress(grpc.aio.AioRpcError):  # no member answers which revision is current
            await cache.consistent_list()
            assert cache.revision >= before
        await asyncio.sleep(0.1)


async def check_history(cache: WatchCache, client: Resource, writing: Controllers) -> None:
    """JEP-16: at any revision since its list, the cache says what a list there says."""
    since = cache.base_revision
    acknowledged = {at: write for at, write in writing.acknowledged.items() if at > since}
    assert acknowledged
    assert acknowledged.items() <= cache.writes().items()
    for revision in random.Random(0).sample(sorted(acknowledged), SAMPLED_REVISIONS):
        assert cache.state_at(revision) == as_objects(await client.list(7, revision))


def test_caches_stay_exact_while_the_leader_is_killed_and_comes_back(tmp_path: Path) -> None:
    """KUB-08, KUB-17..19, KUB-34, JEP-16: on each member, also the one that was killed."""
    with Cluster(3, tmp_path, flags=[progress_flag("100ms")]) as cluster:
        cluster.start()

        async def scenario() -> None:
            async with AsyncExitStack() as stack:
                client = await stack.enter_async_context(Resource(cluster.endpoints, RESOURCE))
                assert await client.current_revision() == 1
                caches = [
                    await stack.enter_async_context(WatchCache(endpoints, RESOURCE, page_keys=7))
                    for endpoints in ([m] for m in cluster.endpoints)
                ]
                caches.append(
                    await stack.enter_async_context(WatchCache(cluster.endpoints, RESOURCE))
                )
                writing = Controllers(cluster.endpoints)
                async with writing, asyncio.TaskGroup() as reading:
                    readers = [
                        reading.create_task(read_from(cache, writing))
                        for cache in caches
                        if not reference_under_test()  # etcd 3.5.1 reports progress too early
                    ]
                    killed = await killed_and_back(cluster, writing)
                    for reader in readers:
                        reader.cancel()
                final = await client.create("ns/last", b"")
                expected = as_objects(await client.list())
                for cache in caches:
                    await cache.reached(final.revision)
                    assert cache.objects == expected
                    if not reference_under_test():
                        await cache.was_told_progress()
                    await check_history(cache, client, writing)
                assert caches[killed].watches >= 2
                unknown = {
                    (code, text)
                    for code, text in writing.failures
                    if code is not grpc.StatusCode.UNAVAILABLE
                    or (text.startswith("etcdserver") and text not in RETRIED_TEXTS)
                }
                assert unknown <= {DROPPED}

        async def bounded() -> None:
            async with asyncio.timeout(SCENARIO_SECONDS):
                await scenario()

        asyncio.run(bounded())
        wait_until(lambda: cluster.leader_now() is not None, 30, "there is a leader")
        cluster.wait_equal_hashes()
