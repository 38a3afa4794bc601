"""Damaged requests behind writes get an answer that names the cause. See `behind_writes`."""

import pytest

from tests.fuzz.behind_writes import fuzz
from tests.harness.cluster import Cluster


@pytest.mark.medium
def test_damaged_requests_behind_writes_are_answered_and_harm_nobody(tmp_path):
    with Cluster(1, tmp_path, flags=["--unsafe-no-fsync"]) as cluster:
        cluster.start()
        outcomes, failures = fuzz(cluster, range(600))
    assert failures == []
    assert {"200", "400", "404", "websocket message", "websocket closed with 1002"} <= set(outcomes)
