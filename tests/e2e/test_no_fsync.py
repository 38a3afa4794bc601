"""--unsafe-no-fsync on real members. Power cuts are in `tests.jepsen.power`."""

import contextlib
import shutil
from concurrent.futures import ThreadPoolExecutor
from random import Random

import grpc
import pytest

from kvstore.cluster.processes.launch import PROGRAM, wait_until
from tests.harness.client import Client
from tests.harness.cluster import OURS_ONLY, Cluster

pytestmark = OURS_ONLY
FLAG = "--unsafe-no-fsync"
WARNING = f"{FLAG} is set"


def test_a_killed_member_loses_no_write_and_warns_only_with_the_flag(tmp_path):
    acknowledged = {}

    def write(seed):
        random = Random(seed)
        with contextlib.suppress(grpc.RpcError):
            for number in range(1000):
                size = random.choices([10, 20_000, 1_200_000], [40, 9, 1])[0]
                client.put(key := b"%d/%d" % (seed, number), value := random.randbytes(size))
                acknowledged[key] = value

    with ThreadPoolExecutor(4) as pool, Cluster(1, tmp_path) as cluster:
        cluster.launch(0, FLAG)
        cluster.wait_ready(0)
        client = cluster.client(0)
        writers = pool.map(write, range(4))
        wait_until(lambda: len(acknowledged) > 200, 60, "writes are acknowledged")
        cluster.members[0].kill()
        list(writers)
        cluster.start()
        with contextlib.closing(Client(cluster.endpoints[0])) as reader:
            assert {key: reader.get(key).kvs[0].value for key in acknowledged} == acknowledged
        assert cluster.members[0].log_path.read_text().count(WARNING) == 1


@pytest.mark.medium
@pytest.mark.skipif(not shutil.which("strace"), reason="there is no strace")
@pytest.mark.parametrize("value", ["true", "false"])
def test_a_member_that_has_started_syncs_only_without_the_flag(tmp_path, value):
    trace, calls = tmp_path / "trace", "trace=/sync,io_uring_enter"
    program = ("strace", "-fqq", "--seccomp-bpf", "-e", calls, "-o", trace, *PROGRAM)
    flags = (f"{FLAG}={value}", "--snapshot-count=10", "--snapshot-catchup-entries=1")
    with Cluster(1, tmp_path / "cluster", program, flags) as cluster:
        cluster.start()
        (first,), at_start = tmp_path.rglob("*.wal"), trace.read_text()

        def is_first_segment_removed():
            for size in (10, 1_400_000):
                cluster.client(0).put(b"key", b"v" * size)
            return not first.exists()

        wait_until(is_first_segment_removed, 120, "the first segment is removed", poll_s=0)
        assert "sync" in at_start
        assert (trace.read_text() == at_start) == (value == "true")


@pytest.mark.medium
@pytest.mark.parametrize("fixture", ["etcd", "shared_etcd"])
@pytest.mark.parametrize(
    "syncs",
    [
        False,
        pytest.param(True, marks=pytest.mark.etcd(flags=[f"{FLAG}=false"])),
        pytest.param(True, marks=pytest.mark.etcd(program=["env", *PROGRAM])),
    ],
)
def test_fixtures_sync_only_on_request_or_with_another_program(request, fixture, syncs):
    (member,) = request.getfixturevalue(fixture).members
    assert (WARNING not in member.log_path.read_text()) == syncs


@pytest.mark.medium
def test_a_cluster_whose_data_stays_syncs_whatever_the_shell_has(tmp_path, monkeypatch):
    monkeypatch.setenv("ETCD_UNSAFE_NO_FSYNC", "true")
    with Cluster(1, tmp_path) as cluster:
        cluster.start()
        assert WARNING not in cluster.members[0].log_path.read_text()
