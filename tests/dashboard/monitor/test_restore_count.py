"""The monitor counts each restore once."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from kvstore.client.settings import Settings
from kvstore.dashboard.monitor import cluster as polling
from kvstore.dashboard.monitor import member
from kvstore.testing import Cluster
from tests.dashboard.monitor.shell import WAIT_S


@pytest.mark.medium
def test_a_restore_between_two_polls_in_the_same_term_counts_once(tmp_path, monkeypatch):
    """The history's id comes from metrics, which are cached while the term stays the same."""

    async def counts():
        async with AsyncExitStack() as stack:
            monitor = polling.ClusterMonitor(Settings(cluster.endpoints[0], dial_timeout_s=WAIT_S))
            stack.push_async_callback(monitor.close)
            await monitor.state()
            await monitor.state()  # rates need two scrapes, so only the second one is cached
            await asyncio.to_thread(cluster.rollback, snapshot)
            await monitor.state()
            noticed = monitor.restores
            cluster.kill(0)
            await asyncio.to_thread(cluster.start)
            await monitor.state()
            return noticed, monitor.restores

    monkeypatch.setattr(polling, "FRESH_S", 0)
    monkeypatch.setattr(member, "SCRAPE_S", 3600)
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        snapshot = cluster.snapshot()
        cluster.client().put("lost", "")
        assert asyncio.run(counts()) == (1, 1)
