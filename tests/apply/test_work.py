"""How many keys a transaction may look at before it is refused, and what does not count."""

from __future__ import annotations

import pytest

from kvstore.apply.work import MAX_TXN_KEYS, MAX_TXN_VALUE_BYTES, check_values, check_work
from kvstore.errors import TOO_MANY_BYTES, TOO_MANY_KEYS, EtcdError
from kvstore.mvcc.index import KeyIndex
from kvstore.pb.rpc_pb2 import Compare, RangeRequest, RequestOp, TxnRequest
from kvstore.storage.backend.memory import MemoryBackend
from tests.mvcc.kv_member import KvMember

KEYS = 1000
FITS = MAX_TXN_KEYS // KEYS
"""Intervals over all keys that are just allowed."""


@pytest.fixture(scope="module")
def index() -> KeyIndex:
    index = KeyIndex()
    for number in range(KEYS):
        index.put(b"k%04d" % number, number + 2, 0)
    return index


def read(**fields: int) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=b"k", range_end=b"l", **fields))


def refused(index: KeyIndex, request: TxnRequest, *, read_only: bool = False) -> bool:
    try:
        check_work(index, request, read_only=read_only)
    except EtcdError as error:
        assert error.status is TOO_MANY_KEYS
        return True
    return False


def test_intervals_of_one_transaction_count_together(index: KeyIndex) -> None:
    compare = Compare(key=b"k", range_end=b"l")
    assert not refused(index, TxnRequest(compare=[compare], success=[read()] * (FITS - 1)))
    assert refused(index, TxnRequest(compare=[compare], success=[read()] * FITS))


def test_only_one_branch_is_taken_and_nested_ones_count(index: KeyIndex) -> None:
    half = [read()] * (FITS // 2)
    assert not refused(index, TxnRequest(success=half, failure=half * 2))
    nested = RequestOp(request_txn=TxnRequest(failure=half))
    assert not refused(index, TxnRequest(success=[*half, nested]))
    assert refused(index, TxnRequest(success=[*half, nested, read()]))


def test_ranges_that_need_few_keys_count_by_these(index: KeyIndex) -> None:
    many = 50 * FITS
    assert not refused(index, TxnRequest(success=[read(limit=10)] * many))
    assert not refused(index, TxnRequest(success=[read(count_only=True)] * many))
    assert refused(index, TxnRequest(success=[read(limit=10, sort_order=2)] * many))
    assert refused(index, TxnRequest(success=[read(limit=10, min_mod_revision=5)] * many))


def test_reads_in_slices_count_by_their_compares(index: KeyIndex) -> None:
    request = TxnRequest(success=[read()] * (2 * FITS))
    assert not refused(index, request, read_only=True)
    request.compare.extend([Compare(key=b"k", range_end=b"l")] * (FITS + 1))
    assert refused(index, request, read_only=True)


def test_a_sort_target_alone_makes_a_range_look_at_all_keys(index: KeyIndex) -> None:
    sort = read(limit=1, sort_target=RangeRequest.MOD)
    assert refused(index, TxnRequest(success=[sort] * (FITS + 1)))


BY_VALUE = TxnRequest(compare=[Compare(key=b"k", range_end=b"l", target=Compare.VALUE)])


@pytest.mark.parametrize(
    "once",
    [
        BY_VALUE,
        TxnRequest(compare=[Compare(key=b"k", target=Compare.LEASE)]),
        TxnRequest(failure=[RequestOp(request_txn=BY_VALUE)]),
        TxnRequest(success=[read(keys_only=True)]),
        TxnRequest(success=[read(limit=1, sort_target=RangeRequest.VALUE)]),
    ],
)
def test_values_that_are_read_and_not_returned_count_by_their_size(once: TxnRequest) -> None:
    member = KvMember(lambda _: MemoryBackend())
    member.put(b"k", bytes(MAX_TXN_VALUE_BYTES // 100))
    request = TxnRequest.FromString(once.SerializeToString() * 99)
    check_values(member.store, request, read_only=False)
    request.MergeFrom(once)
    with pytest.raises(EtcdError) as caught:
        check_values(member.store, request, read_only=False)
    assert caught.value.status is TOO_MANY_BYTES


def test_values_count_only_where_they_are_read() -> None:
    member = KvMember(lambda _: MemoryBackend())
    for key in (b"k1", b"k2"):
        member.put(key, bytes(MAX_TXN_VALUE_BYTES // 100))
    first = read(keys_only=True, limit=1, sort_target=RangeRequest.CREATE)
    request = TxnRequest(success=[first] * 99, failure=[first] * 99)
    check_values(member.store, request, read_only=False)
    request.failure.append(first)
    check_values(member.store, request, read_only=True)
    with pytest.raises(EtcdError, match="too many bytes"):
        check_values(member.store, request, read_only=False)


def test_the_check_of_values_is_bounded_however_many_paths_there_are() -> None:
    member = KvMember(lambda _: MemoryBackend())
    for number in range(KEYS):
        member.put(b"k%04d" % number)
    reads = [read(keys_only=True)] * FITS
    nested = TxnRequest(success=reads, failure=reads)
    request = TxnRequest(success=reads, failure=[RequestOp(request_txn=nested)])
    assert not refused(member.store.index, request)
    with pytest.raises(EtcdError, match="too many keys"):
        check_values(member.store, request, read_only=False)
