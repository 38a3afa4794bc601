"""Power cuts on real file systems, under members with --unsafe-no-fsync."""

import contextlib
import shutil
from random import Random

import grpc
import pytest

from jepsen.power.run import powered_cluster
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.nemesis.faults import power_disk
from kvstore.server.storage.durable import sync_path
from kvstore.testing import MemberEnded, wait_until
from tests.harness.client import Client

pytestmark = pytest.mark.skipif(bool(power_disk.missing()), reason=power_disk.missing() or "-")

FLAGS = ("--unsafe-no-fsync", "--backend-batch-interval=5ms")
DATABASE, LOG = "member/snap/db", "member/wal/*.wal"


def write_back(member, pattern):
    """Do what the kernel does at a time of its own choice."""
    for path in member.data_dir.glob(pattern):
        sync_path(path)


def write(cluster, states, random, count=60):
    """Put keys, and note the store's content at each revision."""
    client = cluster.client()
    for _ in range(count):
        key, value = b"k%d" % random.randrange(30), random.randbytes(random.choice([50, 5000]))
        client.put(key, value)
        states[max(states) + 1] = states[max(states)] | {key: value}


def cut_power(cluster, disks):
    for each in disks:
        each.cut()
    for member, each in zip(cluster.members, disks, strict=True):
        member.kill()
        each.restore()


def served(member):
    """Return a member's revision and content, or None if it does not serve."""
    with contextlib.suppress(grpc.RpcError), contextlib.closing(Client(member.endpoint)) as client:
        answer = client.get(b"k", range_end=b"l", timeout=2)
        return answer.header.revision, {kv.key: kv.value for kv in answer.kvs}
    return None


@pytest.mark.medium
def test_a_lone_member_whose_log_fell_behind_refuses_with_advice_that_works(tmp_path):
    with powered_cluster(tmp_path, 1, PROGRAM, FLAGS) as (cluster, disks):
        (member,), states = cluster.members, {1: {}}
        write(cluster, states, Random(0))
        cluster.stop(0)
        write_back(member, DATABASE)
        cut_power(cluster, disks)
        wal = member.data_dir / "member" / "wal"
        with pytest.raises(MemberEnded, match=f"a power cut can do that.* move {wal} aside"):
            cluster.start()
        shutil.move(wal, wal.with_name("old"))
        cluster.flags += ("--force-new-cluster",)
        cluster.start()
        assert served(member)[1] == states[max(states)]


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("seed", range(6))
def test_each_member_serves_an_earlier_revision_or_refuses(tmp_path, size, seed):
    random, states = Random(seed), {1: {}}
    with powered_cluster(tmp_path, size, PROGRAM, FLAGS) as (cluster, disks):
        for _ in range(random.randint(1, 4)):
            write(cluster, states, random)
            for member in cluster.members:
                for pattern in random.choice([(), (), (), (LOG,), (DATABASE,), (DATABASE, LOG)]):
                    write_back(member, pattern)
        write(cluster, states, random)
        cut_power(cluster, disks)

        def outcome(member):
            if not member.running:
                assert "a power cut can do that" in member.log_tail()
                return "refused"
            if answer := served(member):
                assert answer[1] == states[answer[0]]
                return answer[0]
            others = [each for each in cluster.members if each is not member]
            has_no_quorum = others and not any(each.running for each in others)
            return "waits" if has_no_quorum or "branch" in member.log_tail() else None

        # A majority may go on before the member with the most writes is back.
        for started in (cluster.members[:2], cluster.members):
            for member in started:
                if not member.running:
                    cluster.start(member.name, wait=False)
            outcomes = [wait_until(lambda m=m: outcome(m), 60, m.name) for m in started]
        print(outcomes)
        assert len(set(outcomes) - {"refused", "waits"}) <= 1
