"""Ways in which a call, a stream or a connection ends. Each leaves the store as it was, or nearly.

A test looks for what they leave in a member, and a benchmark measures the member's memory.
"""

import base64
import contextlib
import json
import queue
import socket
import ssl
import struct
from collections.abc import Callable
from itertools import zip_longest

import grpc
import pytest

from kvstore.api.rpcs import find_rpc
from kvstore.client import open_channel
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.messages import MAX_RECV_BYTES, framed
from kvstore.server.http2 import frames
from kvstore.server.http2.hpack import literal

WAIT_S = 30
LEASE, HOLDER, NO_LEASE = 1, 2, 3
Code = grpc.StatusCode
WATCH = {"create_request": {"key": b"quiet"}}
WATCH_JSON = json.dumps({"create_request": {"key": "cXVpZXQ="}}).encode()
ENDINGS: dict[str, Callable[[Visitor], None]] = {}


def ending(function):
    ENDINGS[function.__name__] = function
    return function


class Visitor:
    """A client of one member, on a gRPC channel that stays and on sockets that come and go.

    Attributes:
        operations: number of its calls and connections so far.
    """

    def __init__(self, member, tls=None, root_password=""):
        self.member, self._context, self._token = member, None, None
        self.authorization, self.operations = b"", 0
        self._channel = open_channel(f"{'https' if tls else 'http'}://{member.endpoint}", tls)
        if tls:
            self._context = ssl.create_default_context(cafile=tls.cacert)
            if tls.cert:
                self._context.load_cert_chain(tls.cert, tls.key)
        if root_password:
            token = self.call("Auth/Authenticate", name="root", password=root_password).token
            self._token = [("token", token)]
            self.authorization = token.encode()
        for lease in (LEASE, HOLDER):
            with contextlib.suppress(grpc.RpcError):  # another visitor has granted it
                self.call("Lease/LeaseGrant", ID=lease, TTL=100_000)
        self.call("v3lockpb.Lock/Lock", name=b"held", lease=HOLDER)
        self.call("v3electionpb.Election/Campaign", name=b"led", lease=HOLDER)

    def close(self):
        self._channel.close()

    def begin(self, name, /, timeout=WAIT_S, metadata=None, blocks=False, **fields):
        """Begin a call with one request. A stream of requests stays open."""
        self.operations += 1
        rpc = find_rpc(name)
        request = rpc.request(**fields)
        how = {"timeout": timeout, "metadata": metadata or self._token}
        codecs = rpc.path, rpc.request.SerializeToString, rpc.response.FromString
        if not rpc.server_streaming:
            method = self._channel.unary_unary(*codecs)
            return method(request, **how) if blocks else method.future(request, **how)
        if not rpc.client_streaming:
            return self._channel.unary_stream(*codecs)(request, **how)
        requests = queue.SimpleQueue()
        requests.put(request)
        call = self._channel.stream_stream(*codecs)(iter(requests.get, None), **how)
        call.half_close = lambda: requests.put(None)
        if not call.add_callback(call.half_close):
            call.half_close()
        return call

    def call(self, name, /, **fields):
        return self.begin(name, blocks=True, **fields)

    def fails(self, code, name, /, **fields):
        with pytest.raises(grpc.RpcError) as refusal:
            self.call(name, **fields)
        assert refusal.value.code() == code

    def dial(self, *, peer=False, secure=True):
        self.operations += 1
        port = self.member.place.peer_port if peer else int(self.member.endpoint.split(":")[1])
        plain = socket.create_connection(("127.0.0.1", port), WAIT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if self._context is None or peer or not secure:
            return plain
        return self._context.wrap_socket(plain, server_hostname="127.0.0.1")

    def exchange(self, *steps, **how):
        """Send and await bytes in turn on a new connection. After a last send, await its end."""
        with self.dial(**how) as connection:
            for data, until in zip_longest(steps[::2], steps[1::2]):
                connection.sendall(self.authorized(data))
                _read(connection, until)

    def authorized(self, data):
        """Add the token to a request of HTTP/1.1."""
        field = b"Authorization: %s\r\n" % self.authorization if self.authorization else b""
        return data.replace(b"Host: a\r\n", b"Host: a\r\n" + field, 1)


def _read(connection, until):
    received = b""
    while until is None or until not in received:
        try:
            more = connection.recv(65_536)
        except ConnectionError, ssl.SSLError:
            more = b""
        if not more:
            assert until is None, received
            return
        received += more


def _post(path, body, length=None):
    head = f"POST /v3/{path} HTTP/1.1\r\nHost: a\r\nContent-Length: {length or len(body)}\r\n\r\n"
    return head.encode() + body


def _http2(path, body, *, end, content_type=b"application/grpc"):
    """Return a connection's first request, and a PING whose response shows that it has arrived."""
    fields = {b":method": b"POST", b":scheme": b"http", b":path": path, b":authority": b"a"}
    block = b"".join(literal(*field) for field in fields.items())
    block += literal(b"content-type", content_type)
    data = frames.PREFACE + frames.settings({})
    data += frames.frame(frames.HEADERS, frames.END_HEADERS, 1, block)
    for at in range(0, len(body), frames.FRAME_BYTES):
        piece = body[at : at + frames.FRAME_BYTES]
        flags = frames.END_STREAM if end and at + len(piece) == len(body) else 0
        data += frames.frame(frames.DATA, flags, 1, piece)
    return data + frames.frame(frames.PING, 0, 0, b"arrived!")


def _websocket(path, version=13):
    return (
        f"GET /v3/{path} HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        f"Sec-WebSocket-Version: {version}\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n"
    ).encode()


def _text(message):
    return bytes([0x81, 0x80 | len(message), 0, 0, 0, 0]) + message


# Calls.


@ending
def answered_calls(visitor):
    visitor.call("KV/Range", key=b"a", range_end=b"z")
    visitor.call("KV/Txn", success=[{"request_range": {"key": b"a"}}])
    visitor.call("KV/DeleteRange", key=b"missing")
    visitor.call("Lease/LeaseTimeToLive", ID=LEASE)
    visitor.call("Cluster/MemberList", linearizable=True)
    visitor.call("Maintenance/Status")
    visitor.call("Maintenance/HashKV")


@ending
def refused_calls(visitor):
    visitor.fails(Code.INVALID_ARGUMENT, "KV/Put")
    visitor.fails(Code.NOT_FOUND, "KV/Put", key=b"a", lease=NO_LEASE)
    visitor.fails(Code.OUT_OF_RANGE, "KV/Range", key=b"a", revision=1 << 40)
    future = [{"request_range": {"key": b"a", "revision": 1 << 40}}]
    visitor.fails(Code.OUT_OF_RANGE, "KV/Txn", success=future)
    visitor.fails(Code.OUT_OF_RANGE, "KV/Compact", revision=1 << 40, physical=True)
    visitor.fails(Code.NOT_FOUND, "Lease/LeaseRevoke", ID=NO_LEASE)
    visitor.fails(Code.FAILED_PRECONDITION, "Lease/LeaseGrant", ID=LEASE, TTL=5)
    visitor.fails(Code.NOT_FOUND, "Cluster/MemberRemove", ID=5)
    visitor.fails(Code.NOT_FOUND, "Cluster/MemberPromote", ID=5)
    visitor.fails(Code.OUT_OF_RANGE, "Maintenance/HashKV", revision=1 << 40)
    assert visitor.begin("v3lockpb.Lock/Lock", name=b"a", lease=NO_LEASE).code() != Code.OK
    assert visitor.begin("v3electionpb.Election/Leader", name=b"nobody").code() != Code.OK
    assert visitor.begin("Auth/Authenticate", name="nobody").code() != Code.OK
    assert visitor.begin("Auth/UserGet", name="nobody").code() != Code.OK


@ending
def calls_with_an_unknown_token(visitor):
    """They succeed or fail, depending on whether authentication is enabled."""
    token = [("token", "unknown.1")]
    visitor.begin("KV/Range", metadata=token, key=b"a").code()
    for name, fields in (("Watch/Watch", WATCH), ("Lease/LeaseKeepAlive", {"ID": LEASE})):
        call = visitor.begin(name, metadata=token, **fields)
        with contextlib.suppress(grpc.RpcError):
            next(call)
        call.cancel()


@ending
def too_large_put(visitor):
    visitor.fails(Code.INVALID_ARGUMENT, "KV/Put", key=b"a", value=bytes(1_600_000))
    visitor.fails(Code.RESOURCE_EXHAUSTED, "KV/Put", key=b"a", value=bytes(MAX_RECV_BYTES))


@ending
def timed_out_waiters(visitor):
    calls = [
        visitor.begin("v3lockpb.Lock/Lock", 0.02, name=b"held", lease=LEASE),
        visitor.begin("v3electionpb.Election/Campaign", 0.02, name=b"led", lease=LEASE),
        visitor.begin("Watch/Watch", 0.02, **WATCH),
    ]
    assert Code.OK not in [call.code() for call in calls]


@ending
def lock_and_unlock(visitor):
    lease = visitor.call("Lease/LeaseGrant", TTL=100).ID
    key = visitor.call("v3lockpb.Lock/Lock", name=b"free", lease=lease).key
    visitor.call("v3lockpb.Lock/Unlock", key=key)
    waiter = visitor.begin("v3lockpb.Lock/Lock", name=b"held", lease=lease)
    visitor.call("Lease/LeaseRevoke", ID=lease)
    waiter.cancel()


# Streams.


@ending
def cancelled_watch(visitor):
    call = visitor.begin("Watch/Watch", **WATCH)
    assert next(call).created
    call.cancel()


@ending
def cancelled_streams(visitor):
    for call in (
        visitor.begin("Lease/LeaseKeepAlive", ID=LEASE),
        visitor.begin("v3electionpb.Election/Observe", name=b"led"),
        visitor.begin("Watch/Watch", create_request={"key": b"held", "start_revision": -1}),
        visitor.begin("grpc.health.v1.Health/Watch"),
    ):
        next(call)
        call.cancel()


@ending
def finished_streams(visitor):
    for lease in (LEASE, NO_LEASE):
        call = visitor.begin("Lease/LeaseKeepAlive", ID=lease)
        call.half_close()
        assert len(list(call)) == 1
    assert list(visitor.begin("KV/RangeStream", key=b"a", range_end=b"z"))
    with pytest.raises(grpc.RpcError):
        list(visitor.begin("KV/RangeStream", key=b"a", revision=1 << 40))


@ending
def snapshots(visitor):
    assert list(visitor.begin("Maintenance/Snapshot"))
    call = visitor.begin("Maintenance/Snapshot")
    next(call)
    call.cancel()


# Connections.


@ending
def connection_without_a_request(visitor):
    visitor.dial().close()
    visitor.exchange(frames.PREFACE + frames.settings({}), b"\x04")


@ending
def connection_with_a_watch(visitor):
    request = rpc_pb2.WatchRequest(**WATCH).SerializeToString()
    visitor.exchange(_http2(b"/etcdserverpb.Watch/Watch", framed([request]), end=False), b"grpc")


@ending
def connection_with_half_a_request(visitor):
    half = framed([bytes(1_000_000)])[:60_000]
    for path in (b"/etcdserverpb.KV/Put", b"/etcdserverpb.Lease/LeaseKeepAlive"):
        visitor.exchange(_http2(path, half, end=False), b"arrived!")


@ending
def malformed_grpc(visitor):
    for method in (b"KV/Put", b"Watch/Watch", b"Lease/LeaseKeepAlive", b"KV/Unknown"):
        data = _http2(b"/etcdserverpb." + method, framed([b"\xff"]), end=True)
        visitor.exchange(data, b"grpc-message")
    visitor.exchange(frames.PREFACE + frames.settings({}) + frames.window_update(0, 0))


@ending
def strangers(visitor):
    for data in (b"\x16\x03\x01\x00\x05hello", b"neither of the protocols\r\n\r\n"):
        visitor.exchange(data, secure=False)
        visitor.exchange(data, peer=True)
    visitor.exchange(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n", peer=True)


# The JSON gateway and plain HTTP.


@ending
def answered_http(visitor):
    visitor.exchange(_post("kv/range", b'{"key": "YQ=="}'), b"}")
    visitor.exchange(b"GET /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
    visitor.exchange(b"GET /readyz HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")


@ending
def refused_json(visitor):
    value = base64.b64encode(bytes(100_000)).decode()
    large = json.dumps({"key": "YQ==", "value": value, "lease": NO_LEASE}).encode()
    for body in (large, b"{}", b'{"key": 5}', b"[", large[:-5], b'{"key": "%s"}' % (b"!" * 99_000)):
        visitor.exchange(_post("kv/put", body), b"}")
    visitor.exchange(_post("kv/unknown", b"{}"), b"}")
    visitor.exchange(_post("watch", b"[}"), b"}")
    visitor.exchange(_post("lease/keepalive", b"[}"), b"}")


@ending
def json_watch(visitor):
    visitor.exchange(_post("watch", WATCH_JSON), b"created")


@ending
def abandoned_json(visitor):
    visitor.exchange(_post("lease/keepalive", b'{"ID": 1}', 100), b"TTL")
    for path, end in ((b"/v3/watch", True), (b"/v3/kv/put", False)):
        data = _http2(path, WATCH_JSON, end=end, content_type=b"application/json")
        visitor.exchange(data, b"created" if end else b"arrived!")
    lock = json.dumps({"name": "aGVsZA==", "lease": LEASE}).encode()
    for data in (_post("kv/put", b"{", 100), _post("lock/lock", lock)):
        with visitor.dial() as connection:
            connection.sendall(visitor.authorized(data))
            visitor.call("KV/DeleteRange", key=b"missing")


@ending
def websockets(visitor):
    watch = (_websocket("watch"), b"\r\n\r\n", _text(WATCH_JSON), b"created")
    visitor.exchange(*watch)
    visitor.exchange(*watch, b"\x88\x80\0\0\0\0", b"\x88")
    visitor.exchange(_websocket("kv/put"), b"\r\n\r\n", _text(b"{}"))
    visitor.exchange(_websocket("watch", version=1))
    visitor.exchange(*watch, b"\xff" * 20)
