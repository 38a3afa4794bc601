"""The clients work under OpenTelemetry's instrumentation of gRPC, and leave nothing behind."""

import gc
import logging
import re
import threading

import grpc
import pytest
from opentelemetry import trace
from opentelemetry.instrumentation.grpc import GrpcAioInstrumentorClient, GrpcInstrumentorClient
from opentelemetry.instrumentation.grpc._client import OpenTelemetryClientInterceptor
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

from kvstore.client import Client, Lock, Unavailable
from kvstore.client.lease import RENEW_AFTER
from kvstore.cluster.members.probes import metrics
from kvstore.pb import rpc_pb2
from tests.client.peers import WAIT_S, eventually

pytestmark = pytest.mark.medium
TTL_S = 6
EACH_SHAPE = pytest.mark.parametrize(
    ("connect", "spans"),
    [("threads", "as released"), ("threads", "only generators"), ("asyncio", "as released")],
    indirect=True,
)


class Spans(SpanProcessor):
    def __init__(self):
        self.open, self.methods = {}, set()

    def on_start(self, span, parent_context=None):
        self.open[span.context.span_id] = span.name
        self.methods.add(span.name.rpartition("/")[2])

    def on_end(self, span):
        del self.open[span.context.span_id]

    def open_streams(self):
        streams = ("Watch", "LeaseKeepAlive", "Snapshot")
        return [name for name in self.open.copy().values() if name.endswith(streams)]


@pytest.fixture
def spans(request, monkeypatch, caplog):
    """Instruments gRPC. 0.60b1 wraps all streams in generators, and 0.67b2 only one-way ones."""
    if getattr(request, "param", "") == "only generators":
        interceptor = OpenTelemetryClientInterceptor
        monkeypatch.setattr(interceptor, "intercept_stream", interceptor._intercept_server_stream)
    spans, provider = Spans(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(spans)
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)  # the public setter works only once
    instrumentors = GrpcInstrumentorClient(), GrpcAioInstrumentorClient()
    for instrumentor in instrumentors:
        instrumentor.instrument()
    gc.disable()  # nothing may stay open until a garbage collection
    yield spans
    gc.enable()
    for instrumentor in instrumentors:
        instrumentor.uninstrument()
    assert [each for each in caplog.get_records("call") if each.levelno >= logging.ERROR] == []


def watchers(shared_etcd):
    page = metrics(shared_etcd, 0, WAIT_S)
    return float(re.search(rb"\netcd_debugging_mvcc_watcher_total (.*)", page)[1])


@EACH_SHAPE
def test_locks_stay_renewed_and_closed_streams_leave_nothing_behind(shared_etcd, spans, connect):
    threads = set(threading.enumerate())
    client = connect(shared_etcd.endpoints, dial_timeout_s=WAIT_S)
    election = client.election("election", ttl=TTL_S)
    with client.lock("lock", ttl=TTL_S) as lock, election.campaign("first") as leadership:
        observer, raw = election.observe(), client.watch("k")
        assert next(observer) == "first"
        assert next(raw).created
        with client.events("k") as events, client.mirror("k") as mirror:
            lock.put("k", "1")
            assert next(events).value == "1"
            assert next(raw).events[0].kv.value == b"1"
            eventually(lambda: mirror.get("k") == "1")
        leadership.proclaim("second")
        assert next(observer) == "second"
        assert [event.value for event in client.history("k")] == ["1"]

        abandoned = client.snapshot()
        assert next(abandoned).blob
        assert list(client.snapshot())[-1].remaining_bytes == 0
        for generator in (observer, raw, abandoned):
            generator.close() if isinstance(client, Client) else generator.aclose()
        granted_until = deadline_of(lock)
        eventually(lambda: deadline_of(lock) > granted_until + 1.5 * RENEW_AFTER * TTL_S)  # twice
        lock.put("k", "2")
    assert spans.methods >= {"Txn", "Watch", "LeaseKeepAlive", "Snapshot"}
    assert not trace.get_current_span().is_recording()
    eventually(lambda: not spans.open_streams() and not watchers(shared_etcd))
    client.close()
    eventually(lambda: set(threading.enumerate()) - threads <= pollers())


def deadline_of(lock):
    return (lock._async if isinstance(lock, Lock) else lock._target)._loss.deadline


def pollers():
    """grpc.aio's thread, which ends with the garbage collection of its last object."""
    return {thread for thread in threading.enumerate() if "_poll_wrapper" in thread.name}


@EACH_SHAPE
def test_a_stream_to_a_frozen_member_is_cancelled_at_its_timeout(shared_etcd, spans, connect):
    client = connect(shared_etcd.endpoints, dial_timeout_s=0)
    lease = client.lease(60, renew=False)
    request = rpc_pb2.LeaseKeepAliveRequest(ID=lease.id)
    with shared_etcd.paused(0):
        with pytest.raises(Unavailable, match="Deadline"):
            client.call("Lease/LeaseKeepAlive", request, 0.2)
        eventually(lambda: not spans.open_streams())
    assert client.call("Lease/LeaseKeepAlive", request).TTL == 60


@pytest.mark.parametrize("ending", ["read", "cancel", "cancel unread", "drop"])
def test_a_raw_stream_releases_its_channel_however_it_ends(shared_etcd, spans, ending):
    with Client(shared_etcd.endpoints, timeout_s=WAIT_S, dial_timeout_s=WAIT_S) as client:
        parts = client.call("Maintenance/Snapshot", rpc_pb2.SnapshotRequest())
        channel = client._async._connection._current.member
        if ending != "cancel unread":
            assert next(parts).blob
        if ending == "read":
            assert list(parts)[-1].remaining_bytes == 0
            assert not parts.cancel()
        elif ending == "drop":
            del parts
        else:
            assert parts.cancel()
            with pytest.raises(grpc.RpcError) as raised:
                next(parts)
            assert raised.value.code() is grpc.StatusCode.CANCELLED
        eventually(lambda: not channel.held and not spans.open_streams())
