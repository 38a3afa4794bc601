"""Clients that open many streams and do not read them."""

import contextlib
import http.client
import os
import select
import socket
import subprocess
import threading

import grpc
from google.protobuf.json_format import MessageToJson

from kvstore.server.client_port.messages import framed
from kvstore.server.http2 import frames
from kvstore.server.http2.hpack import literal

WATCH = "/etcdserverpb.Watch/Watch"
RANGE = "/etcdserverpb.KV/Range"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
SNAPSHOT = "/etcdserverpb.Maintenance/Snapshot"
CONNECTIONS = 20
TIMEOUT_S = 1800
OPTIONS = [
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.http2.bdp_probe", 0),  # a fixed window, or the client itself would run out of memory
]


class StreamEnded(Exception):
    """A stream has no further message. The argument is its status."""


class GrpcioStreams:
    """Streams of grpcio, which takes 64 KiB of each and then closes its window."""

    def __init__(self, endpoint, method, *, connections=CONNECTIONS, credentials=None, metadata=()):
        self._channels = [
            grpc.secure_channel(endpoint, credentials, OPTIONS)
            if credentials
            else grpc.insecure_channel(endpoint, OPTIONS)
            for _ in range(connections)
        ]
        self._method = method
        self._metadata = metadata
        self._calls = []

    def open(self, request):
        channel = self._channels[len(self._calls) % len(self._channels)]
        stub = channel.unary_stream(self._method)
        body = request.SerializeToString()
        self._calls.append(stub(body, timeout=TIMEOUT_S, metadata=self._metadata))

    def read(self, number):
        try:
            return next(self._calls[number])
        except grpc.RpcError as error:
            raise StreamEnded(f"{error.code().name}: {error.details()}") from None
        except StopIteration:
            raise StreamEnded("OK") from None

    def close(self):
        for channel in self._channels:
            channel.close()


class GoStreams:
    """Streams of grpc-go. `UNREAD_CLIENT` names a build of `tests/bench/unread_client`."""

    def __init__(self, endpoint, method):
        command = [os.environ["UNREAD_CLIENT"], endpoint, method, str(CONNECTIONS)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen(command, text=True, **pipes)

    def _ask(self, line):
        print(line, file=self._process.stdin, flush=True)
        answer = self._process.stdout.readline()
        if not answer or answer.startswith("error"):
            raise StreamEnded(answer.strip())
        return bytes.fromhex(answer)

    def open(self, request):
        self._ask(request.SerializeToString().hex())

    def read(self, number):
        return self._ask(f"read {number}")

    def close(self):
        self._process.communicate()


class FrozenStreams:
    """A connection for each stream, with wide windows. Its socket is never read, as when the
    client's process is stopped."""

    def __init__(self, endpoint, method):
        host, port = endpoint.rsplit(":", 1)
        self._address = host, int(port)
        self._method = method.encode()
        self._sockets = []

    def open(self, request):
        fields = {
            b":method": b"POST",
            b":scheme": b"http",
            b":path": self._method,
            b"content-type": b"application/grpc",
        }
        block = b"".join(literal(name, value) for name, value in fields.items())
        wide = 1 << 30
        initial_window = (4).to_bytes(2, "big") + wide.to_bytes(4, "big")
        connection = socket.create_connection(self._address)
        self._sockets.append(connection)
        connection.sendall(
            frames.PREFACE
            + frames.frame(frames.SETTINGS, 0, 0, initial_window)
            + frames.window_update(0, wide)
            + frames.frame(frames.HEADERS, frames.END_HEADERS, 1, block)
            + frames.frame(frames.DATA, frames.END_STREAM, 1, framed([request.SerializeToString()]))
        )

    def is_reset(self, number):
        """Read a stream to its end, and return whether that is a reset."""
        with self._sockets[number].makefile("rb") as received:
            while True:
                head = received.read(9)
                received.read(int.from_bytes(head[:3], "big"))
                kind, flags = head[3:5]
                if kind == frames.RST_STREAM:
                    return True
                if kind == frames.HEADERS and flags & frames.END_STREAM:
                    return False

    def close(self):
        for connection in self._sockets:
            connection.close()


class GatewayStreams:
    """Watches in JSON, each on an HTTP/1.1 connection that is never read."""

    def __init__(self, endpoint, method):
        assert method == WATCH
        self._endpoint = endpoint
        self._connections = []

    def open(self, request):
        connection = http.client.HTTPConnection(self._endpoint)
        self._connections.append(connection)
        connection.request("POST", "/v3/watch", MessageToJson(request))

    def close(self):
        for connection in self._connections:
            connection.close()


class StallingRelay:
    """Relays one connection, and stops reading from the member after `after_bytes`."""

    def __init__(self, endpoint, after_bytes):
        self.stalled = threading.Event()
        self.resumed = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._listener.settimeout(TIMEOUT_S)
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._member = socket.socket()
        self._member.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
        host, port = endpoint.rsplit(":", 1)
        self._member.connect((host, int(port)))
        self._thread = threading.Thread(target=self._relay, args=(after_bytes,), daemon=True)
        self._thread.start()

    def _relay(self, after_bytes):
        with contextlib.suppress(OSError), self._listener.accept()[0] as client:
            while True:
                [source, *_], _, _ = select.select([client, self._member], [], [])
                if not (data := source.recv(65_536)):
                    return
                (self._member if source is client else client).sendall(data)
                after_bytes -= len(data)
                if after_bytes < 0:
                    self.stalled.set()
                    self.resumed.wait()

    def close(self):
        self.resumed.set()
        self._member.shutdown(socket.SHUT_RDWR)
        self._thread.join(1)
        self._member.close()
        self._listener.close()
