"""The timeline of a failed simulation shows its cause, and marks what it leaves out."""

import asyncio
import contextlib
import itertools
import json
import random
import re
from html import unescape
from pathlib import Path

import pytest

from kvstore.client import AsyncClient, ClientError, Key, Put
from kvstore.testing.simulation import timeline
from tests.testing.simulation.once import failure


def saved(text):
    """Return the report of a failure, and the objects in its recording."""
    report = Path(re.search("report: (.*)", text)[1])
    lines = report.with_name("recording.jsonl").read_text().splitlines()
    return unescape(report.read_text()), [json.loads(line) for line in lines]


async def overwritten_by_its_own_write(sim):
    """A fenced write waits in a paused member, while its caller writes on through another."""
    paused = (sim.leader() + 1) % 3
    etcd, slow = sim.async_client(sim.leader()), sim.async_client(paused, timeout_s=1)
    async with etcd.lock("job", ttl=30) as lock:
        fence = Key(lock.key).create_revision == lock.revision
        await slow.get("state")
        with sim.pause(paused):
            with contextlib.suppress(ClientError):
                await slow.txn(fence, then=Put("state", "old"))
            await lock.put("state", "new")
            await asyncio.sleep(4)
        await asyncio.sleep(1)
        found = await etcd.value("state")
        for number in range(30):
            await lock.put("state", str(number))
    assert found == "new"


def test_a_write_that_is_applied_after_its_caller_gave_up_is_shown_with_what_it_overwrote():
    _, text = failure(overwritten_by_its_own_write)
    late = (
        'writes "state" = "old": applied 4.0 s after its caller gave up, at revision 4,'
        " over the newer write of revision 3"
    )
    scenario = ["but applied later as revision 4", 'writes "state" = "new" at revision 3', late]
    assert re.search(".*".join(map(re.escape, scenario)), text, re.DOTALL)
    report, objects = saved(text)
    assert late in report
    assert report.count('class="mark late"') == 1
    [call] = (each for each in objects if "applied" in each)
    assert call["request"]["then"][0]["value"] == '"old"'
    assert call["applied"]["revision"] == 4
    assert round(call["applied"]["late_ns"] / 1e9) == 4


def test_every_call_but_a_health_check_is_either_shown_or_counted_in_a_gap():
    _, text = failure(overwritten_by_its_own_write)
    gaps = " ".join(re.findall(r"⋮ +\((.*) left out\)", text))
    counted = sum(map(int, re.findall(r"(\d+) (?:\w+ )?(?:call|write)", gaps)))
    shown = len(re.findall(r' → |writes "state" = "\w+" at', text))
    assert counted + shown == sum(each.get("method", "Check") != "Check" for each in saved(text)[1])


def test_every_finding_and_its_calls_are_in_the_timeline_at_their_time():
    async def worker(name):
        async with AsyncClient() as etcd, etcd.lock("job", ttl=2):
            for number in range(4):
                await etcd.put("owner", f"{name}{number}")
                await asyncio.sleep(0.1)

    async def body(sim):
        workers = [sim.spawn("a", worker, "a")]
        while await sim.async_client().value("owner") != "a2":
            await asyncio.sleep(0.02)
        workers.append(sim.spawn("b", worker, "b"))
        with sim.pause("a"):
            await asyncio.sleep(4)
        await asyncio.sleep(1)
        for number in range(50):
            await sim.async_client().put("other", str(number))
        raise AssertionError("wrong")

    _, text = failure(body)
    rows = re.findall(r"^ *([\d.]+) s  (.*)", text, re.MULTILINE)
    assert sorted(rows, key=lambda row: float(row[0])) == rows
    assert any(re.fullmatch(r"a +\w+ write-without-lock", words) for _, words in rows)
    assert any(re.match(r'a +Put "owner" = "a3" on m\d → OK', words) for _, words in rows)
    assert any(re.match(r'b +writes "owner" = "b3"', words) for _, words in rows)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_in_any_seed_every_write_without_an_answer_is_tied_to_its_own_call(seed):
    """Each value is written once, so the store's history tells which call made which revision."""
    given_up, applied = set(), {}

    async def writer(name, member):
        async with AsyncClient(endpoints=[member], timeout_s=0.4) as etcd:
            for number in itertools.count():
                key, value = f"key{number % 2}", f"{name}-{number}"
                fenced = Key("stop").missing
                try:
                    await (
                        etcd.txn(fenced, then=Put(key, value))
                        if number % 3
                        else etcd.put(key, value)
                    )
                except ClientError:
                    given_up.add(value)
                await asyncio.sleep(0.2)

    async def body(sim):
        given_up.clear()
        draw = random.Random(seed)
        for name, member in zip("abc", sim.endpoints, strict=True):
            sim.spawn(name, writer, name, member)
        faults = [
            lambda: sim.pause(draw.randrange(3)),
            lambda: sim.partition([draw.randrange(3)]),
            lambda: sim.lose_answer(count=2),
            lambda: sim.kill(draw.randrange(3)),
        ]
        for fault in [lambda: sim.pause((sim.leader() + 1) % 3), *draw.sample(faults, 2)]:
            await asyncio.sleep(0.5)
            with fault():
                await asyncio.sleep(draw.choice([1, 3, 12]))
        sim.heal()
        await asyncio.sleep(2)
        for key in ("key0", "key1"):
            for event in await sim.async_client().history(key):
                applied[event.value] = event.revision
        raise AssertionError("wrong")

    _, text = failure(body, seeds=[seed])
    tied = {
        re.search(r"[abc]-\d+", str(each["request"]))[0]: each["applied"]
        for each in saved(text)[1]
        if "applied" in each
    }
    revisions = {value: each["revision"] for value, each in tied.items()}
    assert revisions == {value: applied[value] for value in given_up & set(applied)}
    assert any("late_ns" in each for each in tied.values())
    assert not any("rivals" in each for each in tied.values())
    others = re.search(r"(\d+) more writes? w\w+ applied without an answer", text)
    assert int(others[1] if others else 0) == max(0, len(tied) - timeline.MAX_UNANSWERED)
    assert text.count("but applied") >= min(len(tied), timeline.MAX_UNANSWERED)
