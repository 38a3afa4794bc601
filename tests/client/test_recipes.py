"""The queue, the semaphore, the barrier and registration. `tests/client/recipes` adds faults."""

import pytest

from kvstore.client import (
    AsyncClient,
    BarrierBroken,
    Closed,
    Key,
    LockLost,
    LockTimeout,
    OutcomeUnknown,
    Put,
)
from kvstore.client.kv import AsyncKV
from tests.client.peers import WAIT_S, eventually

TTL = 600


def count(client, prefix):
    return client.get(prefix, prefix=True, count_only=True).count


def test_jobs_come_in_order_and_a_released_one_comes_first(client):
    jobs = client.queue("q", ttl=TTL)
    assert [jobs.put(value) for value in "abc"] == [0, 1, 2]
    first, second = jobs.claim(), jobs.claim()
    assert (first.payload, second.payload, second.number, jobs.count()) == ("a", "b", 1, 3)
    first.release()
    assert second.complete()
    for expected in (("a", 2), ("c", 1)):
        with jobs.claim(timeout_s=0) as job:
            assert (job.payload, job.attempt) == expected
            job.complete(then=Put("last", job.payload))
    assert (jobs.count(), client.value("last"), count(client, "q/claims/")) == (0, "c", 0)
    for timeout_s in (0, 0.2):
        with pytest.raises(LockTimeout):
            jobs.claim(timeout_s=timeout_s)


def test_an_id_is_used_once_even_after_its_job_is_complete(client):
    jobs = client.queue(b"q", ttl=TTL)
    assert [jobs.put(b"x", id="7"), client.queue(b"q").put(b"y", id="7")] == [0, 0]
    job = jobs.claim()
    assert (job.payload, job.complete()) == (b"x", True)
    assert (jobs.put(b"z", id="7"), jobs.count(), client.queue(b"q").put(b"")) == (0, 0, 1)


def test_completing_checks_the_claim_and_the_conditions(client):
    jobs = client.queue("q", ttl=TTL)
    jobs.put("a")
    stale = jobs.claim()
    assert not stale.complete(Key("missing").exists, then=Put("result", "early"))
    client.revoke_lease(stale.lease.id)
    job = jobs.claim()
    for write in (lambda: stale.complete(then=Put("result")), lambda: stale.put("result")):
        with pytest.raises(LockLost, match="job 0 is no longer claimed"):
            write()
    assert (client.value("result"), job.complete(), jobs.count()) == (None, True, 0)
    with pytest.raises(LockLost, match="it was completed"):
        job.complete()


def test_only_one_of_several_calls_completes_a_job(client, background):
    jobs = client.queue("q", ttl=TTL)
    jobs.put("a")
    job = jobs.claim()
    calls = {name: background(job.complete, then=Put("result", name)) for name in "abcd"}
    errors = {name: type(call.exception(WAIT_S)) for name, call in calls.items()}
    assert errors == dict.fromkeys("abcd", LockLost) | {client.value("result"): type(None)}


def test_concurrent_puts_on_one_queue_need_one_transaction_each(client, background, monkeypatch):
    sent, txn = [], AsyncKV.txn
    monkeypatch.setattr(AsyncKV, "txn", lambda *a, **k: sent.append(1) or txn(*a, **k))
    jobs = client.queue("q")
    puts = [background(jobs.put, "job") for _ in range(16)]
    assert (sorted(put.result(WAIT_S) for put in puts), len(sent)) == ([*range(16)], 16)


def test_a_claim_passes_over_deleted_jobs(client):
    jobs = client.queue("q", ttl=TTL)
    for _ in range(40):
        jobs.put("old")
    client.delete("q/jobs/", prefix=True)
    jobs.put("new")
    assert jobs.claim(timeout_s=0).payload == "new"


def test_idle_workers_are_served_in_turn(client, background):
    jobs, waiting = client.queue("q", ttl=TTL), []
    for number in range(3):
        waiting.append(background(jobs.claim))
        eventually(lambda number=number: count(client, "q/idle/") == number + 1)
    for worker, value in zip(waiting, "abc", strict=True):
        assert not worker.done()
        jobs.put(value)
        assert worker.result(WAIT_S).payload == value


def test_lost_answers_neither_add_nor_complete_a_job_twice(start, connect):
    cluster = start(1, links=False, call_faults=True)
    client = connect(cluster.endpoints)
    jobs = client.queue("q", ttl=TTL)
    with cluster.lose_answer(method="Txn", prefix="q/jobs/", count=1):
        assert jobs.put("a", id="a") == 0
    with (
        cluster.lose_answer(method="Txn", prefix="q/jobs/", count=1),
        pytest.raises(OutcomeUnknown),
    ):
        jobs.put("b")
    with cluster.lose_answer(method="Txn", prefix="q/claims/", count=1):
        job = jobs.claim()
    with cluster.lose_answer(method="Txn", prefix="result", count=1):
        assert job.complete(then=Put("result", job.payload))
    assert (client.entry("result").version, client.value("result"), jobs.count()) == (1, "a", 1)


