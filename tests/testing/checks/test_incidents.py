"""An incident is judged by what the process does within the patience, whatever comes later."""

import asyncio
import contextlib
import re
from dataclasses import replace
from random import Random, uniform

import pytest

from kvstore.api.operations import Span
from kvstore.client import AsyncClient, ClientError, Delete, Key, Put
from kvstore.cluster.recording.calls import Call, Ending, Watch
from kvstore.cluster.recording.records import Fault
from kvstore.cluster.recording.run import Change, Process, Reach, Recording
from kvstore.testing import simulate
from kvstore.testing.checks.verdict import judge
from tests.testing.checks.said import said_by
from tests.testing.simulation import misuse
from tests.testing.simulation.misuse import serve, until_lost

S = 10**9
LEVELS = re.compile(r"(?m)^\s*((?:error|warning) [a-z-]+): ")


def findings(scenario, seeds=(1,), **options):
    """Return those that a test reports, whatever its verdict is."""
    return set(LEVELS.findall(said_by(simulate(seeds=seeds, **options)(scenario))))


async def again(step, backoff_s):
    while True:
        with contextlib.suppress(ClientError):
            await step()
        await asyncio.sleep(backoff_s)


async def lists(etcd, backoff_s):
    async def step():
        await etcd.get("config")  # another call that has to succeed first
        start = (await etcd.get("jobs/", prefix=True)).header.revision + 1
        async with etcd.events("jobs/", prefix=True, start_revision=start) as events:
            async for _ in events:
                pass

    await again(step, backoff_s)


async def reloads_another_key(etcd, backoff_s):
    async def step():
        async with etcd.events("jobs/", prefix=True) as events:
            await etcd.value("summary")
            async for _ in events:
                await etcd.value("summary")

    await again(step, backoff_s)


async def drops_its_cache(etcd, backoff_s):
    cache = {}

    async def invalidate():
        try:
            async with etcd.events("jobs/", prefix=True) as events:
                cache.clear()
                async for event in events:
                    cache.pop(event.key, None)
        finally:
            cache.clear()

    async def look_up():
        if "jobs/1" not in cache:
            cache["jobs/1"] = await etcd.value("jobs/1")

    await asyncio.gather(again(invalidate, backoff_s), again(look_up, 3))


async def registers(etcd, backoff_s):
    async def step():
        lease = await etcd.lease(3)
        await etcd.put("services/web", "up", lease=lease)
        while not lease.lost:
            await asyncio.sleep(0.1)

    await again(step, backoff_s)


async def releases(etcd, backoff_s):
    async def step():
        lease = await etcd.lease(3)
        try:
            await etcd.txn(Key("job").missing, then=Put("job", "", lease=lease))
            await asyncio.sleep(0.5)
            await etcd.delete("job")
        except ClientError:
            await asyncio.sleep(backoff_s)
        await lease.revoke()

    await again(step, 0.1)


async def fail_one_release(sim):
    sim.fail_release(prefix="job", count=1, error="corrupt")
    await asyncio.sleep(1)


async def compact(sim):
    sim.compact_watch()


async def expire(sim):
    sim.expire_lease()


INCIDENTS = [
    (lists, compact, "error watch-abandoned"),
    (registers, expire, "error key-not-restored"),
    (releases, fail_one_release, "error lock-kept"),
]


@pytest.mark.medium
@pytest.mark.parametrize(("service", "fault", "finding"), INCIDENTS)
@pytest.mark.parametrize("draw", range(4))
def test_an_answer_is_an_error_exactly_if_it_comes_after_the_patience(
    service, fault, finding, draw
):
    random = Random(f"{finding}/{draw}")
    patience_s, late = random.uniform(3, 20), draw % 2
    backoff_s = patience_s + random.uniform(2.5, 6) if late else random.uniform(0, patience_s - 0.5)

    async def scenario(sim):
        sim.spawn("web", serve, service, backoff_s)
        sim.spawn("producer", misuse.producer)
        sim.spawn("reader", misuse.reader)
        await asyncio.sleep(random.uniform(2.2, 2.8))
        await fault(sim)
        await asyncio.sleep(30)

    assert findings(scenario, patience_s=patience_s) == ({finding} if late else set())


