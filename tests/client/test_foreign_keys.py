"""A recipe never reports, changes or deletes a key under its name that it did not write."""

import pytest

from kvstore.client import LockTimeout, Put
from kvstore.client.recipes import barrier, queue
from tests.client.peers import WAIT_S, eventually

TTL = 600
JOB_0 = f"q/jobs/{0:020}"


def write_before(monkeypatch, owner, method, key):
    """Write a user's key between a recipe's read and its write."""
    original = getattr(owner, method)

    async def interfere(self, *arguments):
        await self._client.compare_and_swap(key, None, "data")
        return await original(self, *arguments)

    monkeypatch.setattr(owner, method, interfere)


@pytest.mark.parametrize("key", ["db/url", "db/1", "db/eu/{lease:x}", "db/web-{lease:x}"])
def test_nobody_leads_while_another_key_is_the_oldest(client, background, key):
    lease = client.lease(TTL)
    key = key.format(lease=lease.id)
    client.put(key, "data", lease=lease)
    election = client.election("db", ttl=TTL)
    leaders = election.observe()
    assert next(leaders) is None
    candidate = background(election.campaign, "me")
    eventually(lambda: client.get("db/", prefix=True).count == 2)
    assert election.leader() is None
    client.delete(key)
    candidate.result(WAIT_S)
    assert next(leaders) == election.leader() == "me"


@pytest.mark.parametrize("form", ["db/{:x}", "db/{:d}"])
def test_another_clients_candidate_leads(client, form):
    lease = client.lease(TTL)
    client.put(form.format(lease.id), "other", lease=lease)
    client.put("db/url", "data")
    assert client.election("db").leader() == "other"


def test_a_semaphore_does_not_count_the_holders_of_a_longer_name(client):
    with client.semaphore("s/eu", 2, ttl=TTL), pytest.raises(ValueError, match="no semaphore"):
        client.semaphore("s", 2)


@pytest.mark.parametrize(
    ("key", "value"),
    [("q/count", "17"), (JOB_0, "data"), ("q/ids/a", "data"), ("q/ids/a", "17")],
)
def test_a_put_refuses_a_key_in_its_way(client, key, value):
    client.put(key, value)
    before = list(client.scan("q/"))
    with pytest.raises(ValueError, match=f"{key}' belongs to no queue"):
        client.queue("q").put("job", id="a")
    assert list(client.scan("q/")) == before


@pytest.mark.parametrize("has_lease", [False, True])
def test_a_queue_notices_that_its_count_was_replaced(client, has_lease):
    jobs = client.queue("q", ttl=TTL)
    jobs.put("job")
    client.delete("q/count")
    client.put("q/count", **{"lease": client.lease(TTL)} if has_lease else {"value": "17"})
    for call in (lambda: jobs.put("job"), jobs.claim):
        with pytest.raises(ValueError, match="q/count' belongs to no queue"):
            call()
    assert client.entry("q/count").version == 1


def test_a_claim_refuses_a_head_that_has_just_been_written(client, monkeypatch):
    jobs = client.queue("q", ttl=TTL)
    jobs.put("job")
    write_before(monkeypatch, queue.AsyncQueue, "_claim", "q/head")
    with pytest.raises(ValueError, match="q/head' belongs to no queue"):
        jobs.claim()
    assert client.value("q/head") == "data"


def test_a_queue_works_beside_other_keys(client):
    jobs = client.queue("q", ttl=TTL)
    client.txn(then=[Put(key, "data") for key in ("q/17", "q/jobs/0", "q/jobs/01")])
    assert jobs.count() == 0
    client.txn(then=[Put(f"{JOB_0}/1", "data"), Put(f"q/claims/{0:020}/0", "data")])
    before = list(client.scan("q/"))
    jobs.put("job")
    with jobs.claim(timeout_s=0) as job:
        assert (job.payload, job.complete()) == ("job", True)
    with pytest.raises(LockTimeout):
        jobs.claim(timeout_s=0)
    assert [client.entry(entry.key) for entry in before] == before


def test_a_queue_of_release_0_12_goes_on(client):
    client.txn(then=[Put("q/count"), Put(JOB_0, "old"), Put("q/ids/a", "0"), Put("q/head", "0 1")])
    jobs = client.queue("q", ttl=TTL)
    assert (jobs.put("again", id="a"), jobs.put("new"), jobs.count()) == (0, 1, 2)
    assert [jobs.claim(timeout_s=0).payload for _ in range(2)] == ["old", "new"]


@pytest.mark.parametrize("parties", [1, 2])
@pytest.mark.parametrize("key", ["b/round", "b/waiting/report", "b/waiting/me"])
def test_a_barrier_refuses_a_key_in_its_way(client, key, parties):
    client.put(key, lease=client.lease(TTL))
    before = list(client.scan("b/"))
    with pytest.raises(ValueError, match="belongs to no"):
        client.barrier("b", parties, party="me", timeout_s=0)
    assert list(client.scan("b/")) == before


@pytest.mark.parametrize(("method", "parties"), [("_arrive", 1), ("_break", 2)])
def test_a_round_that_ends_spares_a_key_that_has_just_been_written(
    client, monkeypatch, method, parties
):
    write_before(monkeypatch, barrier._Party, method, "b/waiting/report")
    with pytest.raises(ValueError, match="belongs to no party"):
        client.barrier("b", parties, timeout_s=0)
    assert client.value("b/waiting/report") == "data"


def test_a_barrier_works_beside_other_keys(client, background):
    client.txn(then=[Put(key, "data") for key in ("b/waiting", "b/arrived/x", "b/intact/x/y")])
    before = list(client.scan("b/"))
    other = background(client.barrier, "b", 2, ttl=TTL)
    client.barrier("b", 2, ttl=TTL)
    other.result(WAIT_S)
    assert list(client.scan("b/")) == before
