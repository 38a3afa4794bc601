"""The last look of a run leaves nothing out."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from jepsen.history import Outcome
from jepsen.rounds.client import Connection
from jepsen.rounds.final_checks import scan_logs
from jepsen.rounds.recorder import Recorder, blank
from jepsen.workloads.append import LAST_READS, Append
from kvstore.cluster.recording.records import Sample, Validity
from kvstore.testing import Cluster

pytestmark = pytest.mark.long


def test_all_lists_are_read_at_the_end_however_many_there_are(tmp_path: Path) -> None:
    """JEP-12: more than one transaction may read."""
    recorder = Recorder()
    keys = {f"append/{n}/0" for n in range(LAST_READS + 1)}
    steps = [["append", key, 1] for key in sorted(keys)]
    recorder.records.append(blank(0, "append", "txn", "", steps, "m0"))

    async def look(cluster: Cluster) -> None:
        member = cluster.members[0]
        connection = Connection(member.name, member.endpoint)
        await Append(recorder, Random(1)).end([connection])
        await connection.close()

    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        asyncio.run(look(cluster))
    looks = [op for op in recorder.ops() if op.client == -1]
    assert all(op.outcome is Outcome.OK for op in looks)
    assert {key for op in looks for _, key, _ in op.result} == keys


def test_members_that_were_never_started_have_no_log_to_look_at(tmp_path: Path) -> None:
    """The addition of a member may fail before it runs."""
    cluster = Cluster(2, tmp_path, links=False)
    cluster.members[0].log_path.write_text("started\n")
    assert scan_logs(cluster, [], []).validity is Validity.VALID
    cluster.members[0].log_path.write_text("Traceback (most recent call last)\n")
    assert scan_logs(cluster, [], []).validity is Validity.INVALID


def test_a_crash_gets_the_time_of_the_sample_that_first_had_it_or_else_of_the_last(tmp_path):
    samples = [
        Sample(time, {"m0": {"log_bytes": size}}) for time, size in enumerate([2, 5, 20, 20])
    ]
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.members[0].log_path.write_text("fine\npanic: no more\n")
        assert [f.time for f in scan_logs(cluster, [], [], samples).findings] == [2]
        assert [f.time for f in scan_logs(cluster, [], [], samples[:2]).findings] == [1]
