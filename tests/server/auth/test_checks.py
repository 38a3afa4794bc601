"""A request needs the permissions for the keys that it could read or write, and no others."""

import random

import pytest

from kvstore.api.errors import PERMISSION_DENIED
from kvstore.api.rpcs import find_rpc
from kvstore.server.auth.authorization import Authorizer
from kvstore.server.auth.ranges import FROM_KEY
from kvstore.server.lease.lessor import Lessor
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.auth.stores import READ, WRITE, as_user, enabled_store, error_of

FIRST = b"\0"
QUEUE = (b"q/", b"q/1", b"q/1a", b"q/2", b"q/9", b"q/\xff")
KEYS = (FIRST, b"a", b"b", b"c", b"q", b"q.", *QUEUE, b"q0", b"z")
LEASES = {1: (b"a",), 0x1A: (b"b", b"c"), 2: ()}
LEASE_IDS = (0, *LEASES, 9)


def on(keys, *kinds):
    return {(kind, key) for kind in kinds for key in keys}


# Each of these draws the fields of a request, and the (type, key) that it needs.


def interval(draw, *kinds):
    key = draw.choice(KEYS[:-1])
    end = draw.choice((b"", FROM_KEY, draw.choice([each for each in KEYS if each > key])))
    keys = [each for each in KEYS if key <= each and (each < end or end == FROM_KEY)]
    return {"key": key, "range_end": end}, on(keys or [key], *kinds)


def range_(draw):
    return interval(draw, READ)


def put(draw):
    key, lease = draw.choice(KEYS), draw.choice(LEASE_IDS)
    kinds = draw.choice([(WRITE,), (READ, WRITE)])
    fields = {"key": key, "lease": lease, "prev_kv": READ in kinds}
    return fields, on([key], *kinds) | on(LEASES.get(lease, ()), WRITE)


def delete(draw):
    kinds = draw.choice([(WRITE,), (READ, WRITE)])
    fields, needs = interval(draw, *kinds)
    return fields | {"prev_kv": READ in kinds}, needs


def txn(draw):
    fields, needs = {}, set()
    for name, part in (("compare", range_), ("success", operation), ("failure", operation)):
        parts = [part(draw) for _ in range(draw.randrange(3))]
        fields[name] = [each for each, _ in parts]
        needs.update(*(each for _, each in parts))
    return fields, needs


def operation(draw):
    kinds = {"range": range_, "put": put, "delete_range": delete, "txn": txn}
    if (kind := draw.choice([*kinds, None])) is None:
        return {}, set()
    fields, needs = kinds[kind](draw)
    return {f"request_{kind}": fields}, needs


def watch(draw):
    fields, needs = range_(draw)
    return draw.choice(
        [
            ({"create_request": fields}, needs),
            ({"create_request": {}}, on([FIRST], READ)),
            ({"cancel_request": {}}, set()),
        ]
    )


def change_lease(draw):
    lease = draw.choice(LEASE_IDS)
    return {"ID": lease}, on(LEASES.get(lease, ()), WRITE)


def time_to_live(draw):
    lease, keys = draw.choice(LEASE_IDS), draw.random() < 0.5
    return {"ID": lease, "keys": keys}, on(LEASES.get(lease, ()) if keys else (), READ)


def list_leases(draw):
    return {}, on(sum(LEASES.values(), ()), READ)


def queue(draw):
    lease = draw.choice(LEASE_IDS)
    written = (b"q/%x" % lease, *LEASES.get(lease, ())) if lease else QUEUE
    return {"name": b"q", "lease": lease}, on(QUEUE, READ) | on(written, WRITE)


def unlock(draw):
    key = draw.choice(QUEUE)
    return {"key": key}, on([key], WRITE)


def as_leader(draw):
    key = draw.choice(QUEUE)
    return {"leader": {"name": b"q", "key": key}}, on([key], READ, WRITE)


def see_leader(draw):
    return {"name": b"q"}, on(QUEUE, READ)


REQUESTS = {
    "KV/Range": range_,
    "KV/RangeStream": range_,
    "KV/Put": put,
    "KV/DeleteRange": delete,
    "KV/Txn": txn,
    "Watch/Watch": watch,
    "Lease/LeaseRevoke": change_lease,
    "Lease/LeaseKeepAlive": change_lease,
    "Lease/LeaseTimeToLive": time_to_live,
    "Lease/LeaseLeases": list_leases,
    "v3lockpb.Lock/Lock": queue,
    "v3lockpb.Lock/Unlock": unlock,
    "v3electionpb.Election/Campaign": queue,
    "v3electionpb.Election/Proclaim": as_leader,
    "v3electionpb.Election/Resign": as_leader,
    "v3electionpb.Election/Leader": see_leader,
    "v3electionpb.Election/Observe": see_leader,
}


def all_but(kind, key):
    """Return a store whose user ann may do everything except this."""
    below = [] if key == FIRST else [(kind, FIRST, key)]
    other = WRITE if kind == READ else READ
    return enabled_store(*below, (kind, key + b"\0", FROM_KEY), (other, FIRST, FROM_KEY))


@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_is_denied_exactly_if_it_could_touch_a_forbidden_key(name):
    """AUT-22 to AUT-27, WCH-52, CON-01, CON-02."""
    lessor = Lessor(MemoryBackend(), min_ttl=1)
    for lease, keys in LEASES.items():
        lessor.grant(lease, 60, 0.0)
        for key in keys:
            lessor.attach(lease, key)
    stores = {forbidden: all_but(*forbidden) for forbidden in on(KEYS, READ, WRITE)}
    rpc, draw = find_rpc(name), random.Random(0)
    for _ in range(150 if name == "KV/Txn" else 40):
        fields, needs = REQUESTS[name](draw)
        request = rpc.request(**fields)
        for forbidden, store in stores.items():
            check = Authorizer(store, lessor).check
            error = error_of(check, rpc.path, request, as_user(store, "ann"))
            assert error == (PERMISSION_DENIED if forbidden in needs else None), (forbidden, fields)
            assert error_of(check, rpc.path, request, as_user(store, "root")) is None