def test_a_semaphore_admits_its_limit_and_then_one_after_the_other(client, background):
    held = [client.semaphore("s", 2, ttl=TTL) for _ in range(2)]
    with pytest.raises(LockTimeout):
        client.semaphore("s", 2, timeout_s=0)
    with pytest.raises(ValueError, match="has the limit 2, not 3"):
        client.semaphore("s", 3)
    waiting = []
    for number in range(3):
        waiting.append(background(client.semaphore, "s", 2, ttl=TTL))
        eventually(lambda number=number: count(client, "s/") == number + 3)
    for waiter in waiting:  # the oldest holder stays
        assert not waiter.done()
        (released := held.pop()).release()
        held.append(waiter.result(WAIT_S))
    with pytest.raises(LockLost):
        released.put("key")
    held[0].put("key")


def test_a_barrier_lets_its_parties_pass_twice_and_leaves_no_key(client, background):
    for _ in range(2):
        waiting = [background(client.barrier, "b", 3, ttl=TTL) for _ in range(2)]
        eventually(lambda: count(client, "b/waiting/") == 2)
        with pytest.raises(ValueError, match="'b' waits for 3 parties, not 2"):
            client.barrier("b", 2)
        assert not any(party.done() for party in waiting)
        client.barrier("b", 3)
        assert [party.result(WAIT_S) for party in waiting] == [None, None]
        assert count(client, "b/") == 0


@pytest.mark.parametrize("how", ["dies", "gives up", "starts again"])
def test_a_barrier_tells_the_others_when_a_party_leaves(client, background, how):
    survivor = background(client.barrier, "b", 4, party="one", ttl=TTL)
    background(client.barrier, "b", 4, party="two", ttl=TTL)
    eventually(lambda: count(client, "b/waiting/") == 2)
    if how == "dies":
        client.revoke_lease(client.entry("b/waiting/two").lease)
    else:
        with pytest.raises(LockTimeout):
            client.barrier("b", 4, party="three" if how == "gives up" else "two", timeout_s=0)
    assert isinstance(survivor.exception(WAIT_S), BarrierBroken)


def test_a_party_whose_client_is_closed_is_told_so(server, client, connect, background):
    own = connect(server.endpoints)
    party = background(own.barrier, "b", 2, ttl=TTL)
    eventually(lambda: count(client, "b/waiting/") == 1)
    own.close()
    assert isinstance(party.exception(WAIT_S), Closed)


def test_a_registered_key_comes_back_until_it_is_closed(client):
    with (
        client.register("web", "here", ttl=TTL),
        client.events("web", filters=["NODELETE"]) as puts,
    ):
        client.revoke_lease(client.entry("web").lease)
        assert puts.poll(WAIT_S).value == "here"
        client.delete("web")
        assert puts.poll(WAIT_S).value == "here"
    assert client.value("web") is None


def test_bad_names_and_numbers_are_refused(client):
    for call in (
        lambda: client.queue(""),
        lambda: client.queue("q", ttl=0),
        lambda: client.queue("q").put("job", id=""),
        lambda: client.namespace(""),
        lambda: client.semaphore("s", 0),
        lambda: client.barrier("b", 1.5),
        lambda: client.register("key", ttl=0),
        lambda: client.put("key", ttl=5, lease=7),
    ):
        with pytest.raises(ValueError, match=r"must|excludes"):
            call()
    assert client.list_leases().leases == []


def test_likely_mistakes_are_named(client):
    async def increment(old):
        return old + 1

    jobs = client.queue("q", ttl=TTL)
    jobs.put("a")
    job = jobs.claim()
    client.put("data/key", "x")
    for call, error, text in (
        (lambda: jobs.claim(timeout_s="1"), TypeError, "timeout_s must be a number"),
        (lambda: client.semaphore("s", 1, timeout_s="1"), TypeError, "timeout_s must be a number"),
        (lambda: client.barrier("b", 1, timeout_s="1"), TypeError, "timeout_s must be a number"),
        (lambda: client.semaphore("data", 2), ValueError, "'data/key' belongs to no semaphore"),
        (lambda: job.complete(Put("key")), TypeError, "pass it as then="),
        (lambda: Put("key", ttl=3), ValueError, "pass lease="),
        (lambda: client.json.update("n", increment, 0), TypeError, "not async"),
    ):
        with pytest.raises(error, match=text):
            call()
    assert job.complete()


def test_a_plain_with_on_the_async_client_names_the_right_form():
    client = AsyncClient("127.0.0.1:1")
    with pytest.raises(TypeError, match="`async with`"), client.semaphore("s", 1):
        pass
