"""A connection that delivers data stays, however long its queue is. A frozen one ends."""

import math

import pytest

from kvstore.client import Client, OutcomeUnknown, Unavailable, watch
from tests.client.peers import WAIT_S, eventually
from tests.client.slow_link import SlowLink

VALUE = bytes(1_000_000)
RATE = len(VALUE) / 5
"""A transfer takes 5 s, which is longer than the keepalive time and timeout together."""
KEEPALIVE = (("grpc.keepalive_time_ms", 2500), ("grpc.keepalive_timeout_ms", 1500))


@pytest.fixture
def member(start):
    """The endpoint of a member that holds `VALUE`, and tolerates our frequent pings."""
    cluster = start(1, links=False, flags=["--grpc-keepalive-min-time=1ms"])
    with Client(cluster.endpoints, timeout_s=WAIT_S, dial_timeout_s=WAIT_S) as client:
        client.put("large", VALUE)
    return cluster.endpoints[0]


def connect(link, timeout_s=WAIT_S):
    return Client(link.endpoint, timeout_s=timeout_s, dial_timeout_s=WAIT_S, options=KEEPALIVE)


def test_a_read_outlasts_the_keepalive_timeout(member):
    with SlowLink(member, down=RATE) as link, connect(link) as client:
        assert client.value(b"large") == VALUE
    assert link.accepted == 1


def test_a_write_outlasts_the_keepalive_timeout(member):
    """A ping would wait behind the request, so the server must not stay silent meanwhile."""
    with SlowLink(member, up=RATE) as link, connect(link) as client:
        client.put("uploaded", VALUE)
    assert link.accepted == 1


def test_a_snapshot_goes_on_while_a_health_check_waits_behind_it(member, monkeypatch):
    monkeypatch.setattr("kvstore.client.snapshot.IDLE_S", 0.02)  # less than one part takes
    with SlowLink(member, down=RATE) as link, connect(link, timeout_s=2) as client:
        assert sum(len(part.blob) for part in client.snapshot()) > len(VALUE)


def test_a_watch_gets_an_event_that_takes_longer_than_its_health_check(
    member, background, monkeypatch
):
    monkeypatch.setattr(watch, "CHECK_S", 0.25)
    with SlowLink(member, down=len(VALUE) / 2.5) as link, connect(link) as client:
        events = client.events(b"large", start_revision=1)
        assert background(next, events).result(WAIT_S).value == VALUE


def test_a_snapshot_ends_if_its_link_freezes(member):
    with SlowLink(member, down=RATE) as link, connect(link, timeout_s=2) as client:
        parts = client.snapshot()
        next(parts)
        link.frozen = True
        with pytest.raises(Unavailable):
            list(parts)


def test_the_keepalive_ends_a_call_whose_link_freezes_during_the_response(member, background):
    with SlowLink(member, down=RATE) as link, connect(link, timeout_s=math.inf) as client:
        call = background(client.put, "large", "new", prev_kv=True)
        eventually(lambda: link.delivered > len(VALUE) / 10)
        link.frozen = True
        with pytest.raises(OutcomeUnknown, match=r"ping|keepalive"):
            call.result(WAIT_S / 2)  # grpcio's own limit for a ping is a minute
