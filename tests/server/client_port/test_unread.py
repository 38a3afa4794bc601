"""Above the limit, the responses that have stood still longest are ended, and no others."""

import asyncio
from dataclasses import dataclass

from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.client_port.unread import (
    FULL_BYTES,
    LIMIT_BYTES,
    LINES_BYTES,
    RESPONSE_BYTES,
    STALL_S,
    UnreadResponses,
)
from kvstore.server.http2.connection import Connection
from kvstore.server.http2.head import HeadCache
from kvstore.server.http2.sending import Stream


@dataclass(eq=False)
class Body:
    size: int

    def __len__(self):
        return self.size


@dataclass(eq=False)
class Client:
    moved_at: float = 0.0
    taken_bytes: int = 0
    moved_bytes: int = 0
    is_aborted: bool = False
    reads_lines: bool = False
    peer = "client"

    def progress(self):
        return self.moved_at, self.moved_bytes

    def abort(self):
        self.is_aborted = True


def reviewed(now, responses):
    """Review responses that began at time 0, each given as (client, body)."""

    async def scenario():
        times = [0.0]
        unread = UnreadResponses(lambda: times[-1])
        for client, body in responses:
            unread.add(client, body, is_line=client.reads_lines)
            client.moved_bytes = client.taken_bytes
        times.append(now)
        unread.review()
        return unread

    return asyncio.run(scenario())


@given(st.lists(st.tuples(st.integers(0, 10), st.integers(1, LIMIT_BYTES // 2)), max_size=12))
def test_only_as_many_are_ended_as_the_limit_needs_and_the_longest_stalled_first(drawn):
    sizes = {Client(moved_at): size + RESPONSE_BYTES for moved_at, size in drawn}
    unread = reviewed(100, [(each, Body(size - RESPONSE_BYTES)) for each, size in sizes.items()])
    ended = sorted((each for each in sizes if each.is_aborted), key=Client.progress)
    kept = sizes.keys() - ended
    assert unread.total == sum(sizes[each] for each in kept) <= LIMIT_BYTES
    assert unread.ended == len(ended)
    if ended:
        assert unread.total + sizes[ended[-1]] > LIMIT_BYTES
        assert all(each.moved_at >= ended[-1].moved_at for each in kept)


def test_a_burst_of_new_responses_ends_none():
    clients = [Client() for _ in range(4)]
    assert not reviewed(STALL_S * 0.9, [(each, Body(LIMIT_BYTES)) for each in clients]).ended


def test_a_client_may_pause_for_as_long_as_it_has_been_reading():
    slow, stopped = Client(moved_at=20), Client(moved_at=5)
    reviewed(40, [(slow, Body(FULL_BYTES)), (stopped, Body(1))])
    assert (slow.is_aborted, stopped.is_aborted) == (False, True)


def test_a_client_that_reads_in_bursts_may_pause_unless_others_wait_for_it():
    for size, is_ended in ((LIMIT_BYTES, False), (FULL_BYTES, True)):
        bursting, stopped = Client(taken_bytes=5_000_000), Client(taken_bytes=500_000)
        reviewed(30, [(bursting, Body(size)), (stopped, Body(1))])
        assert (bursting.is_aborted, stopped.is_aborted or is_ended) == (is_ended, True)


def test_a_flood_of_new_responses_does_not_end_a_client_that_reads_in_bursts():
    bursting, new = Client(taken_bytes=5_000_000), Client(moved_at=30)
    unread = reviewed(30, [(bursting, Body(LIMIT_BYTES // 2)), (new, Body(FULL_BYTES))])
    assert (unread.is_full, unread.ended) == (True, 0)


def test_a_paused_json_stream_is_ended_only_if_such_streams_hold_more_than_their_part():
    for size, is_ended in ((LINES_BYTES, False), (LINES_BYTES + 1, True)):
        line, watches = Body(size), [Client(reads_lines=True) for _ in range(3)]
        stopped = Client(moved_at=5)
        reviewed(30, [(stopped, Body(LIMIT_BYTES)), *((each, line) for each in watches)])
        assert [each.is_aborted for each in (stopped, *watches)] == [True, *[is_ended] * 3]


def test_stopped_json_streams_that_fill_the_limit_give_way_to_a_client_that_pauses():
    stopped, pausing = Client(reads_lines=True), Client(moved_at=10)
    reviewed(30, [(stopped, Body(LIMIT_BYTES - 10_000)), (pausing, Body(4_000_000))])
    assert (stopped.is_aborted, pausing.is_aborted) == (True, False)


def test_a_body_that_many_share_counts_once():
    body = Body(LIMIT_BYTES // 2)
    unread = reviewed(100, [(Client(), body) for _ in range(100)])
    assert (unread.total, unread.ended) == (body.size + 100 * RESPONSE_BYTES, 0)


def test_a_stream_that_only_waits_for_its_turn_moves_with_its_connection():
    connection = Connection(HeadCache(lambda head: None))
    connection.window = 0
    stopped, first, waiting = (Stream(connection, number) for number in (1, 3, 5))
    stopped.window = 0
    for stream in (stopped, first, waiting):
        stream.write(bytes(100))
    connection.clock = lambda: 7.0
    connection.grow(0, 50)
    assert [each.progress() for each in (stopped, first, waiting)] == [(0, 0), (7, 50), (7, 0)]
