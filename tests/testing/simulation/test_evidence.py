"""A timeline shows what is near the cause, however much the program has written since."""

import asyncio
import contextlib
import itertools
import re

from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.api.operations import Action, Operation
from kvstore.client import AsyncClient, ClientError
from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.cluster.recording.run import Change, Exit, Process, Reach, Recording
from kvstore.testing.checks.verdict import judge
from kvstore.testing.simulation import evidence, timeline
from kvstore.testing.simulation.trial import Outcome, Plan
from tests.testing.simulation.once import failure


def outcome_of(writers, fault, in_doubt, message):
    """Return a run with one write a second, each of its own value, and then a failed scan."""
    calls, changes = {who: [] for who in writers}, []
    for number, who in enumerate(writers):
        time, key, value = number * NS_PER_S, f"{who}/{number}".encode(), f'"job-{number}"'
        put = Operation(Action.PUT, key, value=value)
        call = Call(time, time + 2, "Put", key, request=put, revision=number + 2)
        if number == in_doubt:
            call.code, call.hits = "UNAVAILABLE", (Hit(time, fault.name),)
        calls[who].append(call)
        changes.append(Change(time + 1, call.revision, key, value))
    end = (len(writers) + 1) * NS_PER_S
    scan = Call(end, end + 1, "Range", request=Operation(Action.GET, b"\0", b"\0"))
    test = Process("test", [scan], exits=[Exit(end + 2, "failed", failed=True)])
    recording = Recording(
        processes=[*(Process(who, own) for who, own in calls.items()), test],
        changes=changes,
        faults=[fault],
        reach={fault.name: Reach.CALLS},
        end=end + 2,
    )
    error = AssertionError(message)
    return Outcome(Plan(1), error, "", [], frozenset(), recording, judge(recording), {}, None, True)


def writers(least):
    """Draw who makes each write. Some processes are much busier than others."""
    bursts = st.tuples(st.sampled_from(["web", "cron", "worker"]), st.integers(1, 40))
    drawn = st.lists(bursts, min_size=least, max_size=6)
    return drawn.map(lambda each: [who for who, times in each for _ in range(times)])


@given(writers(0), writers(1), writers(0), st.data())
@settings(deadline=None)
def test_the_writes_around_a_fault_a_doubt_and_a_named_value_are_shown(before, during, after, data):
    everyone = before + during + after
    start, end = len(before), len(before + during)
    in_doubt = data.draw(st.integers(start, end - 1))
    named = data.draw(st.integers(0, len(everyone) - 1))
    fault = Fault("lose-answer", [], start * NS_PER_S - 1, end * NS_PER_S - 1, effect=1)
    lines = list(timeline.lines(outcome_of(everyone, fault, in_doubt, f"job-{named} ran twice")))

    def first(who, since):
        return everyone.index(who, since)

    expected = {in_doubt, named}
    expected.update(first(who, start) for who in during)
    expected.update(first(who, end) for who in after)
    if everyone[in_doubt] in everyone[in_doubt + 1 :]:
        expected.add(first(everyone[in_doubt], in_doubt + 1))  # the retry, if it is one
    assert expected <= {int(number) for number in re.findall(r'"job-(\d+)"', "\n".join(lines))}
    assert sum("lose-answer" in line for line in lines) == 3
    assert len(lines) <= 2 * (evidence.MAX_ROWS + 2) + 1


async def ticks_twice(sim):
    """The fault refuses the cursor, so the scheduler adds a job again. No call is in doubt."""

    async def scheduler():
        async with AsyncClient() as etcd:
            tick = 0
            for number in itertools.count():
                with contextlib.suppress(ClientError):
                    await etcd.put(f"runs/{number}", f"tick-{tick}")
                    await etcd.put("cursor", str(tick))
                    tick += 1
                await asyncio.sleep(0.1)

    sim.spawn("scheduler", scheduler)
    await asyncio.sleep(2)
    with sim.fail("timeout", prefix="cursor", count=1):
        await asyncio.sleep(1)
    await asyncio.sleep(4)
    ticks = [entry.value async for entry in sim.async_client().scan("runs/")]
    if len(ticks) != len(set(ticks)):
        raise AssertionError("wrong")


def test_both_writes_of_a_doubled_tick_are_shown_although_the_error_names_nothing():
    _, text = failure(ticks_twice)
    assert re.search(r'= ("tick-\d+") at .*\n.*Put "cursor" .* hit by fail.*\n.*= \1 at', text)


def test_a_lost_update_far_from_any_fault_is_shown_with_its_read():
    async def body(sim):
        async def sell(pause_s):
            async with AsyncClient() as etcd:
                stock = int(await etcd.value("stock") or 0)
                await asyncio.sleep(pause_s)
                await etcd.put("stock", str(stock - 1))

        for number in range(40):
            slow = sim.spawn("slow", sell, 0.5) if number == 20 else None
            await asyncio.sleep(0.2)
            await sell(0)
            if slow:
                await slow
        raise AssertionError("wrong")

    read, theirs, own = 'slow .*"stock" = "-20"', 'test +writes "stock" = "-21"', "slow +writes"
    assert re.search(f"(?s){read}.*{theirs}.*{own}", failure(body)[1])
