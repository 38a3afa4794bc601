"""What an event leaves for later follows at once on an idle member, else in the next iteration."""

import asyncio
from types import SimpleNamespace

import pytest

from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.server.scheduling.scheduler import BUDGET_S, Work
from tests.server.scheduling.processor import Processor


def course(prepare):
    """Return what happens around an event that answers a client and leaves two steps for later."""
    processor, seen = Processor(), []
    processor.scheduler.renew(alone=True)
    prepare(processor)
    protocol = SimpleNamespace(flush=lambda: seen.append("sent"))

    async def iterations():
        coalescer = WriteCoalescer(asyncio.get_running_loop(), processor.scheduler)

        def first():
            seen.append("first")
            coalescer.soon(lambda: seen.append("second"))

        def event():
            coalescer.run(lambda: coalescer.soon(first))
            coalescer.flush_soon(protocol)
            seen.append("event")

        coalescer.run(event)
        seen.append("next iteration")
        for _ in range(3):
            await asyncio.sleep(0)

    asyncio.run(iterations())
    return seen


def test_an_idle_member_does_all_before_it_sends():
    assert course(lambda _: None) == ["event", "first", "second", "sent", "next iteration"]


@pytest.mark.parametrize(
    "prepare",
    [
        pytest.param(lambda processor: processor.scheduler.renew(), id="other input"),
        pytest.param(lambda processor: setattr(processor, "now", BUDGET_S), id="no time"),
        pytest.param(lambda processor: processor.scheduler.submit(Work.READS, bool), id="a job"),
    ],
)
def test_a_busy_member_sends_first_and_goes_on_in_the_next_iteration(prepare):
    assert course(prepare) == ["event", "sent", "next iteration", "first", "second"]
