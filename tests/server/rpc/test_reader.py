"""The reader alone, with drawn reads: bounds hold in every iteration, and every read ends once."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, LEADER_CHANGED
from kvstore.server.front.calls import Call, Method, Plan
from kvstore.server.front.connection import GrpcConnection
from kvstore.server.front.unread import (
    ALL_BYTES,
    RESERVE_BYTES,
    SMALL_BYTES,
    Unread,
    UnreadResponses,
)
from kvstore.server.http2.head import HeadCache
from kvstore.server.mvcc.steps import Steps, in_one_slice
from kvstore.server.rpc import lanes
from kvstore.server.rpc.reader import (
    SLOTS,
    SLOTS_PER_CLIENT,
    Read,
    Reader,
)
from kvstore.server.scheduling.scheduler import BUDGET_S, Scheduler
from tests.server.standalone import new_router

ENDLESS = 10**9
WAIT_S = 30.0


class Desk:
    """A reader whose every slice uses up its time."""

    def __init__(self) -> None:
        self.slices = 0
        scheduler = Scheduler(lambda: self.slices * BUDGET_S)
        self.reader = Reader(asyncio.get_running_loop(), scheduler)
        self.callers: dict[str, SimpleNamespace] = {}
        self.open: Counter[str] = Counter()

    def read(self, client: str, slices: int) -> asyncio.Future[int]:
        caller = self.callers.setdefault(client, SimpleNamespace(peer=client))
        call = Call(cast(Any, None), caller, 0)
        return self.reader.run(call, partial(self._steps, client, slices))

    def _steps(self, client: str, slices: int) -> Steps[int]:
        installs = self.reader.installs
        self.open[client] += 1
        try:
            for number in range(slices):
                if number:
                    yield
                assert self.reader.installs == installs, "it goes on in other data"
                self.slices += 1
            return slices
        finally:
            self.open[client] -= 1

    async def iterate(self) -> None:
        before = self.slices
        await asyncio.sleep(0)
        assert self.slices - before <= 3  # one that gets a slot, one that has one, and a new one
        assert self.open.total() <= SLOTS
        assert max(self.open.values(), default=0) <= SLOTS_PER_CLIENT


@example([(client, 30) for client in "abcd" * 6])
@example([("a", 2), "install"])
@given(
    st.lists(
        st.tuples(st.sampled_from("abcd"), st.integers(1, 30))
        | st.integers(0, 100)
        | st.sampled_from(["iteration", "install"]),
        min_size=20,
    )
)
def test_every_read_ends_and_leaves_nothing(events: list[tuple[str, int] | int | str]) -> None:
    """An event is a new read, the number of one that is cancelled, a snapshot, or an iteration."""

    async def scenario() -> None:
        desk = Desk()
        reads: list[tuple[Any, int]] = []
        for event in events:
            if isinstance(event, tuple):
                reads.append((desk.read(*event), event[1]))
            elif isinstance(event, int) and reads:
                reads[event % len(reads)][0].cancel()
            elif event == "install":
                desk.reader.installs += 1
            else:
                await desk.iterate()
        while desk.open.total() or not all(read.done() for read, _ in reads):
            await desk.iterate()
        for read, slices in reads:
            if not read.cancelled():
                error = read.exception()
                assert error.status is LEADER_CHANGED if error else read.result() == slices

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_endless_reads_leave_slots_to_other_clients_and_never_hold_up_short_ones() -> None:
    async def scenario() -> None:
        desk = Desk()
        for _ in range(2 * SLOTS):
            desk.read("greedy", ENDLESS)
        assert await desk.read("greedy", 1) == 1
        assert await desk.read("modest", 10) == 10
        for client in range(SLOTS):
            desk.read(str(client), ENDLESS)
        assert await desk.read("modest", 1) == 1
        assert desk.open.total() == SLOTS

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_a_client_with_many_unread_responses_gets_no_further_slot() -> None:
    async def scenario() -> None:
        desk = Desk()
        reads = [desk.read("slow", 50) for _ in range(SLOTS)]
        await desk.read("slow", 1)  # all have had a first slice
        desk.callers["slow"].backed_up = True
        await desk.read("other", 1000)
        assert sum(read.done() for read in reads) == SLOTS_PER_CLIENT
        assert not desk.open.total()
        desk.callers["slow"].backed_up = False
        assert await asyncio.gather(*reads) == [50] * SLOTS

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


@pytest.mark.parametrize("how", ["reset", "deadline", "task"])
def test_a_cancelled_read_frees_its_memory_while_others_wait_ahead_of_it(
    monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr(lanes, "QUEUED_BYTES", 2 * lanes.CALL_BYTES)
    plan = Plan(new_router(), "/s/m", Method("s", "m", "unary", bytes, bytes), {})
    connection = GrpcConnection(HeadCache(lambda head: None), "client")

    async def scenario() -> None:
        desk = Desk()
        endless = partial(desk._steps, "client", ENDLESS)

        async def start() -> tuple[Call, asyncio.Future[int] | None]:
            call, future = Call(plan, connection, 1), None
            if how == "task":
                future = desk.reader.run(call, endless)
            else:
                desk.reader.start(Read(call, endless, call.reply, call.fail, call.is_over))
            for _ in range(6):
                await desk.iterate()
            return call, future

        for _ in range(SLOTS_PER_CLIENT + 1):
            await start()
        for _ in range(5):
            call, future = await start()
            if future is not None:
                future.cancel()
            elif how == "reset":
                call.leave()
            else:
                call.end(CONTEXT_DEADLINE_EXCEEDED)
            await desk.iterate()
        await start()
        assert desk.reader.refused == 0
        call, future = await start()
        assert call.over if future is None else future.exception()
        assert desk.reader.refused == 1

    asyncio.run(scenario())


@pytest.mark.parametrize("slices", [1, 3])
@pytest.mark.parametrize(("left", "small"), [(0, SMALL_BYTES), (800_000, 100_000)])
def test_a_large_response_waits_while_too_many_are_unread_but_a_small_one_does_not(
    slices, left, small
):
    def respond(size):
        yield from range(slices - 1 if left or size > small else 0)
        return bytes(size)

    async def scenario() -> None:
        desk = Desk()
        unread = Unread("idle", ALL_BYTES + RESERVE_BYTES - left, lambda: 0, lambda: None)
        desk.reader.unread = UnreadResponses(lambda: 0.0)
        desk.reader.unread.add(unread)
        responses = []
        for size in (small + 1, small):
            begin = partial(respond, size)
            call = Call(cast(Any, None), SimpleNamespace(peer=str(size)), 0)
            read = Read(call, begin, responses.append, pytest.fail, lambda: False, is_unary=True)
            desk.reader.start(read)
        for _ in range(20):
            await desk.iterate()
        assert list(map(len, responses)) == [small]
        desk.reader.unread.discard(unread)
        while len(responses) < 2:
            await desk.iterate()

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_the_newest_client_is_served_first_after_too_many_unread_responses():
    async def scenario() -> None:
        desk = Desk()
        unread = Unread("idle", ALL_BYTES + RESERVE_BYTES, lambda: 0, lambda: None)
        desk.reader.unread = UnreadResponses(lambda: 0.0)
        desk.reader.unread.add(unread)
        responses = []
        for number in range(3):
            begin = partial(in_one_slice, partial(bytes, SMALL_BYTES + 1 + number))
            call = Call(cast(Any, None), SimpleNamespace(peer=str(number)), 0)
            read = Read(call, begin, responses.append, pytest.fail, lambda: False, is_unary=True)
            desk.reader.start(read)
        desk.reader.unread.discard(unread)
        while len(responses) < 3:
            await desk.iterate()
        assert [len(each) - SMALL_BYTES - 1 for each in responses] == [2, 1, 0]

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_the_newest_client_keeps_its_turn_while_a_smaller_response_passes_it():
    async def scenario() -> None:
        desk = Desk()
        desk.reader.unread = UnreadResponses(lambda: 0.0)
        most = Unread("idle", ALL_BYTES + RESERVE_BYTES - 400_000, lambda: 0, lambda: None)
        rest = Unread("idle", 400_000, lambda: 0, lambda: None)
        desk.reader.unread.add(most)
        desk.reader.unread.add(rest)
        responses = []
        for size in (100_000, 20_000, 200_000):
            begin = partial(in_one_slice, partial(bytes, size))
            call = Call(cast(Any, None), SimpleNamespace(peer=str(size)), 0)
            read = Read(call, begin, responses.append, pytest.fail, lambda: False, is_unary=True)
            desk.reader.start(read)
        for count, response in ((1, rest), (3, most)):
            desk.reader.unread.discard(response)
            while len(responses) < count:
                await desk.iterate()
        assert list(map(len, responses)) == [20_000, 200_000, 100_000]

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_the_newest_read_goes_first_even_if_older_ones_began_after_it():
    async def scenario() -> None:
        desk = Desk()
        unread = Unread("idle", ALL_BYTES + RESERVE_BYTES, lambda: 0, lambda: None)
        desk.reader.unread = UnreadResponses(lambda: 0.0)
        desk.reader.unread.add(unread)
        responses = []
        reads = []
        for size in (20_000, 30_000, 40_000):
            begin = partial(in_one_slice, partial(bytes, size))
            call = Call(cast(Any, None), SimpleNamespace(peer=str(size)), 0)
            reads.append(Read(call, begin, responses.append, pytest.fail, bool, is_unary=True))
        for position in (0, 2, 1):
            desk.reader.start(reads[position])
        desk.reader.unread.discard(unread)
        while len(responses) < 3:
            await desk.iterate()
        assert list(map(len, responses)) == [40_000, 30_000, 20_000]

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))
