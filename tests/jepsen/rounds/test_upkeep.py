"""``--auto-defrag`` and ``--join`` on real members that are killed, paused and cut off."""

import sys

import pytest

from jepsen.cli.server_command import summary
from jepsen.runner import Plan, run
from kvstore.cluster.recording.records import Fault, Validity
from tests.harness.chaos import chaos_here

FILLER = """if True:
    import time
    from kvstore.client import Client, ClientError, NoSpace
    recoveries, full = 0, False
    with Client(timeout_s=2) as etcd:
        while recoveries < 3:
            try:
                etcd.put("key", "x" * 200_000)
                recoveries, full = recoveries + full, False
            except ClientError as error:
                full = full or isinstance(error, NoSpace)
                time.sleep(0.1)
"""


@pytest.mark.long
def test_a_cluster_that_fills_up_under_faults_takes_writes_again(tmp_path):
    flags = "--flags=--auto-defrag --quota-backend-bytes=4000000 --auto-compaction-retention=2s"
    options = ["--seed=1", "--faults=kill,pause,partition", "--seconds=60", "--timeout=120", flags]
    code, output = chaos_here(tmp_path, *options, "--", sys.executable, "-c", FILLER)
    assert code == 0, output
    logs = "".join(path.read_text() for path in (tmp_path / "members").glob("*.log"))
    assert logs.count("clearing the NOSPACE alarm") >= 3


@pytest.mark.long
def test_an_emptied_member_rejoins_while_the_workloads_run(tmp_path):
    result = run(Plan(1, ("register",), ("rejoin",), directory=tmp_path, in_order=True))
    assert result.validity is Validity.VALID, summary(result)
    faults = [record for record in result.records if isinstance(record, Fault)]
    assert [(fault.name, fault.effect) for fault in faults] == [("rejoin", 2)]