@pytest.mark.medium
@pytest.mark.parametrize(
    "service", [lists, reloads_another_key, drops_its_cache, registers, releases]
)
def test_no_mix_of_faults_blames_a_process_that_backs_off_within_the_patience(service):
    @simulate(seeds=4, strict=True)
    async def test(sim):
        sim.spawn("producer", misuse.producer)
        sim.spawn("web", serve, service, uniform(0, 9.5))  # the simulation seeds it
        await sim.chaos(seconds=25)

    test()


@pytest.mark.medium
@pytest.mark.parametrize("service", [reloads_another_key, drops_its_cache])
def test_a_fresh_start_after_a_lost_watch_gets_not_even_a_warning(service):
    async def scenario(sim):
        sim.spawn("producer", misuse.producer)
        sim.spawn("web", serve, service, 1)
        # Let the look-up at 6 s hit the cache. Reads at 0, 3 and 6 s would look like polling.
        await asyncio.sleep(6.5)
        with sim.silence_watch():
            await asyncio.sleep(0.5)
            sim.compact_watch()
        await asyncio.sleep(12)

    assert findings(scenario, seeds=range(1, 6)) == set()


def test_a_later_fault_that_restarts_the_process_is_no_excuse():
    async def scenario(sim):
        await misuse.compacted(sim, after_compaction="give up")
        await asyncio.sleep(11)
        sim.restart("cache")
        await asyncio.sleep(2)

    assert findings(scenario) == {"error watch-abandoned"}


@pytest.mark.medium
@pytest.mark.parametrize(("key", "errors"), [("jobs/1", set()), ("jobs/none", {"watch-abandoned"})])
def test_a_read_of_a_key_that_never_existed_replaces_no_watch(key, errors):
    async def prober(etcd, _):
        with contextlib.suppress(ClientError):
            async for _ in await etcd.events("jobs/", prefix=True):
                pass
        await again(lambda: etcd.get(key), 1)

    async def scenario(sim):
        sim.spawn("producer", misuse.producer)
        sim.spawn("web", serve, prober, 0)
        await asyncio.sleep(2.5)
        sim.compact_watch()
        await asyncio.sleep(12)

    assert findings(scenario) == {f"error {name}" for name in errors}


@pytest.mark.parametrize(("fault", "errors"), [("restart", []), ("partition", ["watch-abandoned"])])
def test_the_patience_begins_anew_after_a_fault_that_hides_attempts(fault, errors):
    watch = Watch(Span(b"a", b"b"), S, first=2, last=1, end=5 * S, ending=Ending.CUT)
    recording = Recording(
        processes=[Process("program", [Call(S, 5 * S, "Watch", watches=[watch])])],
        changes=[Change(6 * S, 2, b"a", "missed")],
        faults=[Fault(fault, ["m0"], 5 * S, 9 * S, effect=1)],
        reach={fault: Reach.MEMBERS},
        end=18 * S,
    )
    assert judge(recording, strict=True).errors == errors
    assert judge(replace(recording, end=25 * S), strict=True).errors == ["watch-abandoned"]


def test_the_time_in_which_a_process_is_frozen_does_not_count():
    async def scenario(sim):
        sim.spawn("web", serve, lists, 5)
        await asyncio.sleep(2.5)
        sim.compact_watch()
        await asyncio.sleep(1)
        with sim.pause("web"):
            await asyncio.sleep(30)
        await asyncio.sleep(10)

    assert findings(scenario) == set()


def test_a_healthy_thread_does_not_hide_one_that_keeps_an_ended_lease():
    async def both():
        await asyncio.gather(misuse.reporter(False), misuse.producer())

    async def scenario(sim):
        sim.spawn("web", both)
        await asyncio.sleep(2)
        sim.expire_lease()
        await asyncio.sleep(3)

    assert findings(scenario) == {"error no-recovery"}


def test_a_process_that_waits_for_its_own_lock_has_kept_it():
    async def worker():
        async def step():
            if (await etcd.txn(Key("job").missing, then=Put("job", "", lease=lease))).succeeded:
                await etcd.delete("job")

        async with AsyncClient(timeout_s=2) as etcd:
            lease = await etcd.lease(3)
            await again(step, 0.3)

    async def scenario(sim):
        sim.spawn("web", worker)
        await asyncio.sleep(2)
        await fail_one_release(sim)

    assert findings(scenario) == {"error lock-kept"}


