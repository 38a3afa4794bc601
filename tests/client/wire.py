"""A minimal gRPC server that notes what a client does on the wire."""

import contextlib
import socket
import threading

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import ProtocolError

_HEADERS = ((":status", "200"), ("content-type", "application/grpc"))


class Wire:
    """Serves one call at a time on each connection.

    Args:
        does: "answer", "fail", "hold calls", "freeze" at the first call, "hang up" or "nothing".
        size: the length of each answer.

    Attributes:
        requests: the headers of each call.
        windows: the initial sizes of a stream's window that were in force during calls.
    """

    def __init__(self, address=("127.0.0.1", 0), family=socket.AF_INET, does="answer", size=0):
        self._listener = socket.create_server(address, family=family)
        name = self._listener.getsockname()
        self.target = f"unix:{name}" if family == socket.AF_UNIX else f"{name[0]}:{name[1]}"
        self._does, self._answer = does, memoryview(size.to_bytes(5) + bytes(size))
        self.connections, self.requests, self.windows, self.pings = [], [], set(), 0
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for end in (self._listener, *self.connections):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                self.connections.append(end := self._listener.accept()[0])
                threading.Thread(target=self._serve, args=(end,), daemon=True).start()

    def _serve(self, end):
        with end, contextlib.suppress(OSError, ProtocolError):
            if self._does not in ("hang up", "nothing"):
                self._speak(end)
            while self._does != "hang up" and end.recv(65536):
                pass

    def _speak(self, end):
        http, stream, unsent = H2Connection(H2Configuration(client_side=False)), 0, b""
        http.initiate_connection()
        while data := end.recv(65536):
            for event in http.receive_data(data):
                match event:
                    case events.PingReceived():
                        self.pings += 1
                    case events.RequestReceived():
                        self.requests.append(dict(event.headers))
                    case events.DataReceived():
                        http.acknowledge_received_data(len(event.data), event.stream_id)
                    case events.StreamEnded() if self._does == "freeze":
                        return
                    case events.StreamEnded() if self._does == "fail":
                        headers = (*_HEADERS, ("grpc-status", "14"))
                        http.send_headers(event.stream_id, headers, end_stream=True)
                    case events.StreamEnded() if self._does == "answer":
                        stream, unsent = event.stream_id, self._answer
                        http.send_headers(stream, _HEADERS)
            unsent = self._send(http, stream, unsent)
            end.sendall(http.data_to_send())

    def _send(self, http, stream, unsent):
        """Send as much of an answer as the window allows, and return the rest."""
        while unsent and (room := min(http.local_flow_control_window(stream), 16384)) > 0:
            self.windows.add(http.remote_settings.initial_window_size)
            http.send_data(stream, bytes(unsent[:room]))
            if not (unsent := unsent[room:]):
                http.send_headers(stream, [("grpc-status", "0")], end_stream=True)
        return unsent
