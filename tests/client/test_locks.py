"""Leases, locks and elections on a healthy member, also beside etcdctl."""

import pytest

from kvstore.client import Closed, LeaseLost, LockLost, LockTimeout, Put
from kvstore.pb import election_pb2, rpc_pb2
from tests.client.peers import WAIT_S, etcdctl, eventually


def wait_for_contenders(client, count):
    eventually(lambda: client.get("job/", prefix=True).count == count)


def revoke(client, lease_id):
    client.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease_id))


@pytest.mark.long
def test_a_renewed_lease_outlives_a_longer_one(client):
    with client.lease(5) as renewed, client.events("", prefix=True, filters=["NOPUT"]) as deleted:
        left = client.lease(6, renew=False)
        client.txn(then=[Put("renewed", lease=renewed), Put("left", lease=left)])
        assert next(deleted).key == "left"
        assert left.lost.is_set() and not renewed.lost.is_set()
    assert client.value("renewed") is None


@pytest.mark.long
def test_one_revoked_lease_does_not_harm_those_renewed_with_it(client):
    leases = [client.lease(6) for _ in range(100)]
    revoke(client, leases[50].id)
    assert client.lease(7, renew=False).lost.wait(WAIT_S)
    assert [n for n, lease in enumerate(leases) if lease.lost.is_set()] == [50]
    assert "revoked" in leases[50].lost.reason


def test_a_revoked_lease_is_lost(client):
    lease = client.lease(600)
    lease.renew()
    revoke(client, lease.id)
    with pytest.raises(LeaseLost, match="revoked"):
        lease.renew()
    assert lease.lost.wait(0)


def test_closing_the_client_releases_what_it_renews(client, server, background):
    lock = client.lock("job", ttl=600)
    waiting = background(client.lock, "job", ttl=600)
    wait_for_contenders(client, 2)
    client.put("stays", lease=client.lease(600, renew=False))
    client.close()
    assert lock.lost.is_set() and isinstance(waiting.exception(WAIT_S), Closed)
    assert [entry.key for entry in server.client().scan("")] == ["stays"]


def test_a_lock_excludes_other_threads_of_the_same_client(client, background):
    def count():
        with client.lock("job", ttl=60) as lock:
            n = int(client.value("n") or 0)
            client.put("n", str(n + 1))
            return lock.revision, n

    turns = [background(count) for _ in range(10)]
    assert [n for _, n in sorted(turn.result(WAIT_S) for turn in turns)] == list(range(10))


def test_a_waiter_that_gives_up_leaves_no_key(client):
    with client.lock("job", ttl=60, timeout_s=0) as lock:
        for timeout_s in (0, 0.1):
            with pytest.raises(LockTimeout, match="'job'"):
                client.lock("job", ttl=60, timeout_s=timeout_s)
        assert [entry.key for entry in client.scan(b"job/")] == [lock.key]
    with pytest.raises(RuntimeError, match="held once"), lock:
        pass


def test_a_waiter_whose_lease_ended_queues_up_again(client, background):
    with client.lock("job", ttl=60) as first:
        waiting = background(client.lock, "job", ttl=60)
        wait_for_contenders(client, 2)
        revoke(client, next(e.lease for e in client.scan(b"job/") if e.key != first.key))
    assert client.entry(waiting.result(WAIT_S).key)


def test_writes_are_fenced(client):
    writes = [
        lambda lock: lock.put("k", "late"),
        lambda lock: lock.delete("k"),
        lambda lock: lock.update("k", str.upper),
        lambda lock: lock.compare_and_swap("k", "v", "late"),
    ]
    for write in writes:
        with client.lock("job", ttl=60) as lock:
            write(lock)
            assert lock.put("k", "v").header.revision == client.entry("k").mod_revision
            client.delete(lock.key)
            with pytest.raises(LockLost, match="key was deleted"):
                write(lock)
            assert client.value("k") == "v"


def test_a_holder_notices_that_its_key_is_gone(client):
    with client.lock("job", ttl=600) as lock:
        assert not lock.lost.wait(0.2)
        client.delete(lock.key)
        assert lock.lost.wait(WAIT_S)


def hold(client, kind):
    if kind == "job":
        client.queue("jobs").put("payload")
    return {
        "lock": lambda: client.lock("job", ttl=600),
        "leadership": lambda: client.election("job", ttl=600).campaign("me"),
        "permit": lambda: client.semaphore("job", 2, ttl=600),
        "job": lambda: client.queue("jobs", ttl=600).claim(),
    }[kind]()


@pytest.mark.parametrize("kind", ["lock", "leadership", "permit", "job"])
def test_a_block_whose_lease_has_ended_raises(client, kind):
    held = hold(client, kind)
    assert not held.lost.is_set()
    with pytest.raises(LockLost, match="is no longer"), held:
        revoke(client, held.lease.id)


