"""The limits of a stream's queue, and what taking from it returns (WCH-47)."""

from __future__ import annotations

from itertools import accumulate, product

from kvstore.server.watch.encoding import PREFIX_BYTES
from tests.server.watch.world import World, revisions


def test_a_queue_pushes_back_exactly_at_its_limits(monkeypatch):
    """More watchers raise the capacity for events, but not for requests."""
    monkeypatch.setattr("kvstore.server.watch.stream.HISTORY_BYTES", 4)
    for limit, most_bytes, watchers, size in product((1, 3), (1, 6, 99), (0, 2, 5), (1, 2, 5)):
        client = World(queue_limit=limit, queue_bytes=most_bytes).client()
        stream = client.stream
        for _ in range(watchers):
            client.watch(b"a")
        for queued in range(8):
            too_large = queued * size >= most_bytes
            assert stream.crowded == (too_large or queued >= limit)
            assert stream.full == (too_large or queued >= max(limit, watchers))
            assert stream.takes_history == (not stream.full and queued * size < 4)
            stream.push((bytes(size),), b"")


def test_taking_ends_with_the_response_that_reaches_the_limit():
    stream = World().client().stream
    for sizes, limit in product(product((1, 2, 3), repeat=3), range(1, 11)):
        for size in sizes:
            stream.push((bytes(size),), b"id")
        expected = 1 + sum(total < limit for total in accumulate(sizes[:-1]))
        data, number = stream.take(limit)
        assert (number, stream.queued_bytes) == (expected, sum(sizes[expected:]))
        assert len(data) == sum(PREFIX_BYTES + size + 2 for size in sizes[:expected])
        assert stream.take(99)[1] == 3 - expected


def test_any_number_of_waiting_events_of_a_watch_leave_as_one_piece():
    world = World()
    client = world.client()
    client.watch(b"a")
    for waiting in range(1, 5):
        for _ in range(waiting):
            world.put(b"a")
        pieces, number = client.stream.take_pieces(1000)
        assert (len(pieces), number) == (1, 1)


def test_history_is_asked_for_only_once_the_queue_has_capacity():
    world, asked = World(queue_limit=1), []
    world.hub.on_behind = lambda: asked.append(len(client.stream.queue))
    client = world.client()
    for _ in range(2):
        client.stream.refuse("no", 1)
    client.create(b"a", start_revision=1)
    assert [len(client.take(1)) for _ in range(4)] == [1, 1, 1, 0]
    assert asked == [0]


def test_history_resumes_at_the_first_response_that_did_not_fit(monkeypatch):
    """One sweep serves all watches, and the first fills the queue."""
    monkeypatch.setattr("kvstore.server.watch.history.CATCH_UP_KEYS", 0)
    world = World(queue_limit=1)
    written, client = [world.put(b"a") for _ in range(3)], world.client()
    watches = [client.watch(b"a", start_revision=1) for _ in range(3)]
    client.stream.max_responses = 1
    for watch_id in watches:
        world.catch_up()
        response = client.take_one()
        assert (response.watch_id, revisions([response])) == (watch_id, written)


def test_each_field_counts_as_one_event_unless_their_number_is_given():
    for fields, given in product((1, 2, 3), (None, 7)):
        world = World()
        client = world.client()
        watcher = client.stream.watchers[client.watch(b"a")]
        world.hub.send(watcher, (b"header", *[b"field"] * fields), given)
        assert world.hub.events_waiting() == (given or fields)
