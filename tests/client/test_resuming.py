"""A consumer of `events()` that stops, and resumes with a new watch."""

import pytest

from kvstore.client import Put


@pytest.mark.parametrize("fragment", [False, True])
def test_a_consumer_that_stops_after_any_event_misses_none(client, fragment):
    large = "x" * 900_000 if fragment else "x"  # deleting three such values takes two fragments
    first, *_ = [client.put(f"r/{key}", large).header.revision for key in "abc"]
    client.delete("r/", prefix=True)
    client.txn(then=[Put("r/d", "1"), Put("r/e", "1"), Put("unwatched", "1")])
    client.put("r/f", "1")

    def read(start, count):
        fields = {"start_revision": start, "fragment": fragment, "prev_kv": True}
        with client.events("r/", prefix=True, **fields) as events:
            return [events.poll(60) for _ in range(count)]

    events = read(first, 9)
    for event, next_index in zip(events, [1, 2, 3, 3, 3, 6, 6, 8], strict=False):
        assert read(event.resume_revision, 1) == [events[next_index]]