@pytest.mark.medium
@pytest.mark.parametrize("revokes", [False, True])
def test_a_place_in_a_queue_must_not_outlive_its_failed_wait(revokes):
    async def candidate():
        async def step():
            lease = await etcd.lease(3)
            await etcd.put(f"leader/{lease.id:x}", "", lease=lease)
            try:
                await etcd.get("leader/", prefix=True)
                async for _ in await etcd.events("leader/", prefix=True):
                    pass
            finally:
                if revokes:
                    await lease.revoke()

        async with AsyncClient(timeout_s=2) as etcd:
            await again(step, 0.3)

    async def scenario(sim):
        await sim.async_client().lock("leader").__aenter__()
        sim.spawn("web", candidate)
        await asyncio.sleep(2.5)
        sim.compact_watch(prefix="leader/z")
        await asyncio.sleep(15)

    found = findings(scenario, allow=["list-watch-gap"])
    assert found == (set() if revokes else {"error lock-kept"})


def test_a_write_that_was_in_flight_when_its_lock_ended_is_only_a_warning():
    async def scenario(sim):
        await misuse.paused_holder(sim, True)

    assert findings(scenario) == {"warning write-without-lock"}


def test_a_claim_on_a_last_job_may_be_dropped():
    async def worker():
        async with AsyncClient(timeout_s=2) as etcd:
            for job, work_s in enumerate([0.5, 1000]):
                lease = await etcd.lease(3)
                await etcd.put(f"claims/{job}", "mine", lease=lease)
                await asyncio.sleep(work_s)
                await lease.revoke()

    async def scenario(sim):
        await misuse.expired(sim, lambda _: worker(), None)

    assert findings(scenario) == {"warning key-not-restored"}


@pytest.mark.medium
@pytest.mark.parametrize("restored", [0, 1, 2])
def test_every_key_of_a_lease_must_be_restored_also_after_a_clean_exit_from_its_block(restored):
    async def service(etcd, _):
        for ports in (2, restored):
            async with etcd.lease(3) as lease:
                for port in range(ports):
                    await etcd.put(f"web/{8000 + port}", "up", lease=lease)
                await lease.lost.wait()

    async def scenario(sim):
        await misuse.expired(sim, lambda _: serve(service, 0), None)

    assert findings(scenario) == (set() if restored == 2 else {"error key-not-restored"})


@pytest.mark.parametrize(("error", "found"), [("", set()), ("corrupt", {"error key-not-restored"})])
def test_a_registration_may_take_a_new_name_but_must_succeed(error, found):
    async def service(etcd, _):
        for name in ("web/red", "web/pink"):
            async with etcd.lease(3) as lease:
                with contextlib.suppress(ClientError):
                    await etcd.put(name, "up", lease=lease)
                await lease.lost.wait()

    async def scenario(sim):
        await misuse.expired(sim, lambda _: serve(service, 0), None)
        if error:
            sim.fail(error, method="Put", count=1)
        await asyncio.sleep(3)

    assert findings(scenario) == found


def test_a_watch_that_goes_on_from_the_own_new_registration_has_no_gap():
    async def service(etcd, _):
        async def step():
            lease = await etcd.lease(3)
            start = (await etcd.put("web", "up", lease=lease)).header.revision + 1
            async with etcd.events("web", start_revision=start) as events:
                await anext(events)

        await again(step, 1)

    async def scenario(sim):
        sim.spawn("web", serve, service, 0)
        await asyncio.sleep(2.5)
        with sim.silence_watch():
            sim.expire_lease()
            sim.compact_watch()
        await asyncio.sleep(12)

    assert findings(scenario) == set()


def test_a_job_may_give_up_the_first_mutex_that_it_takes():
    async def job(etcd, _):
        async with etcd.lease(3) as lease:
            await etcd.txn(Key("nightly").missing, then=Put("nightly", "", lease=lease))
            await lease.lost.wait()
        await asyncio.sleep(60)

    async def scenario(sim):
        await misuse.expired(sim, lambda _: serve(job, 0), None)

    assert findings(scenario) == {"warning key-not-restored"}


@pytest.mark.medium
@pytest.mark.parametrize("draw", range(5))
def test_a_health_check_at_any_pace_does_not_hide_a_gap(draw):
    async def cache(etcd, pause_s):
        follower = misuse.follower(after_compaction="from now")
        await asyncio.gather(follower, again(lambda: etcd.get("health"), pause_s))

    async def scenario(sim):
        sim.spawn("producer", misuse.producer)
        sim.spawn("cache", serve, cache, Random(draw).uniform(0.3, 3))
        await asyncio.sleep(7.5)
        with sim.silence_watch():
            await asyncio.sleep(0.7)
            sim.compact_watch()
        await asyncio.sleep(1)

    # A poll that happens to come with the new watch leaves a doubt.
    assert findings(scenario) in ({"error watch-gap"}, {"warning watch-gap"})


