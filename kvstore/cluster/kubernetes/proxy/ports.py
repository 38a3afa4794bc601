"""The ports of the proxy, one for each caller, and the state that faults change."""

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path
from typing import Any, Final

from kvstore.cluster.kubernetes.programs import APISERVER
from kvstore.cluster.kubernetes.proxy.exchange import Exchange, Shared, break_off
from kvstore.cluster.kubernetes.proxy.watches import OpenWatch
from kvstore.cluster.kubernetes.proxy.writes import WriteRule
from kvstore.cluster.proxies.links.listener import Listener, Probe
from kvstore.cluster.proxies.links.loop_thread import LoopThread
from kvstore.cluster.proxies.links.owners import Address
from kvstore.cluster.proxies.rpcs import connections
from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.proxies.rpcs.call import Connection
from kvstore.cluster.proxies.rpcs.connections import Accepted, Connections
from kvstore.cluster.proxies.rpcs.interceptor import Interceptor
from kvstore.cluster.proxies.rpcs.streams import Head, Stream
from kvstore.cluster.recording.calls import Call, Ending
from kvstore.cluster.recording.recorder import Recorder
from kvstore.system.clock import monotonic_ns
from kvstore.system.limits import OPEN_MAX, raise_open_files

MAX_RECORDED_REQUESTS: Final = 1000
"""Capacity of the default recorder, which `follow` can replace."""
_PROTOCOLS: Final = ("h2", "http/1.1")
Selects = Callable[[OpenWatch], bool]


