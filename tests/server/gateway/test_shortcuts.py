"""A call whose header section is known needs no task, and its client sees no difference."""

import re
import socket

import pytest

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb.rpc_pb2 import LeaseKeepAliveResponse
from kvstore.server.client_port.access import AccessControl
from kvstore.server.gateway.app import JSON_PER_BYTE
from kvstore.server.gateway.convert import INLINE_VALUES
from kvstore.server.http2.upload_memory import BACKLOG_BYTES
from tests.server.gateway.server import MAX_RECV_BYTES, WAIT_S, Running, raw

PUT, RANGE, RENEW = "/v3/kv/put", "/v3/kv/range", "/v3/lease/keepalive"
LISTED = "Origin: http://listed"


@pytest.fixture
def server(monkeypatch):
    """A server that counts its `tasks`. Lease 13 fails to renew, and lease 14 gets no answer."""

    def renew(call, batch):
        ids = [request.ID for request in batch.requests]
        if 14 in ids:
            batch.on_cancel = lambda: server.service.seen.put("cancelled")
            server.service.seen.put("started")
        elif 13 in ids:
            batch.reply(EtcdError(Status(Code.UNAVAILABLE, "no luck")))
        else:
            batch.reply([LeaseKeepAliveResponse(ID=each).SerializeToString() for each in ids])

    def run(owner, work):
        server.tasks += 1
        return run_uncounted(owner, work)

    server = Running()
    server.tasks = 0
    run_uncounted = server.site.run
    monkeypatch.setattr(server.site, "run", run)
    server.site.http = AccessControl(server.site.http, origins=["http://listed:80"])
    method = server.router.methods["/etcdserverpb.Lease/LeaseKeepAlive"]
    method.serve, method.pipelined = renew, True
    with server:
        yield server


def call(connection, path, body, *headers):
    connection.post(path, body, *headers)
    status, fields = connection.head()
    del fields["date"]
    return status, fields, connection.body(fields)


def introduce(server, path, *headers):
    """Make a header section known, with a request that reaches no service."""
    with raw(server.port) as connection:
        assert call(connection, path, b"bad", *headers)[0] == 400


@pytest.mark.parametrize(
    ("path", "body", "tasks"),
    [
        (PUT, b'{"key":"YQ=="}', 0),
        (PUT, b"", 0),
        (PUT, b'{"lease":16,"key":"YQ=="}', 0),
        ("/v3/kv/txn", b"{}", 0),
        (RENEW, b'{"ID":7}\n', 0),
        (PUT, b'{"key":7}', 1),
        (PUT, b'{"x":[%b0]}' % (b"0," * INLINE_VALUES), 1),
        (PUT, b"{}".ljust(JSON_PER_BYTE * MAX_RECV_BYTES + 1), 1),
        (RANGE, b'{"limit":100}', 1),
        (RANGE, b'{"limit":1000}', 1),
        (RENEW, b'{"ID":13}', 1),
        (RENEW, b'{"ID":7}{"ID":8}', 1),
        (RENEW, b'{"ID":7} x', 1),
        (RENEW, b"", 1),
    ],
    ids=lambda value: str(value)[:30],
)
def test_a_repeated_call_gets_the_same_response(server, path, body, tasks):
    with raw(server.port) as connection:
        first = call(connection, path, body, LISTED)
        assert call(connection, path, body, LISTED) == first
    assert first[1]["access-control-allow-origin"] == "http://listed"
    assert server.tasks == 1 + tasks


def test_a_call_with_other_header_fields_is_judged_by_its_own(server):
    with raw(server.port) as connection:
        for _ in range(2):
            assert call(connection, PUT, b"{}", LISTED, "Authorization: a")[0] == 200
            assert (
                call(connection, PUT, b"{}", "Origin: http://other", "Authorization: a")[0] == 403
            )
            assert call(connection, PUT, b"{}", LISTED, "Authorization: b")[0] == 200
    assert [each.credentials for each in server.service.calls] == ["a", "b", "a", "b"]


def test_requests_in_advance_are_answered_in_their_order(server):
    limits = [1, 1000, 2, 3, 100, 4] * 20
    with raw(server.port) as connection:
        for limit in limits:
            connection.post(RANGE, b'{"limit":%d}' % limit)
        bodies = [connection.answer()[1] for _ in limits]
    assert [int(re.search(rb'"count":"(\d+)"', body)[1]) for body in bodies] == limits


@pytest.mark.parametrize(("path", "body"), [("/v3/lock/lock", b"{}"), (RENEW, b'{"ID":14}')])
def test_a_call_that_waits_ends_with_its_client(server, path, body):
    introduce(server, path)
    with raw(server.port) as connection:
        connection.post(path, body)
        server.await_seen("started")
    server.await_seen("cancelled")
    server.await_idle()
    assert server.tasks == 1


@pytest.mark.parametrize(("body", "status"), [(b"{}", 200), (b"{", 400)])
def test_a_client_that_has_closed_its_sending_side_is_answered(server, body, status):
    introduce(server, PUT)
    with raw(server.port) as connection:
        connection.start(PUT, "Content-Length: 2")
        connection.socket.sendall(body)
        connection.socket.shutdown(socket.SHUT_WR)
        assert connection.answer()[0] == status


def test_a_short_body_that_stalls_is_given_up(server, monkeypatch):
    monkeypatch.setattr("kvstore.server.gateway.uploads.UPLOAD_IDLE_S", 0.05)
    introduce(server, PUT)
    with raw(server.port) as connection:
        connection.start(PUT, "Content-Length: 2")
        connection.socket.sendall(b"{")
        assert connection.answer()[0] == 504


def test_a_long_request_still_waits_for_the_backlog(server, monkeypatch):
    introduce(server, PUT)
    backlog = BACKLOG_BYTES
    monkeypatch.setattr(server.router.upload_memory, "backlog", lambda: backlog)
    with raw(server.port) as connection:
        connection.post(PUT, b'{"value":"%b"}' % (b"A" * 4000))
        wait_until(lambda: server.router.upload_memory.held, WAIT_S, "the request is held")
        assert not server.service.calls
        backlog = 0
        assert connection.answer()[0] == 200


def test_a_client_that_does_not_read_is_not_served_further(server):
    introduce(server, RANGE)
    wait_until(lambda: not server.router.unread.total, WAIT_S, "the first response has left")
    head = b"POST /v3/kv/range HTTP/1.1\r\nHost: test\r\nContent-Length: 12\r\n\r\n"
    count = 5000
    with raw(server.port) as connection:
        connection.socket.setblocking(False)
        connection.socket.send((head + b'{"limit":30}') * count)
        wait_until(lambda: server.router.unread.total, WAIT_S, "a response waits")
        assert server.router.methods["/etcdserverpb.KV/Range"].started < count
