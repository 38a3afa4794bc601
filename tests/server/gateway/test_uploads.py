"""JSON bodies follow the rule for uploads: bounded memory, and a pause delays only itself."""

import http.client
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from kvstore.cluster.processes.launch import wait_until
from kvstore.server.http2 import upload_memory
from tests.server.client_port.service import RawClient
from tests.server.gateway.server import WAIT_S, Running

BODY = json.dumps({"key": "YQ=="}).encode().ljust(150_000)
MOST = 12 * len(BODY)


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(upload_memory, "STEP_BYTES", 4 * len(BODY))
    monkeypatch.setattr(upload_memory, "LANE_BYTES", 2 * len(BODY))
    monkeypatch.setattr(upload_memory, "CROWDED_BYTES", 2 * len(BODY))
    monkeypatch.setattr(upload_memory, "STALL_POLLS", 2)
    monkeypatch.setattr("kvstore.server.gateway.app.JSON_PER_BYTE", 100)
    with Running() as server:
        server.router.upload_memory.most = MOST
        yield server
        wait_until(lambda: not server.router.upload_memory.held, WAIT_S, "all memory has returned")


def begin(server, sent):
    connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=WAIT_S)
    connection.request("POST", "/v3/kv/put", sent, {"Content-Length": str(len(BODY))})
    return closing(connection)


def put(server):
    with begin(server, BODY) as connection, connection.getresponse() as response:
        return response.status


def test_paused_bodies_have_a_bound_and_hold_up_no_other(server):
    memory = server.router.upload_memory
    with ExitStack() as stack:
        paused = [stack.enter_context(begin(server, BODY[:-1])) for _ in range(20)]
        assert put(server) == 200
        wait_until(lambda: memory.refused >= 8, WAIT_S, "paused ones are refused")
        assert (put(server), memory.held <= MOST) == (200, True)
        statuses = set()
        for connection in paused:
            connection.send(BODY[-1:])
            statuses.add(stack.enter_context(connection.getresponse()).status)
    assert statuses == {200, 429}


def test_more_bodies_at_once_than_fit_are_slowed_and_not_refused(server, monkeypatch):
    monkeypatch.setattr(upload_memory, "STALL_POLLS", 10_000)
    with ThreadPoolExecutor(40) as pool:
        assert set(pool.map(put, [server] * 80)) == {200}


def test_paused_bodies_hold_up_no_other_on_their_connection(server):
    how = {"content_type": "application/json", "te": None}
    with RawClient(server.port) as client:
        for _ in range(10):
            client.data(client.open("/v3/kv/put", **how), BODY[:60_000])
        assert client.call("/v3/kv/put", BODY, **how).http_status == 200


def test_a_silent_body_is_given_up(server, monkeypatch):
    monkeypatch.setattr("kvstore.server.gateway.uploads.UPLOAD_IDLE_S", 0.05)
    with begin(server, BODY[:1000]) as connection, connection.getresponse() as response:
        assert (response.status, b"deadline exceeded" in response.read()) == (504, True)