class RequestProxy(Interceptor[Shared]):
    """The proxy in front of kube-apiserver. Any other thread may call its public methods."""

    def __init__(
        self,
        server: Address,
        authority: Path,
        serving: tuple[Path, Path],
        thread: LoopThread | None,
    ) -> None:
        """Args:
        serving: kube-apiserver's certificate and key, with which the proxy answers in its place.
        thread: the thread of the fault proxy, if any, so that both can use one recorder.
        """
        raise_open_files(OPEN_MAX)  # each connection takes two descriptors
        began = monotonic_ns()
        recorder = Recorder(lambda: monotonic_ns() - began, MAX_RECORDED_REQUESTS)
        super().__init__(Shared(recorder=recorder))
        self._server = server
        self._probe = Probe(server)
        self._accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._accepting.load_cert_chain(*serving)
        self._accepting.set_alpn_protocols(_PROTOCOLS)
        self._dialing = {name: ssl.create_default_context(cafile=authority) for name in _PROTOCOLS}
        for name, context in self._dialing.items():
            context.set_alpn_protocols([name])
        self._ports: dict[str, int] = {}
        self._listeners: dict[str, Listener] = {}
        self._connections = Connections(self._refresh)  # so a redial to a dead server is refused
        self._open: dict[int, Connection] = {}
        self._refused = Counter[str]()
        self._owns_thread = thread is None
        self._thread = thread or LoopThread("requests")

    @property
    def activity(self) -> Activity:
        return self._shared.activity

    @property
    def callers(self) -> list[str]:
        return list(self._ports)

    def watches(self) -> list[OpenWatch]:
        return self._for_each_watch(lambda _: True, lambda _: None)

    def written(self) -> set[str]:
        """Return the resources that any caller has written, such as "jobs.batch"."""
        return self._call(self._shared.written.copy)

    def deleted(self) -> set[bytes]:
        """Return the prefixes of the resources of which any caller has deleted an object."""
        return self._call(self._shared.deleted.copy)

    def lists(self, resource: str) -> int:
        """Return how many times a resource has been listed."""
        return self._shared.lists[resource]

    def add_write_rule(self, rule: WriteRule) -> Callable[[], None]:
        """Activate a write rule; return a function that removes it."""
        self._call(partial(self._shared.write_rules.append, rule))
        return partial(self._call_if_open, partial(self._shared.write_rules.remove, rule))

    def port(self, caller: str) -> int:
        """Return a caller's own proxy port, opening it on first use."""
        return self._call(partial(self._listen, caller))

    def open(self) -> None:
        """Undo `close`, with the same ports. Raises OSError."""
        if self._owns_thread and self._thread.loop.is_closed():
            self._thread = LoopThread("requests")
            self._shared.gates.clear()  # they belong to the old loop
        for caller in self.callers:
            self.port(caller)

    def refresh(self) -> None:
        """Check immediately whether kube-apiserver listens, without waiting for the next poll."""
        self._call_if_open(self._refresh)

    def hang(self, caller: str) -> tuple[Callable[[], int], Callable[[], None]]:
        """Hold back a caller's traffic; return functions that count and deliver the requests."""
        held = self._shared.held
        before, reopen = self._call(lambda: (held[caller], self._shared.gates[caller].close()))
        return lambda: held[caller] - before, partial(self._call_if_open, reopen)

    def refuse(self, caller: str, fault: str) -> Callable[[], None]:
        """Close a caller's port and break its connections; return the function that reopens it."""

        def change(by: int) -> None:
            self._refused[caller] += by
            self._refresh()
            for connection in self._open.values():
                if self._refused[connection.caller] and connection.caller == caller:
                    break_off(connection, fault)

        self._call(partial(change, 1))
        return partial(self._call_if_open, partial(change, -1))

    def silence(self, selects: Selects, name: str) -> tuple[list[OpenWatch], Callable[[], None]]:
        """Silence open watches; return them and the function that resumes them."""
        fault = object()

        def resume() -> None:
            for watch in watches:
                if watch in self._shared.watches:
                    watch.resume(fault)

        watches = self._for_each_watch(selects, lambda watch: watch.silence(fault, name))
        return watches, partial(self._call_if_open, resume)

    def cut(self, selects: Selects, *, reset: bool) -> int:
        """End open watches, or with `reset` their connections; return how many."""

        def cut(watch: OpenWatch) -> None:
            watch.end("cut-watch", Ending.CUT)
            if reset:
                break_off(watch.connection, "cut-watch")

        return len(self._for_each_watch(selects, cut))

    def compact(self, selects: Selects) -> int:
        """End open watches, and refuse to resume them where they were; return how many."""

        def compact(watch: OpenWatch) -> None:
            oldest = self._shared.oldest
            key = (watch.connection.caller, watch.request.prefix)
            oldest[key] = max(oldest.get(key, 0), watch.withheld, watch.sent + 1)
            watch.end("compact-watch", Ending.COMPACTED)

        return len(self._for_each_watch(selects, compact))

    def last_requests(self) -> dict[str, list[Call]]:
        """Return each caller's recent requests. This also works after `close`."""
        closed = self._thread.loop.is_closed()
        return self._shared.recorder.calls() if closed else self.recorded(Recorder.calls)

    def close(self) -> None:
        listeners, self._listeners = self._listeners, {}
        for listener in listeners.values():
            self._call_if_open(listener.close)
        self._call_if_open(self._connections.reset)
        if self._owns_thread and not self._thread.loop.is_closed():
            self._thread.close()

    def _for_each_watch(
        self, selects: Selects, act: Callable[[OpenWatch], None]
    ) -> list[OpenWatch]:
        def each() -> list[OpenWatch]:
            chosen = [w for w in self._shared.watches if not w.ending and selects(w)]
            for watch in chosen:
                act(watch)
            return chosen

        return self._call(each)

    def _call[T](self, function: Callable[[], T]) -> T:
        return self._thread.call(function)

    def _call_if_open(self, undo: Callable[[], None]) -> None:
        if not self._thread.loop.is_closed():
            self._thread.call(undo)

    # Connections.

    def _listen(self, caller: str) -> int:
        def accepted(sock: socket.socket) -> None:
            relay = partial(self._relay, caller)
            self._thread.spawn(self._connections.serve(sock, self._accepting, relay))

        def wanted() -> bool:
            return not self._refused[caller] and self._probe()

        if caller not in self._listeners:
            address = self._server[0], self._ports.get(caller, 0)
            self._listeners[caller] = Listener(address, wanted, accepted)
            self._ports[caller] = self._listeners[caller].address[1]
        return self._ports[caller]

    def _refresh(self) -> None:
        for listener in self._listeners.values():
            listener.refresh()

    async def _relay(self, caller: str, client: Accepted) -> None:
        reader, writer = client
        connection = Connection(caller, APISERVER, partial(connections.reset, writer))

        def start(head: Head, downstream: Stream, upstream: Stream) -> Coroutine[Any, Any, None]:
            return Exchange(self._shared, connection, head, downstream, upstream).run()

        if self._refused[caller]:  # the fault began during the handshake
            return connection.reset()
        self._open[id(connection)] = connection
        try:
            first = await reader.readexactly(connections.FIRST_BYTES)
            context = self._dialing["h2" if connections.is_http2(first) else "http/1.1"]
            upstream = await asyncio.open_connection(*self._server, ssl=context)
            return await connections.relay(reader, first, client, upstream, start)
        finally:
            del self._open[id(connection)]
