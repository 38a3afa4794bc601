"""Which transactions are simple, and that they mean what protobuf reads in them."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.pb.rpc_pb2 import Compare, TxnRequest
from kvstore.server.apply.simple import MAX_SIMPLE_BYTES, MAX_SIMPLE_OPS, parse_simple
from tests.fuzz.requests import TARGETS
from tests.harness.kv_member import delete_op, put_op, range_op
from tests.harness.txn_bodies import ENCODINGS, Encoding, txn_body

HEAD = b"head of the entry"


@pytest.mark.parametrize("encoding", ENCODINGS)
@given(random=st.randoms(use_true_random=True))
def test_a_simple_transaction_means_what_protobuf_reads(encoding: Encoding, random: Random) -> None:
    (target,) = (target for target in TARGETS if target.name == "simple-txn")
    bodies = [txn_body(random, encoding) for _ in range(80)]
    for body in bodies:
        target.decode(body)
        assert parse_simple(HEAD + body, len(HEAD)) == parse_simple(body)
    assert any(map(parse_simple, bodies))


@pytest.mark.parametrize("count", [1, 2, 128])
@pytest.mark.parametrize("key_size", [1, 123, 124, 127, 128, 1000])
def test_what_kubernetes_and_stm_send_is_simple(count: int, key_size: int) -> None:
    key = b"k" * key_size
    for size, number in (0, 0), (127, 2), (128, 1 << 40), (600_000 // count, (1 << 63) - 1):
        request = TxnRequest(
            compare=[Compare(key=key, target=Compare.MOD, mod_revision=number)] * count,
            success=[put_op(key, bytes(size), lease=number)] * count,
            failure=[range_op(key)] * count,
        )
        assert parse_simple(request.SerializeToString()) == (
            [(key, Compare.MOD, Compare.EQUAL, number)] * count,
            [(key, bytes(size), number)] * count,
            [],
            [(key, 0, False)] * count,
            b"",
        )
        reads = TxnRequest(success=[range_op(key, revision=number, serializable=True)] * count)
        gets = [(key, number, True)] * count
        assert parse_simple(reads.SerializeToString()) == ([], [], gets, [], b"")


def test_the_deletion_of_one_key_is_simple_only_if_it_is_alone_in_its_branch() -> None:
    compare = Compare(key=b"k", target=Compare.MOD, mod_revision=5)
    guarded = TxnRequest(compare=[compare], success=[delete_op(b"k")], failure=[range_op(b"k")])
    assert parse_simple(guarded.SerializeToString()) == (
        [(b"k", Compare.MOD, Compare.EQUAL, 5)],
        [],
        [],
        [(b"k", 0, False)],
        b"k",
    )
    for other in delete_op(b"l"), put_op(b"l"), range_op(b"l"):
        for success in [delete_op(b"k"), other], [other, delete_op(b"k")]:
            assert parse_simple(TxnRequest(success=success).SerializeToString()) is None


def test_a_key_may_have_a_length_of_three_bytes() -> None:
    key = b"k" * 20_000
    body = TxnRequest(success=[put_op(key)]).SerializeToString()
    assert parse_simple(body) == ([], [(key, b"", 0)], [], [], b"")


def test_more_than_a_slice_of_work_is_not_simple() -> None:
    for branch in "success", "failure":
        get = TxnRequest(**{branch: [range_op(b"k")]}).SerializeToString()
        assert parse_simple(get * MAX_SIMPLE_OPS)
        assert not parse_simple(get * (MAX_SIMPLE_OPS + 1))
    for more in 0, 1:
        put = TxnRequest(success=[put_op(b"k", bytes(MAX_SIMPLE_BYTES - 15 + more))])
        assert put.ByteSize() == MAX_SIMPLE_BYTES + more
        assert bool(parse_simple(put.SerializeToString())) != bool(more)
