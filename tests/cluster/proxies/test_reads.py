"""Faults and the recording treat a read alike, whichever RPC carries it."""

import time

import grpc
import pytest

from kvstore.client import Rpcs, open_channel
from kvstore.cluster.proxies.rpcs import reads
from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.recording.recorder import Recorder
from kvstore.pb import rpc_pb2 as pb
from kvstore.testing import Cluster, wait_until

DEADLINE_S = 30.0
CARRIERS = ["Range", "RangeStream", "Txn"]
KEYS = 12
ALL = {"key": b"jobs/", "range_end": b"jobs0"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("reads")
    with Cluster(1, directory, links=False, call_faults=True) as made:
        made.start()
        for number in range(KEYS):  # a stream needs several parts for them
            made.client().put(f"jobs/{number:02}", bytes(300_000))
        made.calls.follow(Recorder(time.monotonic_ns), Activity())
        yield made


@pytest.fixture
def rpcs(cluster):
    with open_channel(cluster.endpoints[0], None) as channel:
        yield Rpcs(channel)


def in_txn(**fields):
    return pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(**fields))])


def read(rpcs, carrier, **fields):
    request = in_txn(**fields) if carrier == "Txn" else pb.RangeRequest(**fields)
    answer = rpcs[f"KV/{carrier}"](request, timeout=DEADLINE_S)
    return list(answer) if carrier == "RangeStream" else [answer]


def last_call(cluster):
    def ended():
        call = cluster.calls.recorded(lambda recorder: recorder.calls_of("program"))[-1]
        return call.code != "OPEN" and call

    return wait_until(ended, DEADLINE_S, "the call ends")


@pytest.mark.medium
@pytest.mark.parametrize(
    "fields",
    [ALL, ALL | {"limit": 5}, ALL | {"count_only": True}, ALL | {"revision": 4}, {"key": b"none"}],
)
def test_a_read_has_the_same_record_with_every_carrier(cluster, rpcs, fields):
    records = []
    for carrier in CARRIERS:
        read(rpcs, carrier, **fields)
        call = last_call(cluster)
        records.append((call.code, call.read_at, list(call.operations())))
    assert records[0] == records[1] == records[2]
    assert records[0][:2] == ("OK", KEYS + 1)


@pytest.mark.medium
def test_a_stream_that_its_client_closes_early_is_a_read_and_not_a_failure(cluster, rpcs):
    stream = rpcs["KV/RangeStream"](pb.RangeRequest(**ALL), timeout=DEADLINE_S)
    assert next(stream).range_response.kvs
    stream.cancel()
    call = last_call(cluster)
    assert call.answered
    assert call.read_at


@pytest.mark.medium
@pytest.mark.parametrize("carrier", CARRIERS)
@pytest.mark.parametrize("method", ["", "read", "Range", "RangeStream", "Txn", "Put"])
def test_a_fault_selects_a_read_by_its_carrier_or_as_a_read(cluster, rpcs, carrier, method):
    selected = method in ("", "read", carrier) or (method, carrier) == ("Range", "RangeStream")
    delay = cluster.delay(0.01, method=method)
    read(rpcs, carrier, key=b"a")
    delay.heal()
    fault = cluster.fail("no-leader", method=method)
    try:
        read(rpcs, carrier, key=b"a")
    except grpc.RpcError:
        assert selected
    finally:
        fault.heal()
    assert (bool(delay.hits), bool(fault.hits)) == (selected, selected)


@pytest.mark.medium
@pytest.mark.parametrize("carrier", CARRIERS)
def test_a_read_loses_its_answer_only_if_reads_are_named(cluster, rpcs, carrier):
    writes = cluster.lose_answer()
    read(rpcs, carrier, key=b"a")
    writes.heal()
    with cluster.lose_answer(method="read"), pytest.raises(grpc.RpcError):
        read(rpcs, carrier, key=b"a")


def test_a_write_in_any_branch_makes_a_txn_more_than_a_read():
    put = pb.RequestOp(request_put=pb.PutRequest(key=b"a"))
    nested = in_txn(key=b"a")
    assert reads.READ in reads.names("Txn", nested)
    nested.failure.add(request_txn=pb.TxnRequest(failure=[put]))
    assert reads.names("Txn", nested) == ("Txn",)
