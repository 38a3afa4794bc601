"""Short sessions of clients, one for each way through the client port. Each checks its answers.

The clients neither reconnect nor retry, so that they show what happens to a connection.
"""

import base64
import itertools
import json
import socket
import ssl
from collections import defaultdict, deque
from contextlib import contextmanager, suppress
from http.client import parse_headers

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from wsproto import ConnectionType, WSConnection, events

from kvstore.api.rpcs import find_rpc
from kvstore.server.client_port.messages import Splitter, framed

WAIT_S = 30
LEASE = 1
SHARED = b"shared/"
"""The prefix of all writes, which other clients watch."""
VISITS = {}
_numbers = itertools.count(100)


class Refused(Exception):
    """The member has answered with an error."""


def forget_tls_errors():
    """Empty OpenSSL's queue of errors. `ssl` leaves a broken socket's error there, and then raises
    it for the next socket that has to wait."""
    with suppress(ssl.SSLError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).set_ciphers("none")


class Link:
    """One connection.

    Attributes:
        unanswered: the key of a write that is under way.
        written: the values of all acknowledged writes, by key.
    """

    def __init__(self, place):
        self.unanswered, self.written, self.token = None, {}, place.token
        self._socket = socket.create_connection(("127.0.0.1", place.port), WAIT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if place.context is not None:
            self._socket = place.context.wrap_socket(self._socket, server_hostname="127.0.0.1")
        self._file = self._socket.makefile("rb")

    def close(self):
        self._file.close()
        self._socket.close()

    def _whole(self, data, size=1):
        if len(data) < size:
            raise ConnectionResetError
        return data

    @contextmanager
    def writing(self, size=3):
        """Yield a new key and its value, which the body must write."""
        key = self.unanswered = SHARED + b"%d" % next(_numbers)
        yield key, key[-1:] * size
        self.unanswered, self.written[key] = None, key[-1:] * size


class Grpc(Link):
    def __init__(self, place):
        super().__init__(place)
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="ascii"))
        self._h2.initiate_connection()
        self._events = defaultdict(deque)
        self._calls = {}

    def _pump(self):
        self.flush()
        for event in self._h2.receive_data(self._whole(self._file.read1())):
            if isinstance(event, h2.events.DataReceived):
                self._h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            assert not isinstance(event, h2.events.ConnectionTerminated), event
            self._events[getattr(event, "stream_id", 0)].append(event)

    def flush(self):
        self._socket.sendall(self._h2.data_to_send())

    def _open(self, path, content_type, *more):
        stream = self._h2.get_next_available_stream_id()
        fields = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "a"}
        fields |= {"content-type": content_type, **dict(more)}
        if self.token:
            fields["authorization"] = self.token
        self._h2.send_headers(stream, fields.items())
        return stream

    def _send(self, stream, data, end):
        while data:
            while not (room := min(self._h2.local_flow_control_window(stream), 16_384)):
                self._pump()
                if any(isinstance(e, h2.events.StreamReset) for e in self._events[stream]):
                    return
            self._h2.send_data(stream, data[:room], end_stream=end and len(data) <= room)
            data = data[room:]

    def begin(self, name, /, timeout="1H", **fields):
        rpc = find_rpc(name)
        stream = self._open(rpc.path, "application/grpc", ("grpc-timeout", timeout))
        self._calls[stream] = rpc, Splitter(1 << 30, b"identity")
        self.more(stream, **fields)
        return stream

    def more(self, stream, **fields):
        rpc, _ = self._calls[stream]
        message = framed([rpc.request(**fields).SerializeToString()])
        self._send(stream, message, not rpc.client_streaming)

    def _data(self, stream):
        """Return the next piece of a response."""
        while True:
            while not self._events[stream]:
                self._pump()
            match self._events[stream].popleft():
                case h2.events.DataReceived(data=data):
                    return data
                case h2.events.StreamReset():
                    raise ConnectionResetError
                case (
                    h2.events.ResponseReceived(headers=fields)
                    | h2.events.TrailersReceived(headers=fields)
                ):
                    fields = dict(fields)
                    if fields.get("grpc-status", "0") != "0" or fields.get(":status") == "500":
                        raise Refused(fields.get("grpc-message", "500"))

    def next(self, stream):
        rpc, splitter = self._calls[stream]
        while (message := splitter.next()) is None:
            splitter.feed(self._data(stream))
        return rpc.response.FromString(message)

    def call(self, name, /, **fields):
        return self.next(self.begin(name, **fields))

    def post(self, path, **fields):
        stream = self._open(f"/v3/{path}", "application/json")
        self._send(stream, _json(fields), True)
        return json.loads(self._data(stream))

    def cancel(self, stream):
        self._h2.reset_stream(stream)

    def ping(self):
        self._h2.ping(bytes(8))
        while not any(isinstance(e, h2.events.PingAckReceived) for e in self._events[0]):
            self._pump()
        self._events[0].clear()

    def put(self, size=3, **fields):
        with self.writing(size) as (key, value):
            assert self.call("KV/Put", key=key, value=value, **fields).header.revision
        return key

    def get(self, key, **fields):
        return [pair.value for pair in self.call("KV/Range", key=key, **fields).kvs]


