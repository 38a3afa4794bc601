"""``--auto-defrag`` on real members.

tests/simulated_cluster/test_upkeep.py has its rules under faults.
"""

import contextlib
import re

import pytest

from kvstore.client import NoSpace
from kvstore.server.maintenance.auto_defrag import is_worthwhile
from kvstore.testing import wait_until
from tests.cli.here import output

MB = 2**20
FLAGS = ["--auto-defrag", f"--quota-backend-bytes={4 * MB}", "--auto-compaction-retention=2s"]


@pytest.mark.parametrize(
    ("size", "in_use", "quota", "worthwhile"),
    [
        (128, 64, 2048, True),
        (100, 37, 2048, False),
        (1000, 501, 2048, False),
        (1537, 1473, 2048, True),
        (1537, 1474, 2048, False),
        (10, 9, 10, True),
        (3000, 1501, 2**43, False),
    ],
)
def test_only_a_defragmentation_that_frees_enough_is_worthwhile(size, in_use, quota, worthwhile):
    assert is_worthwhile(size * MB, in_use * MB, quota * MB) == worthwhile


@pytest.mark.medium
@pytest.mark.etcd(size=3, links=False, flags=FLAGS, users={"app": "secret"})
def test_a_cluster_that_is_full_of_history_serves_writes_again_by_itself(etcd):
    client = etcd.client(timeout_s=60)
    with pytest.raises(NoSpace):  # noqa: PT012
        for _ in range(10_000):
            client.put("key", "x" * 200_000)

    def writes():
        with contextlib.suppress(NoSpace):
            return client.put("key", "again")

    wait_until(writes, 120, "the alarm is cleared")
    assert all(etcd.status(number, 60).dbSize < 3 * MB for number in etcd.numbers)
    logs = "".join(member.log_path.read_text() for member in etcd.members)
    assert "starting an automatic defragmentation" in logs
    assert "clearing the NOSPACE alarm" in logs


@pytest.mark.medium
@pytest.mark.parametrize("how", ["offline", pytest.param("at start", marks=pytest.mark.long)])
@pytest.mark.etcd(size=1, links=False, flags=[f"--quota-backend-bytes={4 * MB}"])
def test_a_defragmentation_of_a_stopped_member_counts(etcd, how):
    client = etcd.client(timeout_s=60)
    with pytest.raises(NoSpace):  # noqa: PT012
        for _ in range(10_000):
            client.put("key", "x" * 200_000)
    # The quota also counts uncommitted values, which a compaction would keep out of the file.
    wait_until(lambda: etcd.status(0, 60).dbSize > 3 * MB, 60, "the values are in the file")
    output(etcd, "compaction --physical now")
    etcd.stop(0)
    etcd.flags += ("--auto-defrag", "--heartbeat-interval=10", "--election-timeout=100")
    if how == "offline":
        output(etcd, f"defrag --data-dir {etcd.members[0].data_dir}")
    else:
        etcd.flags += ("--bootstrap-defrag-threshold-megabytes=1",)
    etcd.start()
    wait_until(lambda: not etcd.status(0, 60).errors, 120, "the alarm is cleared")
    assert "automatic defragmentation" not in etcd.members[0].log_path.read_text()


@pytest.mark.medium
@pytest.mark.etcd(size=1, links=False, flags=[FLAGS[1], "--backend-batch-interval=1h"])
def test_an_alarm_with_nothing_to_defragment_stays_until_its_advice_is_followed(etcd):
    client = etcd.client(timeout_s=60)
    with pytest.raises(NoSpace):  # noqa: PT012
        for _ in range(10_000):
            client.put("key", "x" * 200_000)
    output(etcd, "compaction --physical now")
    etcd.stop(0)  # makes the first commit since the puts
    etcd.flags += ("--auto-defrag", "--heartbeat-interval=10", "--election-timeout=100")
    etcd.start()
    assert etcd.status(0, 60).dbSize < MB, "the values never reach the file"

    def advice():
        return re.search(r"raised; run kvstore ([a-z ]+)", etcd.members[0].log_path.read_text())

    command = wait_until(advice, 60, "the leader says why the alarm stays")[1]
    with pytest.raises(NoSpace):
        client.put("key", "again")
    output(etcd, command)
    client.put("key", "x" * 200_000)
    assert not etcd.status(0, 60).errors
