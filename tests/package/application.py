"""A user's tests, which `test_installed` runs and type-checks outside the checkout."""

import asyncio
import json
import urllib.request

import grpc  # type: ignore[import-untyped]
import pytest

from kvstore.client import AsyncClient
from kvstore.testing import Cluster

LIMIT_S = 60


@pytest.mark.etcd(tls="mutual", users={"app": "secret"})
def test_tls_and_passwords(etcd: Cluster) -> None:
    client = etcd.client(user="app", timeout_s=LIMIT_S, dial_timeout_s=LIMIT_S)
    client.put(b"a", b"1")
    assert client.get(b"a").kvs[0].value == b"1"
    with pytest.raises(grpc.RpcError, match="authentication failed"):
        etcd.client(user="app", password="no", timeout_s=LIMIT_S, dial_timeout_s=LIMIT_S).get(b"a")


def test_a_watch_survives_a_restart_of_all_members(etcd_cluster: Cluster) -> None:
    client = etcd_cluster.client(timeout_s=LIMIT_S, dial_timeout_s=LIMIT_S)
    watch = client.watch(b"a")
    assert next(watch).created
    etcd_cluster.kill()
    etcd_cluster.start()
    assert client.get(b"a").count == 0
    client.put(b"a", b"1")
    assert next(watch).events[0].kv.value == b"1"


def test_the_json_gateway(etcd: Cluster) -> None:
    body = json.dumps({"success": [{"request_put": {"key": "YQ=="}}]}).encode()
    with urllib.request.urlopen(f"{etcd.client_urls[0]}/v3/kv/txn", body, LIMIT_S) as response:
        assert json.load(response)["responses"][0]["response_put"]["header"]["revision"] == "2"


def test_a_lock_and_a_mirror(shared_etcd: Cluster) -> None:
    client = shared_etcd.client(timeout_s=LIMIT_S, dial_timeout_s=LIMIT_S)
    with client.mirror("jobs/") as jobs, client.lock("worker", ttl=LIMIT_S) as lock:
        lock.put("jobs/1", "done")
        assert jobs.wait_for(lambda: jobs.get("jobs/1") == "done", LIMIT_S)


def test_a_lease_and_its_events_with_asyncio(shared_etcd: Cluster) -> None:
    async def main() -> list[bool]:
        client = AsyncClient(shared_etcd.endpoints, timeout_s=LIMIT_S, dial_timeout_s=LIMIT_S)
        async with client, client.events("service") as events:
            async with client.lease(LIMIT_S) as lease:
                await client.put("service", "up", lease=lease)
            return [(await anext(events)).deleted for _ in range(2)]

    assert asyncio.run(main()) == [False, True]
