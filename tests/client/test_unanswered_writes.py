"""A write that has arrived and gets no usable answer has an unknown outcome."""

import contextlib
import socket
import threading

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import RequestReceived, StreamEnded

from kvstore.client import ClientError, InvalidRequest, OutcomeUnknown
from kvstore.pb import rpc_pb2

GRPC = [(":status", "200"), ("content-type", "application/grpc")]


def answer(body=bytes(5), status=0, text=""):
    def send(http, stream):
        http.send_headers(stream, GRPC)
        http.send_data(stream, body)
        http.send_headers(stream, [("grpc-status", str(status)), ("grpc-message", text)], True)

    return send


def headers(*pairs):
    return lambda http, stream: http.send_headers(stream, pairs, True)


def reset(code):
    return lambda http, stream: http.reset_stream(stream, code)


def go_away(code):
    return lambda http, _: http.close_connection(code)


FAILURES = {
    **{f"reset {code.name}": reset(code) for code in ErrorCodes},
    **{f"HTTP {code}": headers((":status", str(code))) for code in (400, 401, 403, 404, 429, 502)},
    **{f"status {code} from a proxy": answer(b"", code, "no") for code in (7, 8, 10, 12, 15, 16)},
    "goaway": go_away(ErrorCodes.ENHANCE_YOUR_CALM),
    "large trailers": headers(*GRPC, ("grpc-status", "14"), ("trace", "x" * 20_000)),
    "no message": answer(b""),
    "malformed message": answer(b"\0\0\0\0\1\xff"),
    "half a message": answer(b"\0\0\0\0\x09\x0a"),
}


@contextlib.contextmanager
def scripted(*script):
    """Serve HTTP/2, and treat the calls of KV as scripted. Yield the endpoint and their names."""
    calls = []

    def converse(peer):
        http, paths = H2Connection(H2Configuration(client_side=False)), {}
        http.initiate_connection()
        with peer, contextlib.suppress(OSError):
            while data := peer.recv(65536):
                for event in http.receive_data(data):
                    if isinstance(event, RequestReceived):
                        paths[event.stream_id] = dict(event.headers)[b":path"].decode()
                    elif isinstance(event, StreamEnded):
                        respond, path = answer(), paths[event.stream_id]
                        if ".KV/" in path:
                            calls.append(path.rpartition("/")[2])
                            respond = script[len(calls) - 1]
                        respond(http, event.stream_id)
                peer.sendall(http.data_to_send())
                if http.state_machine.state.name == "CLOSED":
                    return

    def accept():
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=converse, args=[listener.accept()[0]], daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", calls
        listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize("failure", FAILURES)
def test_a_write_without_a_usable_answer_is_unknown_and_is_not_repeated(connect, failure):
    with scripted(FAILURES[failure]) as (endpoint, calls), pytest.raises(OutcomeUnknown):
        connect(endpoint, dial_timeout_s=60).put("k")
    assert calls == ["Put"]


@pytest.mark.parametrize("code", [ErrorCodes.ENHANCE_YOUR_CALM, ErrorCodes.INADEQUATE_SECURITY])
def test_a_read_is_repeated_after_a_reset(connect, code):
    with scripted(reset(code), answer()) as (endpoint, calls):
        assert connect(endpoint, dial_timeout_s=60).value("k") is None
    assert calls == ["Range", "Range"]


def test_refusals_with_the_same_codes_stay_definite(client, server, connect):
    with pytest.raises(InvalidRequest, match="larger than max"):
        client.put("k", bytes(3 << 20))
    small = connect(server.endpoints, options=[("grpc.max_send_message_length", 100)])
    with pytest.raises(ClientError, match="larger than max") as unsent:
        small.put("k", bytes(200))
    with scripted(answer(b"", 12, "unknown method Put for service etcdserverpb.KV")) as (old, _):
        with pytest.raises(ClientError, match="unknown method") as unknown:
            connect(old, dial_timeout_s=60).call("KV/Put", rpc_pb2.PutRequest())
        assert type(unsent.value) is type(unknown.value) is ClientError
