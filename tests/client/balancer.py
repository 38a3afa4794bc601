"""A TCP balancer, as a Kubernetes service is one: each connection stays with one backend."""

import contextlib
import itertools
import socket
import threading


class Balancer:
    """Gives new connections to the backends in turn.

    Attributes:
        open: the backend of each connection that its client has not closed.
        frozen: backends whose traffic is swallowed.
    """

    def __init__(self, *backends, host="127.0.0.1", port=0):
        self._listener = socket.create_server((host, port))
        self.endpoint = f"{host}:{self._listener.getsockname()[1]}"
        self.open, self.frozen, self.accepted = {}, set(), 0
        self.send_to(*backends)
        threading.Thread(target=self._accept, daemon=True).start()

    def send_to(self, *backends):
        self._backends = itertools.cycle(backends)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for end in (self._listener, *self.open.copy()):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                near, backend = self._listener.accept()[0], next(self._backends)
                self.open[near] = backend
                self.accepted += 1
                threading.Thread(target=self._serve, args=(near, backend), daemon=True).start()

    def _serve(self, near, backend):
        host, _, port = backend.rpartition(":")
        with near, contextlib.suppress(OSError), socket.create_connection((host, port)) as far:
            threading.Thread(target=self._copy, args=(far, near, backend), daemon=True).start()
            self._copy(near, far, backend)
        del self.open[near]

    def _copy(self, source, sink, backend):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                if backend not in self.frozen:
                    sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
