"""A refusal for lack of space counts as having changed nothing, unless the server is etcd."""

import asyncio

import pytest

from jepsen.checkers.excuses import skipped_rules
from jepsen.history import Outcome
from jepsen.rounds.call_log import CallLog
from jepsen.rounds.client import Connection, Failed
from kvstore.testing import Cluster


@pytest.mark.medium
def test_only_kvstore_is_held_to_its_refusal_for_lack_of_space(tmp_path):
    async def refused_put(is_kvstore):
        records = []
        log = CallLog(records, lambda: 0)
        log.is_kvstore = is_kvstore
        connection = Connection("m0", cluster.endpoints[0], log=log)
        with pytest.raises(Failed, match="space exceeded") as raised:
            await connection.call("put", key=b"k")
        await connection.close()
        return raised.value.outcome, skipped_rules(records)

    with Cluster(1, tmp_path) as cluster:
        cluster.start()
        cluster.nospace()
        assert asyncio.run(refused_put(True)) == (Outcome.FAIL, [])
        outcome, [rule] = asyncio.run(refused_put(False))
    assert outcome is Outcome.INFO
    assert "refused for lack of space" in rule
