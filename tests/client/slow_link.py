"""A relay with limited bandwidth and an unlimited queue, like a tunnel with large buffers."""

import contextlib
import math
import queue
import socket
import threading
import time

_BURST_S = 0.02
"""The relay passes on at most this much of its bandwidth at once."""


class SlowLink:
    """Relays connections to an endpoint.

    Args:
        down, up: bytes a second towards the client and towards the server, for each connection.
        delay_s: the delay in each direction.

    Attributes:
        accepted: the number of connections so far.
        delivered: the bytes that clients have got so far.
        frozen: whether all traffic is swallowed.
    """

    def __init__(self, endpoint, *, down=math.inf, up=math.inf, delay_s=0.0):
        host, _, port = endpoint.rpartition(":")
        self._server, self._rates, self._delay_s = (host, int(port)), (up, down), delay_s
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.accepted, self.delivered, self.frozen = 0, 0, False
        self._ends = []
        _start(self._accept)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for end in (self._listener, *self._ends):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                self._ends.append(client := self._listener.accept()[0])
                self._ends.append(server := socket.create_connection(self._server))
                self.accepted += 1
                ways = ((client, server), (server, client))
                for (source, target), rate in zip(ways, self._rates, strict=True):
                    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    chunks = queue.SimpleQueue()
                    _start(self._receive, source, chunks, rate)
                    _start(self._deliver, chunks, target, target is client)

    def _receive(self, source, chunks, rate):
        free_at = 0.0
        with contextlib.suppress(OSError):
            while data := source.recv(int(min(rate * _BURST_S, 1 << 20))):
                free_at = max(free_at, time.monotonic()) + len(data) / rate
                chunks.put((free_at + self._delay_s, data))
        chunks.put(None)

    def _deliver(self, chunks, target, to_client):
        with contextlib.suppress(OSError):
            for due_at, data in iter(chunks.get, None):
                time.sleep(max(due_at - time.monotonic(), 0))
                if not self.frozen:
                    target.sendall(data)
                    self.delivered += len(data) if to_client else 0
            target.shutdown(socket.SHUT_RDWR)


def _start(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()
