"""What log entries about leases do, the same on every member."""

import pytest

from kvstore.pb import rpc_pb2
from kvstore.server.apply.applier import Applier
from kvstore.server.apply.operations import run_to_end
from kvstore.server.lease import encoding
from kvstore.server.lease.lessor import Lessor
from kvstore.server.membership.cluster import Cluster
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.contract import LEASES
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.standalone import new_applier

LEASE = 7


def applier(min_ttl: int = 2, backend: MemoryBackend | None = None) -> Applier:
    backend = backend or MemoryBackend()
    store, lessor = Store(backend), Lessor(backend, min_ttl=min_ttl)
    lessor.restore(store.take_attachments())
    return new_applier(store, lessor, Cluster(backend, 1))


def grant(to: Applier, index: int, ttl: int = 60) -> int:
    """Grant the lease with a key; the TTL answered."""
    request = rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=ttl)
    _, body = to.lease_grant(request.SerializeToString(), index=index)
    to.put(rpc_pb2.PutRequest(key=b"k", lease=LEASE).SerializeToString())
    return int(rpc_pb2.LeaseGrantResponse.FromString(body).TTL)


def revoke(to: Applier) -> None:
    run_to_end(to.lease_revoke_steps(rpc_pb2.LeaseRevokeRequest(ID=LEASE).SerializeToString()))


def test_members_with_other_election_timeouts_grant_the_same_ttl() -> None:
    """LSE-03, RFT-11: the entry says what counts."""
    members = [applier(min_ttl=2), applier(min_ttl=8)]
    assert [grant(member, 5, ttl=2) for member in members] == [2, 2]
    tables = [list(member.store.backend.scan(LEASES, b"", None)) for member in members]
    assert tables[0] == tables[1]


def test_an_expiry_takes_the_keys_of_the_lease_with_it() -> None:
    """LSE-12, LSE-20."""
    member = applier()
    grant(member, 5)
    revision, _ = run_to_end(member.lease_expire_steps(encoding.encode_expiry(LEASE, 5)))
    assert revision == member.store.revision == 3
    assert member.store.get(b"k") is None
    assert not member.lessor.exists(LEASE)


@pytest.mark.parametrize("restarted", [False, True])
def test_an_expiry_does_nothing_to_a_later_lease_of_the_same_id(restarted: bool) -> None:
    """LSE-20: also where the lease was loaded from the backend."""
    backend = MemoryBackend()
    member = applier(backend=backend)
    grant(member, 5)
    revoke(member)
    grant(member, 8)
    if restarted:
        backend.commit()
        member = applier(backend=backend.crash())
    before = member.store.revision
    assert run_to_end(member.lease_expire_steps(encoding.encode_expiry(LEASE, 5))) == (before, b"")
    assert member.lessor.keys(LEASE) == [b"k"]
    run_to_end(member.lease_expire_steps(encoding.encode_expiry(LEASE, 8)))
    assert not member.lessor.exists(LEASE)


def test_an_expiry_of_a_lease_that_is_gone_does_nothing() -> None:
    """LSE-20: it may be proposed twice."""
    member = applier()
    grant(member, 5)
    revoke(member)
    before = member.store.revision
    assert run_to_end(member.lease_expire_steps(encoding.encode_expiry(LEASE, 5))) == (before, b"")


def test_leases_stored_before_there_were_grants_are_loaded() -> None:
    backend = MemoryBackend()
    backend.put(LEASES, encoding.encode_id(LEASE), encoding.encode_lease(60, 0, 0)[:16])
    member = applier(backend=backend)
    assert (member.lessor.ttl(LEASE), member.lessor.grant_of(LEASE)) == (60, 0)