class Http1(Link):
    def send(self, path, *, method="POST", **fields):
        body = _json(fields) if method == "POST" else b""
        head = f"{method} {path} HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n"
        if self.token:
            head += f"Authorization: {self.token}\r\n"
        return head.encode() + b"\r\n" + body

    def request(self, *requests):
        self._socket.sendall(b"".join(requests))

    def head(self):
        status = int(self._whole(self._file.readline()).split()[1])
        return status, parse_headers(self._file)

    def chunk(self):
        size = int(self._whole(self._file.readline()), 16)
        data = self._whole(self._file.read(size + 2), size + 2)[:-2]
        if data.startswith(b'{"error"'):
            raise Refused(data.decode())
        return data

    def response(self):
        status, fields = self.head()
        if "content-length" in fields:
            size = int(fields["content-length"])
            body = self._whole(self._file.read(size), size)
        else:
            body = b"".join(iter(self.chunk, b""))
        if status != 200:
            raise Refused(f"{status} {body.decode()}")
        return body

    def post(self, path, **fields):
        self.request(self.send(f"/v3/{path}", **fields))
        return json.loads(self.response())


class Websocket(Link):
    def open(self, path):
        self._ws = WSConnection(ConnectionType.CLIENT)
        protocols = ["Bearer", self.token] if self.token else []
        self.send(events.Request(host="a", target=f"/v3/{path}", subprotocols=protocols))
        if not isinstance(self._next(), events.AcceptConnection):
            raise Refused("500")

    def send(self, event):
        self._socket.sendall(self._ws.send(event))

    def _next(self):
        while (event := next(self._ws.events(), None)) is None:
            self._ws.receive_data(self._whole(self._file.read1()))
        return event

    def ask(self, **fields):
        self.send(events.Ping())
        self.send(events.TextMessage(_json(fields).decode()))
        while not isinstance(event := self._next(), events.Message):
            if isinstance(event, events.CloseConnection):
                raise ConnectionResetError
        if event.data.startswith('{"error"'):
            raise Refused(event.data)
        return json.loads(event.data)


BROKEN = (ConnectionError, ssl.SSLError, h2.exceptions.StreamClosedError)


def _b64(data):
    return base64.b64encode(data).decode()


def _json(fields):
    return json.dumps(fields, default=_b64).encode()


def visit(kind):
    def register(function):
        VISITS[function.__name__] = kind, function

    return register


@contextmanager
def refused_with(text):
    """Expect one error. Any other passes through."""
    try:
        yield
    except Refused as refusal:
        if text not in str(refusal):
            raise
    else:
        raise AssertionError(f"not refused with {text}")


@visit(Grpc)
def puts_and_gets(link):
    for fields in ({}, {}, {"lease": LEASE}):
        key = link.put(**fields)
        for how in ({}, {"serializable": True}, {"limit": 5}):
            assert link.get(key, **how) == [link.written[key]]
    link.ping()
    with refused_with("key is not provided"):
        link.get(b"")


@visit(Grpc)
def transactions(link):
    for more in ({}, {"prev_kv": True}):
        with link.writing() as (key, value):
            put = {"request_put": {"key": key, "value": value, **more}}
            assert link.call("KV/Txn", success=[put]).succeeded
        [read] = link.call("KV/Txn", success=[{"request_range": {"key": key}}]).responses
        assert read.response_range.kvs[0].value == value
    assert link.call("KV/DeleteRange", key=b"missing").deleted == 0


@visit(Grpc)
def long_messages(link):
    key = link.put(150_000)
    assert link.get(key) == [link.written[key]]
    assert len(link.get(b"many/", range_end=b"many0")) == 2560