@pytest.mark.parametrize("kind", ["lock", "leadership", "permit", "job"])
def test_a_release_reports_a_loss_once_and_a_close_never(client, kind):
    def release(held):
        return held.resign() if kind == "leadership" else held.release()

    release(hold(client, kind))
    held = hold(client, kind)
    revoke(client, held.lease.id)
    with pytest.raises(LockLost, match="is no longer"):
        release(held)
    release(held)
    held = hold(client, kind)
    revoke(client, held.lease.id)
    held.close()


def test_a_loss_that_only_the_client_has_noticed_is_raised_after_the_release(client):
    lock = hold(client, "lock")
    client.delete(lock.key)
    with pytest.raises(LockLost, match="its key was deleted"), lock:
        eventually((getattr(lock, "_async", None) or lock._target)._loss.is_set)
    assert not client.list_leases().leases


def test_a_program_is_not_told_of_a_loss_that_it_has_seen(client):
    def write(lock):
        with pytest.raises(LockLost):
            lock.put("k")

    for notice in (
        write,
        lambda lock: lock.lost.wait(WAIT_S),
        lambda lock: eventually(lock.lost.is_set),
        lambda lock: eventually(lambda: bool(lock.lease.lost.reason)),
    ):
        with hold(client, "lock") as lock:
            revoke(client, lock.lease.id)
            notice(lock)
            lock.release()


def test_a_loss_does_not_hide_the_blocks_own_error(client):
    lock = hold(client, "lock")
    revoke(client, lock.lease.id)
    with pytest.raises(KeyError), lock:
        raise KeyError


def test_a_block_may_end_its_own_lock(client):
    with hold(client, "lock") as lock:
        lock.release()
    with hold(client, "lock") as lock:
        lock.lease.revoke()
    with hold(client, "job") as job:
        assert job.complete()
    with hold(client, "lock"):
        client.close()
    assert lock.lost.reason == "it was released"


@pytest.mark.parametrize("change", ["another lease", "no lease"])
def test_a_leader_keeps_leading_when_its_key_leaves_its_lease(client, background, change):
    def call(method, **fields):
        request = getattr(election_pb2, f"{method}Request")(**fields)
        return client.call(f"v3electionpb.Election/{method}", request)

    leader = call("Campaign", name=b"job", lease=client.lease(600).id, value=b"first").leader
    if change == "another lease":
        leader.lease = client.lease(600).id
        call("Proclaim", leader=leader, value=b"moved")
    else:
        client.put(leader.key, "moved")
    election = client.election("job", ttl=60)
    assert election.leader() == next(election.observe()) == "moved"
    with pytest.raises(LockTimeout):
        election.campaign("second", timeout_s=0)
    second = background(election.campaign, "second")
    wait_for_contenders(client, 2)
    call("Resign", leader=leader)
    assert second.result(WAIT_S).put("k") and election.leader() == "second"


def test_any_older_key_under_the_name_blocks_and_is_named(client, caplog, background):
    client.put("job/state")
    with pytest.raises(LockTimeout, match="b'job/state', which has no lease"):
        client.lock("job", timeout_s=0)
    waiting = background(client.lock, "job", ttl=60)
    eventually(lambda: "waits for b'job/state'" in caplog.text)
    client.delete("job/state")
    waiting.result(WAIT_S).release()
    with client.lock("job/part", ttl=60), pytest.raises(LockTimeout):
        client.lock("job", timeout_s=0)


def test_a_release_deletes_a_key_that_has_left_its_lease(client):
    with client.lock("job", ttl=60) as lock:
        client.put(lock.key, "written by hand")
    assert client.get("job/", prefix=True).count == 0


def test_a_lock_alternates_with_etcdctl(client, server, background):
    first = client.lock("job", ttl=60)
    with etcdctl(server, "lock", "job") as other:
        wait_for_contenders(client, 2)
        third = background(client.lock, "job", ttl=60)
        wait_for_contenders(client, 3)
        first.release()
        key = other.stdout.readline().strip()
        assert client.entry(key) and not third.done()
        other.terminate()
        assert third.result(WAIT_S).revision > first.revision
        assert client.entry(key) is None


def test_an_election_is_shared_with_etcdctl(client, server):
    election = client.election("job", ttl=60)
    leaders = election.observe()
    assert next(leaders) is None
    term = election.campaign("python")
    assert next(leaders) == "python"
    term.proclaim("python 2")
    assert next(leaders) == "python 2"
    with etcdctl(server, "elect", "--listen", "job") as listener:
        assert [listener.stdout.readline() for _ in "kv"] == [
            f"{term.key.decode()}\n",
            "python 2\n",
        ]
    with etcdctl(server, "elect", "job", "go") as other:
        wait_for_contenders(client, 2)
        term.resign()
        assert other.stdout.readline().startswith("job/")
        assert next(leaders) == election.leader() == "go"
        with pytest.raises(LockLost):
            term.proclaim("python 3")
        other.terminate()
        assert next(leaders) is None
