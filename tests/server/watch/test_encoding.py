"""The hand-written encoding against protobuf's, and the rules for joining and splitting."""

from itertools import product
from random import Random

import pytest

from kvstore.pb.kv_pb2 import Event, KeyValue
from kvstore.pb.rpc_pb2 import WatchResponse
from kvstore.server.client_port.messages import unframed
from kvstore.server.watch import encoding


def encoded(**fields):
    return WatchResponse(**fields).SerializeToString()


def test_every_field_has_the_bytes_that_protobuf_gives_it():
    numbers = [0, 1, 128, 2**63 - 1]
    for cluster, member, revision, term in product([1, 2**64 - 1], [2, 300], numbers, numbers):
        header = {"cluster_id": cluster, "member_id": member, "revision": revision}
        expected = encoded(header=header | {"raft_term": term})
        assert encoding.header(encoding.member_fields(cluster, member), revision, term) == expected
    for number in (*numbers, -1, -(2**63)):
        assert encoding.watch_id(number) == encoded(watch_id=number)
    for number in numbers[1:]:
        assert encoding.compact_revision(number) == encoded(compact_revision=number)
    for text in ("no", "é" * 100):
        assert encoding.cancel_reason(text) == encoded(cancel_reason=text)
    flags = [encoded(**{flag: True}) for flag in ("created", "canceled", "fragment")]
    assert flags == [encoding.CREATED, encoding.CANCELED, encoding.FRAGMENT]
    kvs = [KeyValue(key=b"k", value=bytes(size)) for size in (0, 200)]
    for kind, kv, previous in product((0, 1), kvs, (None, *kvs)):
        field = encoding.event(
            kind, kv.SerializeToString(), previous and previous.SerializeToString()
        )
        assert field == encoded(events=[Event(type=kind, kv=kv, prev_kv=previous)])


def message_of(response):
    parts = encoded(header=response.header), *(encoded(events=[e]) for e in response.events)
    return encoding.message(parts, sum(map(len, parts)), encoding.watch_id(response.watch_id))


def naively_merged(responses):
    out, barrier = [], 0
    for response in responses:
        if not response.events:
            barrier = len(out) + 1
        earlier = [other for other in out[barrier:] if other.watch_id == response.watch_id]
        if earlier:
            both = [*earlier[-1].events, *response.events]
            if (
                len(both) <= encoding.MERGED_EVENTS
                and len(encoded(events=both)) <= encoding.MERGED_BYTES
            ):
                earlier[-1].MergeFrom(response)
                continue
        out.append(response)
    return out


@pytest.mark.parametrize(("most_bytes", "most_events"), [(30, 99), (999, 4), (40, 5)])
def test_responses_of_a_watch_join_as_far_as_limits_and_order_allow(
    most_bytes, most_events, monkeypatch
):
    """WCH-23, WCH-39."""
    monkeypatch.setattr(encoding, "MERGED_BYTES", most_bytes)
    monkeypatch.setattr(encoding, "MERGED_EVENTS", most_events)
    random, responses = Random(0), []
    for revision in range(1, 300):
        sizes = random.choices([1, 2, 3], k=random.choice([0, 1, 1, 1, 1, 1, 2, 2, 3, 6]))
        response = WatchResponse(
            header={"revision": revision},
            watch_id=random.randrange(2),
            events=[{"kv": {"key": random.randbytes(size)}} for size in sizes],
        )
        responses.append(response)
    merged = encoding.merged(list(map(message_of, responses)), [len(r.events) for r in responses])
    sent = unframed(b"".join(map(b"".join, merged)))
    assert list(map(WatchResponse.FromString, sent)) == naively_merged(responses)


def test_each_fragment_holds_as_many_events_as_stay_below_the_limit():
    """WCH-41: and at least one."""
    random = Random(0)
    for _ in range(200):
        events = [random.randbytes(random.randint(3, 12)) for _ in range(random.randint(1, 8))]
        limit = random.randint(5, 30)
        for size in encoding.fragment_sizes(events, limit):
            held = len(events.pop(0))
            while held < size:
                held += len(events.pop(0))
                assert held < limit
            assert held == size
            assert not events or size + len(events[0]) >= limit
        assert not events


def test_merging_with_a_count_missing_fails_instead_of_dropping_a_response():
    with pytest.raises(ValueError, match="shorter"):
        encoding.merged([message_of(WatchResponse())] * 3, [1, 1])
