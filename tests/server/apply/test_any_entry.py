"""Whatever stands in the log, each member does the same with it, and none ends.

An entry that ended a member would end all of them, and again at each start. What comes through the
services is checked before it is proposed; these entries are not.
"""

import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvstore.api.errors import UNREADABLE_ENTRY, EtcdError, Status
from kvstore.pb import rpc_pb2
from kvstore.server.apply.applier import Applier
from kvstore.server.apply.operations import run_to_end
from kvstore.server.lease.lessor import Lessor
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.contract import TABLES, Backend
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.standalone import new_applier

AT_ONCE = (
    "put", "compact", "lease_grant", "publish", "cluster_level", "alarm", "lease_checkpoint",
    "member_update",
)  # fmt: skip
IN_STEPS = ("delete_range", "txn", "lease_revoke")
CHANGES = ("member_add", "member_remove", "member_promote")
"""These come as conf changes, and their answers are always built."""

KEYS = st.sampled_from((b"", b"a", b"b", b"b\0", b"c", b"\0"))
INTEGERS = st.sampled_from((-(1 << 63), -1, 0, 1, 2, 3, 7, (1 << 63) - 1))
VALUES = st.sampled_from((b"", b"x"))


def put() -> st.SearchStrategy[rpc_pb2.PutRequest]:
    return st.builds(
        rpc_pb2.PutRequest,
        key=KEYS, value=VALUES, lease=st.sampled_from((0, 7, 8)), prev_kv=st.booleans(),
        ignore_value=st.booleans(), ignore_lease=st.booleans(),
    )  # fmt: skip


def delete() -> st.SearchStrategy[rpc_pb2.DeleteRangeRequest]:
    return st.builds(rpc_pb2.DeleteRangeRequest, key=KEYS, range_end=KEYS, prev_kv=st.booleans())


def read() -> st.SearchStrategy[rpc_pb2.RangeRequest]:
    return st.builds(
        rpc_pb2.RangeRequest,
        key=KEYS, range_end=KEYS, limit=INTEGERS, revision=INTEGERS,
        sort_order=st.integers(0, 4), sort_target=st.integers(0, 6), keys_only=st.booleans(),
        count_only=st.booleans(), min_mod_revision=INTEGERS, max_create_revision=INTEGERS,
    )  # fmt: skip


def compare() -> st.SearchStrategy[rpc_pb2.Compare]:
    return st.builds(
        rpc_pb2.Compare,
        key=KEYS, range_end=KEYS, target=st.integers(0, 6), result=st.integers(0, 5),
        mod_revision=INTEGERS,
    )  # fmt: skip


def txn(ops: st.SearchStrategy[rpc_pb2.RequestOp]) -> st.SearchStrategy[rpc_pb2.TxnRequest]:
    branch = st.lists(ops, max_size=3)
    return st.builds(
        rpc_pb2.TxnRequest,
        compare=st.lists(compare(), max_size=2), success=branch, failure=branch,
    )  # fmt: skip


OPS: st.SearchStrategy[rpc_pb2.RequestOp] = st.recursive(
    st.one_of(
        st.just(rpc_pb2.RequestOp()),
        st.builds(rpc_pb2.RequestOp, request_put=put()),
        st.builds(rpc_pb2.RequestOp, request_delete_range=delete()),
        st.builds(rpc_pb2.RequestOp, request_range=read()),
    ),
    lambda inner: st.builds(rpc_pb2.RequestOp, request_txn=txn(inner)),
    max_leaves=6,
)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-1, 1 << 65) | st.floats() | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=2),
    max_leaves=3,
)
RECORDS = st.fixed_dictionaries(
    {"id": st.integers(1, 3) | JSON},
    optional={
        field: st.lists(st.text(max_size=3), max_size=2) | JSON
        for field in ("peer_urls", "client_urls", "name", "is_learner", "max_learners")
    },
)

MESSAGES = st.one_of(
    st.tuples(st.just("put"), put()),
    st.tuples(st.just("delete_range"), delete()),
    st.tuples(st.just("txn"), txn(OPS)),
    st.tuples(st.just("compact"), st.builds(rpc_pb2.CompactionRequest, revision=INTEGERS)),
    st.tuples(
        st.just("lease_grant"), st.builds(rpc_pb2.LeaseGrantRequest, ID=INTEGERS, TTL=INTEGERS)
    ),
    st.tuples(st.just("lease_revoke"), st.builds(rpc_pb2.LeaseRevokeRequest, ID=INTEGERS)),
    st.tuples(
        st.just("alarm"),
        st.builds(
            rpc_pb2.AlarmRequest,
            action=st.integers(0, 4), alarm=st.integers(0, 4), memberID=st.integers(0, 2),
        ),
    ),
).map(lambda drawn: (drawn[0], drawn[1].SerializeToString()))  # fmt: skip
ENTRIES = st.one_of(
    MESSAGES,
    MESSAGES,
    st.tuples(st.sampled_from([*AT_ONCE, *IN_STEPS, *CHANGES]), st.binary(max_size=40)),
    st.tuples(
        st.sampled_from(["publish", "member_update", *CHANGES]),
        RECORDS.map(lambda record: json.dumps(record).encode()),
    ),
)


def start(backend: Backend) -> Applier:
    store, lessor = Store(backend), Lessor(backend, min_ttl=1)
    lessor.restore(store.take_attachments())
    cluster = Cluster(backend, 1)
    cluster.restore(backend)
    return new_applier(store, lessor, cluster)


def content(backend: Backend) -> list[tuple[str, bytes, bytes]]:
    return [(t, *pair) for t in TABLES for pair in backend.scan(t, b"", None)]


def carry_out(applier: Applier, name: str, body: bytes, answered: bool) -> Status | None:
    """Apply an entry; return the error. A refused one must leave nothing behind."""
    before = content(applier.store.backend)
    try:
        if name in CHANGES:
            getattr(applier, name)(body)
        elif name in IN_STEPS:
            run_to_end(getattr(applier, f"{name}_steps")(body, answered))
        else:
            getattr(applier, name)(body, answered)
    except EtcdError as error:
        assert applier.store.newest == applier.store.revision
        if name != "member_add":  # bars the id of a refused one
            assert content(applier.store.backend) == before
        return error.status
    return None


@settings(suppress_health_check=[HealthCheck.too_slow])
@given(entries=st.lists(ENTRIES, max_size=12))
def test_members_agree_on_any_entry_whether_somebody_waits_or_not(
    entries: list[tuple[str, bytes]],
) -> None:
    """RFT-11, TXN-14: and a member that starts from what is stored agrees, too."""
    asked, other = start(MemoryBackend()), start(MemoryBackend())
    for applier in (asked, other):
        applier.cluster.add(MemberInfo(1, "", ("http://one:1",)), 1)
        applier.lessor.grant(7, 60, 0.0)
    for name, body in entries:
        errors = [carry_out(asked, name, body, True), carry_out(other, name, body, False)]
        assert len({None if e is None else e.message for e in errors}) == 1
    assert content(asked.store.backend) == content(other.store.backend)
    again = start(asked.store.backend)
    assert again.store.revision == asked.store.revision
    assert again.store.hash_kv(0) == asked.store.hash_kv(0)
    assert list(again.store.index.live) == list(asked.store.index.live)


@pytest.mark.parametrize("name", [*AT_ONCE, *IN_STEPS, *CHANGES])
def test_what_cannot_be_read_is_an_error_and_changes_nothing(name: str) -> None:
    applier = start(MemoryBackend())
    error = carry_out(applier, name, b"\xff\xff\xff", True)
    assert error is UNREADABLE_ENTRY
