"""Episodes ask only what every correct server answers alike."""

from random import Random
from types import SimpleNamespace

import pytest

from jepsen.episodes.draws import keys
from jepsen.episodes.draws.base import Draws
from jepsen.model.state import State
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.pb.rpc_pb2 import RangeRequest, TxnRequest


def ranges_in(txn):
    for operation in (*txn.success, *txn.failure):
        if operation.HasField("request_range"):
            yield operation.request_range
        elif operation.HasField("request_txn"):
            yield from ranges_in(operation.request_txn)


@pytest.mark.parametrize("seed", range(3))
def test_no_read_asks_for_the_order_of_ties_among_many_keys_at_any_revision(seed):
    """etcd leaves that order open (RNG-21)."""
    state = State()
    many = [b"c/many/%d" % number for number in range(20)]
    state.store.write({key: KeyValue(key=key) for key in many})
    state.store.write(dict.fromkeys(many))
    draws = Draws(SimpleNamespace(state=state), Random(seed), has_users=False, has_json=False)
    requests = keys._Requests(draws)
    reads = []
    for _ in range(500):
        reads.append(RangeRequest(**requests.read()[1]))
        reads += ranges_in(TxnRequest(**requests._txn([], depth=2, historical=True)))
    with_ties = [read for read in reads if read.sort_target != RangeRequest.KEY]
    assert any(read.revision for read in with_ties)
    for read in with_ties:
        revision = read.revision or state.store.revision
        assert len(state.store.range_at(read.key, read.range_end, revision)) <= 6, read
