"""Faults on members, links and the store: each has its effect, proves it, and heals."""

import os
import shlex
import signal

import pytest

from kvstore.client import ClientError
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.nemesis.catalogue import METHODS
from kvstore.testing import Cluster, FaultMissed, wait_until

DEADLINE_S = 40.0


@pytest.fixture(scope="module")
def started(tmp_path_factory, program):
    with Cluster(3, tmp_path_factory.mktemp("faults"), program=program) as made:
        made.start()
        yield made


@pytest.fixture
def cluster(started):
    yield started
    started.heal(members=True)
    started.wait_ready()
    assert started.faults == []


def test_every_fault_is_a_method_of_the_same_name():
    for name, fault in METHODS.items():
        assert getattr(Cluster, name.replace("-", "_")) is fault


@pytest.mark.medium
def test_targets_are_numbers_names_and_roles(cluster):
    assert cluster.resolve(2, "m1") == [2, 1]
    assert sorted(cluster.resolve("follower", "leader", "follower")) == [0, 1, 2]
    with pytest.raises(FaultMissed, match="no follower is left"):
        cluster.resolve("follower", "m0", "m1", "m2")
    with pytest.raises(ValueError, match="no member 'm9': use m0, m1, m2, leader or follower"):
        cluster.kill("m0", "m9")
    assert cluster.members[0].running


@pytest.mark.medium
def test_a_kill_lasts_until_the_member_runs_again(cluster):
    with cluster.kill("follower") as fault:
        [number] = cluster.resolve(*fault.targets)
        cluster.heal()
        assert not cluster.members[number].running
        assert (cluster.faults, fault.proof) == ([fault], "1 member")
        with pytest.raises(FaultMissed, match="hit no member"):
            cluster.kill(number).wait()
    assert cluster.client(number).value("absent") is None


@pytest.mark.long
def test_restart_takes_members_in_any_state(cluster):
    before = {member.process.pid for member in cluster.members}
    cluster.pause(0)
    cluster.kill(1)
    assert cluster.restart().hits == 3
    assert before.isdisjoint(member.process.pid for member in cluster.members)
    assert cluster.faults == []


@pytest.mark.medium
def test_healing_an_old_pause_leaves_a_new_one(cluster):
    old = cluster.pause("follower")
    cluster.resume(*old.targets)
    new = cluster.pause(*old.targets)
    old.heal()
    assert cluster.faults == [new]


@pytest.mark.medium
def test_healing_one_link_fault_leaves_the_others(cluster):
    leader, follower = cluster.resolve("leader", "follower")
    one_way = cluster.cut(leader, follower)
    with cluster.partition([follower]) as both, cluster.slow(follower, 0.01):
        cluster.partition([follower]).wait(DEADLINE_S).heal()
        assert len(cluster.links.cuts()) == 4
    assert both.hits > 0
    assert (cluster.links.cuts(), cluster.faults) == ({(leader, follower)}, [one_way])


@pytest.mark.medium
def test_a_partition_that_separates_nothing_is_loud(cluster):
    with pytest.warns(RuntimeWarning, match="partition m0 m1 m2 affects no link"):
        fault = cluster.partition([0, 1, 2])
    with pytest.raises(FaultMissed), fault:
        pass


@pytest.mark.medium
def test_a_short_partition_waits_until_it_has_held_something(cluster):
    with cluster.partition("follower") as fault:
        pass
    assert fault.hits > 0


@pytest.mark.medium
def test_leases_expire_by_id_by_prefix_or_all(cluster):
    with cluster.client() as client:
        leases = {key: client.lease(600) for key in ("l/a", "l/b", "l/c")}
        for key, lease in leases.items():
            client.put(key, "x", lease=lease)
        with pytest.raises(FaultMissed, match="no lease 000000000000001f"):
            cluster.expire_lease(leases["l/c"].id, 31)
        assert cluster.expire_lease(leases["l/a"].id).hits == 1
        assert cluster.expire_lease(prefix="l/b").hits == 1
        assert [client.value(key) for key in leases] == [None, None, "x"]
        cluster.expire_lease()
        assert client.value("l/c") is None
        with pytest.raises(FaultMissed, match="there is no lease"):
            cluster.expire_lease()


@pytest.mark.medium
def test_nospace_refuses_puts_until_it_is_healed(cluster):
    client = cluster.client()
    client.put("n", "1")
    with cluster.nospace():
        cluster.nospace().heal()
        with pytest.raises(ClientError, match="database space exceeded"):
            client.put("n", "2")
        assert client.value("n") == "1"
    client.put("n", "3")


@pytest.mark.long
def test_heal_restores_the_majority_that_disarming_needs(cluster):
    cluster.nospace()
    cluster.kill(0)
    cluster.pause(1)
    cluster.partition([2])
    cluster.heal(members=True)
    cluster.wait_ready()
    assert not cluster.status(0, DEADLINE_S).errors


@pytest.mark.long
def test_rollback_loses_later_writes_and_its_backup_has_them(tmp_path, program):
    options = {"tls": True, "users": {"root": "pw"}, "flags": ["--initial-cluster-token", "t"]}
    with Cluster(3, tmp_path, program=program, **options) as cluster:
        cluster.start()
        old = cluster.client().put("k", "old").header
        snapshot = cluster.snapshot()
        cluster.client().put("k", "new")
        fault = cluster.rollback(snapshot)
        assert cluster.client().value("k") == "old"
        now = cluster.status(0, DEADLINE_S).header
        assert (now.revision, now.cluster_id) == (old.revision, old.cluster_id)
        [backup] = tmp_path.glob("backup-*")
        assert str(backup) in fault.detail
        with cluster.kill():
            for member in cluster.members:
                member.data_dir.rename(tmp_path / member.name)
                (backup / member.data_dir.name).rename(member.data_dir)
        assert cluster.client().value("k") == "new"


@pytest.mark.medium
def test_a_bad_snapshot_changes_nothing(cluster, monkeypatch):
    monkeypatch.setenv("PATH", "")  # kvstore needs no etcdutl, and etcd's is beside it
    snapshot = cluster.snapshot()
    snapshot.write_bytes(snapshot.read_bytes()[:-40] + b"x" * 40)
    files = set(cluster.directory.iterdir())
    with pytest.raises(ValueError, match=r"cannot restore .* so nothing changed: .*sha256"):
        cluster.rollback(snapshot)
    with pytest.raises(ValueError, match="there is no file"):
        cluster.rollback("absent.db")
    assert all(member.running for member in cluster.members)
    assert set(cluster.directory.iterdir()) == files


@pytest.mark.long
def test_signals_that_miss_the_server_fail_loudly(tmp_path):
    pid = tmp_path / "pid"
    script = f'(set -m; {shlex.join(PROGRAM)} "$@" &>/dev/null & echo $! >{pid}); sleep 600'
    with Cluster(1, tmp_path, program=["bash", "-c", script, "wrapper"]) as cluster:
        try:
            cluster.start()

            def missed():
                try:
                    cluster.pause(0).heal()  # a starved server passes for a paused one
                except FaultMissed as error:
                    return str(error)

            assert "outside its process group" in wait_until(missed, DEADLINE_S, "pause misses")
            with pytest.raises(FaultMissed, match=r"m0 still answers .* after SIGKILL"):
                cluster.kill(0)
        finally:
            os.kill(int(pid.read_text()), signal.SIGKILL)