@visit(Grpc)
def watches(link):
    watch = link.begin("Watch/Watch", create_request={"key": SHARED, "range_end": b"shared0"})
    assert link.next(watch).created
    for size in (3, 70_000):
        key = link.put(size)
        while key not in [event.kv.key for event in link.next(watch).events]:
            pass
    link.more(watch, cancel_request={"watch_id": 0})
    while not link.next(watch).canceled:
        pass
    link.cancel(watch)
    link.ping()


@visit(Grpc)
def leases(link):
    lease = link.call("Lease/LeaseGrant", TTL=1000).ID
    renewals = link.begin("Lease/LeaseKeepAlive", ID=lease)
    link.more(renewals, ID=lease)
    assert [link.next(renewals).TTL for _ in range(2)] == [1000, 1000]
    assert link.call("Lease/LeaseTimeToLive", ID=lease, keys=True).grantedTTL == 1000
    link.call("Lease/LeaseRevoke", ID=lease)
    assert lease not in [each.ID for each in link.call("Lease/LeaseLeases").leases]


@visit(Grpc)
def locks(link):
    name = b"lock%d" % next(_numbers)
    held = link.call("v3lockpb.Lock/Lock", name=name, lease=LEASE).key
    with refused_with("deadline exceeded"):
        link.call("v3lockpb.Lock/Lock", name=name, timeout="1m")
    waiting = link.begin("v3lockpb.Lock/Lock", name=name + b"-other")
    link.call("v3lockpb.Lock/Unlock", key=held)
    assert link.next(waiting).key.startswith(name)


@visit(Grpc)
def elections(link):
    name = b"election%d" % next(_numbers)
    observing = link.begin("v3electionpb.Election/Observe", name=name)
    leader = link.call("v3electionpb.Election/Campaign", name=name, lease=LEASE, value=b"a").leader
    assert link.next(observing).kv.value == b"a"
    link.call("v3electionpb.Election/Proclaim", leader=leader, value=b"b")
    assert link.next(observing).kv.value == b"b"
    assert link.call("v3electionpb.Election/Leader", name=name).kv.value == b"b"
    link.call("v3electionpb.Election/Resign", leader=leader)


@visit(Grpc)
def administration(link):
    role = f"role{next(_numbers)}"
    link.call("Auth/RoleAdd", name=role)
    link.call("Auth/RoleDelete", role=role)
    assert link.call("Maintenance/Status").leader
    assert link.call("Cluster/MemberList", linearizable=True).members
    assert not link.call("Maintenance/Alarm").alarms


def _json_put_and_get(link):
    for size in (3, 3, 5000):
        with link.writing(size) as (key, value):
            assert link.post("kv/put", key=key, value=value)["header"]["revision"]
        assert link.post("kv/range", key=key)["kvs"][0]["value"] == _b64(value)


@visit(Grpc)
def json_over_http2(link):
    _json_put_and_get(link)


@visit(Http1)
def json_calls(link):
    _json_put_and_get(link)
    for _ in range(2):
        assert link.post("lease/keepalive", ID=LEASE)["result"]["TTL"]
        with refused_with("invalid value"):
            link.post("kv/put", key=1)


@visit(Http1)
def long_json(link):
    with link.writing(100_000) as (key, value):
        link.post("kv/put", key=key, value=value)
    assert link.post("kv/range", key=key)["kvs"][0]["value"] == _b64(value)


@visit(Http1)
def pipelined_json(link):
    with link.writing() as (key, value):
        put = link.send("/v3/kv/put", key=key, value=value)
        link.request(put, link.send("/v3/kv/range", key=key), b"BAD\r\n\r\n")
        link.response()
    assert _b64(value).encode() in link.response()
    with refused_with("400"):
        link.response()


@visit(Http1)
def json_watch(link):
    past = {"key": b"many/0", "start_revision": 1}
    link.request(link.send("/v3/watch", create_request=past))
    link.head()
    assert json.loads(link.chunk())["result"]["created"]
    assert json.loads(link.chunk())["result"]["events"]


@visit(Http1)
def pages(link):
    for path, text in (("/metrics", b"etcd_"), ("/health", b"true"), ("/readyz", b"ok")):
        link.request(link.send(path, method="GET"))
        assert text in link.response()


@visit(Websocket)
def websocket_put(link):
    link.open("kv/put")
    with link.writing() as (key, value):
        assert link.ask(key=key, value=value)["header"]["revision"]


@visit(Websocket)
def websocket_renewals(link):
    link.open("lease/keepalive")
    for _ in range(2):
        assert link.ask(ID=LEASE)["result"]["TTL"]
    link.send(events.CloseConnection(1000))