def test_a_holder_with_fenced_writes_need_not_take_its_lost_lock_again():
    async def scenario(sim):
        sim.spawn("web", misuse.holder, fenced=True, work_s=40)
        await asyncio.sleep(2)
        with sim.pause("web"):
            await asyncio.sleep(5)
        await asyncio.sleep(20)

    assert findings(scenario) <= {"warning key-not-restored"}


def test_a_key_that_is_meant_to_expire_is_not_a_lock():
    async def renderer(etcd, delay_s):
        await asyncio.sleep(delay_s)
        await etcd.put("page", "cached", ttl=4)
        await again(lambda: etcd.put("requests", "counted"), 0.5)

    async def scenario(sim):
        for name, delay_s in (("a", 0), ("b", 8)):
            sim.spawn(name, serve, renderer, delay_s)
        await asyncio.sleep(1)
        sim.pause("a").heal()
        await asyncio.sleep(12)

    assert findings(scenario) == set()


def test_a_former_leader_may_update_its_own_status():
    async def member(etcd, key):
        async with etcd.lock("leader", ttl=3) as lock:
            while not lock.lost:
                await etcd.put(key, "leader")
                await asyncio.sleep(0.5)
            await asyncio.sleep(4)
            await etcd.put(key, "follower")
            await asyncio.sleep(60)

    async def scenario(sim):
        for number in (1, 2):
            sim.spawn(f"w{number}", serve, member, f"status/{number}")
        await asyncio.sleep(3)
        sim.expire_lease(prefix="leader/")
        await asyncio.sleep(7)

    assert "error write-without-lock" not in findings(scenario)


def test_a_strict_failure_names_the_patience():
    async def scenario(sim):
        await misuse.compacted(sim, after_compaction="give up")

    with pytest.raises(AssertionError, match="raise patience_s"):
        simulate(seeds=[1], strict=True)(scenario)()


def test_a_former_leader_need_not_replace_its_watch():
    async def leader():
        async with AsyncClient(timeout_s=2) as etcd:
            with contextlib.suppress(ClientError):
                async with etcd.lock("leader", ttl=3), etcd.events("jobs/", prefix=True) as events:
                    async for _ in events:
                        pass
            await asyncio.Event().wait()

    async def scenario(sim):
        sim.spawn("web", leader)
        await asyncio.sleep(2.5)
        sim.compact_watch(prefix="jobs/")
        await asyncio.sleep(15)

    assert findings(scenario) == set()


@pytest.mark.parametrize("wrong", [0, -1, "10", None, float("inf")])
def test_a_wrong_patience_is_named(wrong):
    with pytest.raises(ValueError, match="patience_s: expected a number above 0"):
        simulate(patience_s=wrong)


def after_compaction(service):
    """Return the findings on a service whose watches fall behind, and are compacted."""

    async def scenario(sim):
        sim.spawn("producer", misuse.producer)
        sim.spawn("web", serve, service, 0)
        await asyncio.sleep(2.5)
        with sim.silence_watch():
            await asyncio.sleep(1)
            sim.compact_watch()
        await asyncio.sleep(15)

    return findings(scenario)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("key", "lasts_s", "level"),
    [("jobs/", None, "error"), ("jobs/", 25, "warning"), ("quiet/", None, "warning")],
)
def test_a_lost_watch_is_an_error_if_it_misses_events_and_stays_without_faults(key, lasts_s, level):
    async def service(etcd, _):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(until_lost(etcd, key, prefix=True), lasts_s)
        await asyncio.Event().wait()

    assert after_compaction(service) == {f"{level} watch-abandoned"}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("key", "works_meanwhile", "level"),
    [("override", True, "warning"), ("jobs/", False, "warning"), ("jobs/", True, "error")],
)
def test_a_wait_for_a_missing_key_or_before_other_work_may_be_given_up(key, works_meanwhile, level):
    async def service(etcd, _):
        waiting = asyncio.create_task(until_lost(etcd, key, prefix=key.endswith("/")))
        if not works_meanwhile:
            await waiting
        await again(lambda: etcd.put("progress", "some"), 0.5)

    assert after_compaction(service) == {f"{level} watch-abandoned"}


