"""Experiments for the bugs of single requests."""

import base64
import json
import socket

from wsproto import ConnectionType, WSConnection, events

from jepsen.client import DEFAULT_TIMEOUT, Calls
from kvstore.pb import rpc_pb2
from tests.harness.processes import until_answered, watch_call
from tests.mutants.planted.symptoms.stage import Stage, error_of, happens, has_crashed


def _is_answered_by_websocket(endpoint: str, key: bytes) -> bool:
    host, _, port = endpoint.partition(":")
    websocket = WSConnection(ConnectionType.CLIENT)
    request = events.TextMessage(json.dumps({"key": base64.b64encode(key).decode()}))
    with socket.create_connection((host, int(port)), DEFAULT_TIMEOUT) as connection:
        connection.sendall(websocket.send(events.Request(endpoint, "/v3/kv/range")))
        while data := connection.recv(1 << 16):
            websocket.receive_data(data)
            for event in websocket.events():
                if isinstance(event, events.AcceptConnection):
                    connection.sendall(websocket.send(request))
                elif isinstance(event, events.TextMessage) and event.message_finished:
                    return True
    return False


def websocket_ends_at_a_long_response(stage: Stage) -> bool:
    cluster = stage.cluster()
    cluster.client(0).put(b"short", bytes(40_000))
    cluster.client(0).put(b"long", bytes(60_000))  # base64 makes it a third longer
    assert _is_answered_by_websocket(cluster.endpoints[0], b"short")
    return not _is_answered_by_websocket(cluster.endpoints[0], b"long")


def empty_operation_crashes(stage: Stage) -> bool:
    cluster = stage.cluster()
    error_of(lambda: cluster.client(0).txn(failure=[rpc_pb2.RequestOp()]))
    assert not has_crashed(cluster, 0), "that branch is not taken"
    assert error_of(lambda: cluster.client(0).txn(success=[rpc_pb2.RequestOp()]))
    return has_crashed(cluster, 0)


def hash_at_the_compact_revision_refused(stage: Stage) -> bool:
    cluster = stage.cluster()
    client = cluster.client(0)
    revision = client.put(b"k").header.revision
    client.compact(revision, physical=True)
    cluster.stop(0)
    cluster.start(0)
    until_answered(client.status)
    return "compacted" in error_of(lambda: client.hash_kv(revision))


def status_has_no_default_quota(stage: Stage) -> bool:
    return not stage.cluster().client(0).status().dbSizeQuota


def broken_tls_stream_is_ended_twice(stage: Stage) -> bool:
    cluster = stage.cluster(tls=True)
    client = Calls(cluster.channel(0))
    with watch_call(client) as unread:
        unread.ask(b"k")
        for _ in range(30):  # more than the stream's window takes
            client.put(b"k", bytes(1_000_000))
    return happens(lambda: not cluster.members[0].running)
