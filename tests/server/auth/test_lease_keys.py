"""A put with a lease needs WRITE on all of the lease's keys, but does not visit them each time."""

import random

from kvstore.server.auth.checks import may_attach
from kvstore.server.auth.ranges import Ranges
from kvstore.server.lease.lessor import Lessor
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.auth.stores import WRITE, add_role, add_user, enabled_store, granting


def lessor_with(*lease_ids):
    lessor = Lessor(MemoryBackend(), min_ttl=1)
    for lease_id in lease_ids:
        lessor.grant(lease_id, 60, 0.0)
    return lessor


def test_the_verdict_is_that_of_checking_every_key():
    """AUT-26."""
    draw, lessor, verdicts = random.Random(1), lessor_with(1, 2), set()
    store = enabled_store((WRITE, b"a", b"c"))
    add_role(store, "other", (WRITE, b"b", b"d"))
    add_user(store, "bob", "other")
    for _ in range(2000):
        key, lease_id = draw.choice([b"a", b"b", b"c"]), draw.choice([1, 2])
        if draw.random() < 0.5:
            lessor.attach(lease_id, key)
        else:
            lessor.detach(key)
        if draw.random() < 0.05:
            store.role_grant_permission(granting("some", draw.choice([0, WRITE]), b"a", b"c"))
        grants = store.permissions.of(draw.choice(["ann", "bob"]))
        expected = all(map(grants.write.covers, lessor.keys(lease_id)))
        assert may_attach(grants, lease_id, lessor) == expected
        verdicts.add(expected)
    assert verdicts == {False, True}


def test_each_put_checks_one_key_however_many_its_lease_has(monkeypatch):
    checked, covers = [], Ranges.covers
    monkeypatch.setattr(
        Ranges, "covers", lambda self, key: checked.append(key) or covers(self, key)
    )
    grants, lessor = enabled_store((WRITE, b"a", b"b")).permissions.of("ann"), lessor_with(1)
    keys = [b"a%d" % number for number in range(50)]
    for key in keys:
        assert may_attach(grants, 1, lessor)
        lessor.attach(1, key)
    assert checked == keys