@pytest.mark.medium
@pytest.mark.parametrize("names", [("builds/17/", "builds/18/"), ("builds/red/", "builds/pink/")])
def test_a_process_may_go_on_to_watch_its_next_job(names):
    async def service(etcd, _):
        for name in names:
            await until_lost(etcd, name, prefix=True)

    assert after_compaction(service) <= {"warning watch-abandoned"}


def test_a_process_is_not_judged_before_its_next_renewal_could_tell_it_of_its_loss():
    async def service(etcd, _):
        async with etcd.register("web", "up", ttl=60):
            await asyncio.Event().wait()

    async def scenario(sim):
        sim.spawn("web", serve, service, 0)
        await asyncio.sleep(21)
        sim.expire_lease()

    assert findings(scenario) == set()


@pytest.mark.medium
@pytest.mark.parametrize(("tries", "level"), [(1, "warning"), (100, "error")])
def test_a_healthy_watch_does_not_hide_a_dead_one_in_its_range(tries, level):
    async def stuck(etcd):
        for _ in range(tries):
            await until_lost(etcd, "jobs/stop", prefix=True, start_revision=2)
            await asyncio.sleep(1)

    async def service(etcd, _):
        await asyncio.gather(stuck(etcd), lists(etcd, 0.1))

    assert after_compaction(service) == {f"{level} watch-abandoned"}


@pytest.mark.medium
@pytest.mark.parametrize(("lists_first", "level"), [(False, "warning"), (True, "error")])
def test_a_gap_is_an_error_only_if_the_process_had_read_the_values(lists_first, level):
    async def service(etcd, _):
        await misuse.follower(
            first="list" if lists_first else "from now", after_compaction="from now"
        )

    assert after_compaction(service) == {f"{level} watch-gap"}


@pytest.mark.medium
@pytest.mark.parametrize(
    ("tidies_s", "how", "level"),
    [(4, "plain", "error"), (1, "plain", "error"), (4, "looks", "warning"), (4, "fenced", "")],
)
def test_a_former_holder_must_not_delete_the_lock_of_its_successor(tidies_s, how, level):
    async def holder(etcd, _):
        lease = await etcd.lease(3)
        while not (
            took := await etcd.txn(Key("turn").missing, then=Put("turn", "", lease=lease))
        ).succeeded:
            lease = await etcd.lease(3) if lease.lost else lease
            await asyncio.sleep(0.2)
        await lease.lost.wait()
        await asyncio.sleep(tidies_s)
        if how == "looks":
            await etcd.get("turn")
        mine = [Key("turn").create_revision == took.revision] * (how == "fenced")
        await etcd.txn(*mine, then=Delete("turn"))

    async def scenario(sim):
        for name in "ab":
            sim.spawn(name, serve, holder, 0)
        await asyncio.sleep(2.5)
        sim.expire_lease(prefix="turn")
        await asyncio.sleep(8)

    assert findings(scenario) == ({f"{level} write-without-lock"} if level else set())


@pytest.mark.medium
@pytest.mark.parametrize(("rival_s", "level"), [(0, "error"), (8, "warning")])
def test_a_late_write_is_an_error_only_if_another_process_had_taken_the_lock(rival_s, level):
    async def worker(etcd, delay_s):
        await asyncio.sleep(delay_s)
        async with etcd.lock("billing", ttl=3):
            for number in range(7):
                await etcd.put(f"invoices/{delay_s}{number}", "issued")
                await asyncio.sleep(1)

    async def scenario(sim):
        sim.spawn("a", serve, lambda etcd, _: again(lambda: worker(etcd, 0), 99), 0)
        await asyncio.sleep(2.5)
        sim.expire_lease()
        sim.spawn("b", serve, worker, rival_s)
        await asyncio.sleep(20)

    assert f"{level} write-without-lock" in findings(scenario)


@pytest.mark.medium
def test_a_second_registration_is_not_described_as_a_lock():
    async def service(etcd, _):
        async def register():
            lease = await etcd.lease(3)
            await etcd.put(f"services/{lease.id:x}", "up", lease=lease)
            await asyncio.Event().wait()

        await again(register, 0.5)

    async def scenario(sim):
        sim.lose_answer(method="Put", count=1)
        sim.spawn("web", serve, service, 0)
        await asyncio.sleep(15)

    with pytest.raises(AssertionError, match="lock-kept") as raised:
        simulate(seeds=[1], strict=True)(scenario)()
    assert re.search("The registration of web .* registered twice", str(raised.value.__notes__))
