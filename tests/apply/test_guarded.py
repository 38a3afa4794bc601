"""The usual transaction is carried out without being parsed, and nobody can tell the difference."""

from __future__ import annotations

import contextlib

from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.apply import guarded
from kvstore.apply.applier import Applier, read
from kvstore.apply.checks import check_txn
from kvstore.apply.txn import apply_txn
from kvstore.errors import EtcdError
from kvstore.membership.cluster import Cluster
from kvstore.pb.rpc_pb2 import Compare, RequestOp, TxnRequest
from kvstore.storage.backend.memory import MemoryBackend
from tests.harness.kv_member import ALL, KvMember, memory_member

HEAD = b"head of the entry"

Keys = st.sampled_from([b"a", b"b", b"\0", b"k" * 123, b"k" * 124, b"k" * 127, b"k" * 128])
Sizes = st.sampled_from([0, 1, 110, 127, 128, 129, 16_370, 16_383, 16_384])
Numbers = st.sampled_from([0, 1, 2, 3, 4, 127, 128, 1 << 20, (1 << 63) - 1, -1])


@st.composite
def requests(draw: st.DrawFn) -> TxnRequest:
    """Compare, put, else get, as apiserver does, and others that look nearly like that."""
    request = TxnRequest()
    key = draw(Keys)
    target = draw(st.sampled_from(["version", "create_revision", "mod_revision"]))
    compare = request.compare.add(
        key=key, result=draw(st.sampled_from(Compare.CompareResult.values()))
    )
    compare.target = {"version": 0, "create_revision": 1, "mod_revision": 2}[target]
    setattr(compare, target, draw(Numbers))
    put = request.success.add().request_put
    put.key, put.value = draw(Keys) if draw(st.booleans()) else key, b"v" * draw(Sizes)
    match draw(st.integers(0, 5)):
        case 0:
            return request
        case 1:
            request.failure.add().request_range.key = draw(Keys)
        case 2:
            request.failure.add().request_range.key = key
            unusual = (
                lambda: compare.ClearField("target"),
                lambda: request.compare.add(key=b"a", target=Compare.MOD, mod_revision=2),
                lambda: setattr(put, "prev_kv", True),
                lambda: setattr(put, "lease", 7),
                lambda: setattr(compare, "range_end", b"z"),
                lambda: request.success.append(RequestOp(request_put=put)),
                lambda: request.failure[0].request_range.ClearField("key"),
            )
            draw(st.sampled_from(unusual))()
        case _:
            request.failure.add().request_range.key = key
    return request


@st.composite
def bodies(draw: st.DrawFn) -> bytes:
    """Serialized, and a few bytes changed in some of them."""
    body = bytearray(draw(requests()).SerializeToString())
    for _ in range(draw(st.sampled_from([0, 0, 1, 2]))):
        body[draw(st.integers(0, min(len(body) - 1, 300)))] = draw(st.integers(0, 255))
    return bytes(body) + draw(st.sampled_from([b"", b"", b"", b"\x1a\0", b"\x12\x01x", b"\x0a"]))


def parsed(member: KvMember, body: bytes) -> bytes | None:
    """Carry out a transaction as `Applier.txn_steps` does; None if it is refused."""
    with contextlib.suppress(EtcdError):
        return apply_txn(member.store, member.lessor, read(TxnRequest.FromString, body))[1]
    return None


def usual(key: bytes, number: int) -> bytes:
    request = TxnRequest()
    request.compare.add(key=key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=number)
    put = request.success.add().request_put
    put.key, put.value = key, b"value"
    request.failure.add().request_range.key = key
    return request.SerializeToString()


@given(st.lists(bodies(), min_size=1, max_size=6))
@example([usual(b"a", 0), usual(b"a", 2), usual(b"a", 2)])
def test_a_guarded_put_is_a_transaction(transactions: list[bytes]) -> None:
    """Same answers, same data, same events, same counters, whatever else a request contains."""
    slow, quick = memory_member(), memory_member()
    applier = Applier(quick.store, quick.lessor, Cluster(MemoryBackend(), 1))
    for body in transactions:
        wanted = parsed(slow, body)
        revision = applier.begin_guarded_put(HEAD + body, len(HEAD))
        if revision:
            applier.finish_puts()
        assert (guarded.answer(revision) if revision else parsed(quick, body)) == wanted
    assert quick.events == slow.events
    assert quick.range(ALL, ALL) == slow.range(ALL, ALL)
    for counter in ("txns", "puts", "put_bytes"):
        assert getattr(quick.store, counter) == getattr(slow.store, counter)


def test_puts_take_their_keys_from_leases() -> None:
    member = memory_member()
    applier = Applier(member.store, member.lessor, Cluster(MemoryBackend(), 1))
    member.lessor.grant(7, 60, 0.0, 1)
    member.put(b"a", lease=7)
    member.put(b"b", lease=7)
    body = usual(b"a", 2)
    assert applier.begin_guarded_put(body, 0) == 4
    applier.finish_puts()
    assert member.lessor.keys(7) == [b"b"]


@given(bodies())
def test_a_guarded_put_needs_no_other_check(body: bytes) -> None:
    if guarded.guarded_put(body):
        check_txn(TxnRequest.FromString(body))


def test_what_apiserver_sends_is_of_the_usual_form() -> None:
    for number in (0, 2, 1 << 40):
        body = usual(b"/registry/pods/default/web", number)
        assert guarded.guarded_put(HEAD + body, len(HEAD))
        without_get = TxnRequest.FromString(body)
        without_get.ClearField("failure")
        assert guarded.guarded_put(without_get.SerializeToString())
