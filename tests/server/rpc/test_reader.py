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
from kvstore.server.mvcc.steps import Steps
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


class CrowdedDesk(Desk):
    """A reader whose member has unread responses of these sizes, in `idle`."""

    def __init__(self, *sizes):
        super().__init__()
        self.unread = self.reader.unread = UnreadResponses(lambda: 0.0)
        self.idle = [Unread("idle", size, lambda: 0, lambda: None) for size in sizes]
        for response in self.idle:
            self.unread.add(response)
        self.served = []

    def new_read(self, size, slices=1):
        def respond():
            yield from range(slices - 1)
            return bytes(size)

        def done(response):
            self.served.append(len(response))

        call = Call(cast(Any, None), SimpleNamespace(peer=str(size)), 0)
        return Read(call, respond, done, pytest.fail, lambda: False, is_unary=True)

    async def free(self, position, until_served):
        self.unread.discard(self.idle[position])
        while len(self.served) < until_served:
            await self.iterate()


FULL_BYTES = ALL_BYTES + RESERVE_BYTES


@pytest.mark.parametrize("slices", [1, 3])
@pytest.mark.parametrize(("left", "small"), [(0, SMALL_BYTES), (800_000, 100_000)])
def test_a_large_response_waits_while_too_many_are_unread_but_a_small_one_does_not(
    slices, left, small
):
    async def scenario() -> None:
        desk = CrowdedDesk(FULL_BYTES - left)
        desk.reader.start(desk.new_read(small + 1, slices))
        desk.reader.start(desk.new_read(small, slices if left else 1))
        for _ in range(20):
            await desk.iterate()
        assert desk.served == [small]
        await desk.free(0, until_served=2)

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


@pytest.mark.parametrize("order_of_starts", [(0, 1, 2), (0, 2, 1)])
def test_the_newest_read_is_served_first_after_too_many_unread_responses(order_of_starts):
    async def scenario() -> None:
        desk = CrowdedDesk(FULL_BYTES)
        reads = [desk.new_read(size) for size in (20_000, 30_000, 40_000)]
        for position in order_of_starts:
            desk.reader.start(reads[position])
        await desk.free(0, until_served=3)
        assert desk.served == [40_000, 30_000, 20_000]

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))


def test_the_newest_client_keeps_its_turn_while_a_smaller_response_passes_it():
    async def scenario() -> None:
        desk = CrowdedDesk(400_000, FULL_BYTES - 400_000)
        for size in (100_000, 20_000, 200_000):
            desk.reader.start(desk.new_read(size))
        await desk.free(0, until_served=1)
        await desk.free(1, until_served=3)
        assert desk.served == [20_000, 200_000, 100_000]

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))
