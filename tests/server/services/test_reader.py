"""The reader alone, with drawn reads: bounds hold in every iteration, and every read ends once."""

import asyncio
from collections import Counter
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, LEADER_CHANGED
from kvstore.server.client_port.calls import Call, Method, Plan
from kvstore.server.client_port.connection import GrpcConnection
from kvstore.server.client_port.unread import FULL_BYTES
from kvstore.server.http2.head import HeadCache
from kvstore.server.mvcc.steps import Steps
from kvstore.server.scheduling.scheduler import BUDGET_S, Scheduler
from kvstore.server.services import lanes
from kvstore.server.services.reader import (
    LARGE_BYTES,
    SLOTS,
    SLOTS_PER_CLIENT,
    Read,
    Reader,
)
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
def test_a_large_response_waits_while_clients_have_too_much_to_read_but_a_small_one_does_not(
    slices,
):
    served = []

    def new_read(size, slices):
        def respond():
            yield from range(slices - 1)
            return bytes(size)

        call = Call(cast(Any, None), SimpleNamespace(peer="proxy"), 0)
        return Read(call, respond, served.append, pytest.fail, lambda: False, is_unary=True)

    async def scenario() -> None:
        desk = Desk()
        desk.reader.unread.total = FULL_BYTES + 1
        desk.reader.start(new_read(LARGE_BYTES, slices))
        desk.reader.start(new_read(LARGE_BYTES - 1, 1))
        for _ in range(20):
            await desk.iterate()
        assert list(map(len, served)) == [LARGE_BYTES - 1]
        desk.reader.unread.total = FULL_BYTES
        while len(served) < 2:
            await desk.iterate()

    asyncio.run(asyncio.wait_for(scenario(), WAIT_S))
