"""The rule of `kvstore.server.http2.upload_memory` holds for random mixes of senders."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.client_port.messages import PREFIX_BYTES
from kvstore.server.http2.sending import NARROW_WINDOW, STREAM_WINDOW
from kvstore.server.http2.upload_memory import POLL_S, STALL_POLLS
from tests.server.http2.senders import BUDGETS, ENDINGS, SIZE, Port, outcomes, shrink_budgets

LINKS = 3
STALL_S = STALL_POLLS * POLL_S

sizes = st.sampled_from([2_000, 70_000, 130_000, SIZE])
slow = st.fixed_dictionaries({"rate": st.sampled_from([500, 20_000, 150_000])})
paused = st.fixed_dictionaries({"pause_at": st.sampled_from([0, 3, 20_000, 100_000, 290_000])})
links = st.integers(0, LINKS - 1)


def mixes(paces, most=12):
    """Return lists of (connection, number of uploads, their size, their pace, seconds after)."""
    groups = st.tuples(links, st.integers(1, most), sizes, paces, st.sampled_from([0, 0.05, 0.3]))
    return st.lists(groups, min_size=1, max_size=4)


@pytest.fixture(autouse=True, scope="module")
def _small_budgets():
    with pytest.MonkeyPatch.context() as monkeypatch:
        shrink_budgets(monkeypatch)
        yield


def begin(mix):
    port, senders = Port(), []
    for _ in range(LINKS):
        port.link()
    for link, count, size, pace, seconds in mix:
        senders += port.links[link].upload(count, size, **pace)
        port.run(seconds)
    return port, senders


@given(mixes(slow | paused), links, sizes)
def test_an_upload_waits_only_if_others_really_hold_the_memory_and_then_briefly(mix, link, size):
    port, others = begin(mix)
    really_held = sum(sender.sent + 512 for sender in others if not sender.outcome)
    [fast] = port.links[link].upload(1, size)
    port.carry()
    if 2 * (really_held + size) + BUDGETS["STEP_BYTES"] // 4 < BUDGETS["STEP_BYTES"] // 2:
        assert fast.outcome == "served"
    port.run(4 * STALL_S, until=[fast])
    assert fast.outcome == "served"


@given(mixes(slow, most=8), links, sizes)
def test_slow_uploads_never_delay_a_fast_one(mix, link, size):
    port, _ = begin(mix)
    port.run(0.5)
    [fast] = port.links[link].upload(1, size)
    port.carry()
    assert fast.outcome == "served"


@given(mixes(paused | st.sampled_from([{}, {"rate": 400_000}, {"rate": 3_000_000}])))
def test_every_upload_that_goes_on_arrives_and_all_memory_returns(mix):
    port, senders = begin(mix)
    moving = [sender for sender in senders if sender.pause_at >= len(sender.body)]
    port.run(30 if moving else 0, until=moving)
    assert outcomes(moving) <= {"served"}
    for sender in senders:
        sender.pause_at = math.inf
    port.run(30, until=senders)
    assert outcomes(senders) <= {"served", "REFUSED_STREAM"}
    assert (port.memory.held, port.memory.crowded) == (0, False)
    [after] = port.links[0].upload()
    port.run(POLL_S)
    assert after.outcome == "served"


def upload_beside(mix, crowded, body_bytes, ending):
    """Return an upload that has had its time beside others, and a backlog that is soon gone."""
    port, _ = begin(mix)
    if crowded:
        port.memory.backlog = lambda: 13 * SIZE
    link = port.link()
    link.server.adjust_first_window()
    port.carry()
    [sender] = link.upload(1, body_bytes - PREFIX_BYTES, ending=ending)
    port.carry()
    port.memory.backlog = lambda: 0
    port.run(8 * STALL_S, until=[sender])
    return sender


@given(st.just([]) | mixes(paused), st.booleans(), st.sampled_from(ENDINGS), st.data())
def test_an_upload_that_ends_where_a_window_does_is_served(mix, crowded, ending, data):
    window_ends = upload_beside(mix, crowded, SIZE, ending).window_ends
    end = data.draw(st.sampled_from(sorted(window_ends | {NARROW_WINDOW, STREAM_WINDOW})))
    for size in (end - 1, end, end + 1):
        assert upload_beside(mix, crowded, size, ending).outcome == "served"


@given(st.integers(PREFIX_BYTES, 2 * STREAM_WINDOW), st.sampled_from(ENDINGS[1:]))
def test_an_upload_can_end_although_windows_shrink_after_its_last_byte(size, ending):
    port = Port()
    link = port.link()
    [sender] = link.upload(1, size - PREFIX_BYTES, ending=ending)
    while sender.sent < size:
        assert link.carry()
    port.memory.backlog = lambda: 13 * SIZE
    link.server.adjust_first_window()
    link.client.receive_data(link.server.take())
    port.memory.backlog = lambda: 0
    port.run(POLL_S)
    assert sender.outcome == "served"
