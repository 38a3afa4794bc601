"""Mutants of the client port's HTTP/2 server. Only runs with HTTP/2 clients find them."""

from dataclasses import replace
from typing import Any, Final

from kvstore.server.client_port.protocols import Http2Protocol
from kvstore.server.http2.connection import Connection
from kvstore.server.http2.sending import Sender, Stream
from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Sim, mutant

BY_HTTP2: Final = Sim(around=RandomConfig(http2=True, value_bytes=2000, burst=10))
RESTARTS: Final = replace(BY_HTTP2, faults=("restart", "slow_disk"), clients=8, watchers=0)
"""A simulation in which members stop while writes wait for a slow disk."""
RULES: Final = "rules of HTTP/2"
STANDSTILL: Final = ("liveness", "calm")


@mutant("a stream gets no more than its client takes", "RFC 9113, 5.2", RULES, hunt=BY_HTTP2)
def windows_of_streams_forgotten(patch: Patches) -> None:
    @patch.around(Stream, "send_next")
    def send(original: Any, self: Stream) -> None:
        self.window = max(self.window, self._connection.waiting_bytes)
        original(self)


@mutant("a new initial window holds for open streams, too", "RFC 9113, 6.9.2", RULES,
        *STANDSTILL, hunt=BY_HTTP2)  # fmt: skip
def first_window_kept(patch: Patches) -> None:
    patch.set(Sender, "resize", lambda self, size: None)


@mutant("an answer goes on when its client takes more", "RFC 9113, 6.9", *STANDSTILL,
        "a planned stop", "watch delivery", hunt=BY_HTTP2)  # fmt: skip
def more_room_not_noticed(patch: Patches) -> None:
    @patch.around(Sender, "grow")
    def grow(original: Any, self: Sender, number: int, size: int) -> None:
        if not number:
            original(self, number, size)


@mutant("a frame of a client may come in pieces", "RFC 9113, 4.1", RULES, *STANDSTILL,
        hunt=BY_HTTP2)  # fmt: skip
def pieces_of_requests_are_dropped(patch: Patches) -> None:
    @patch.around(Http2Protocol, "_handle")
    def handle(original: Any, self: Http2Protocol) -> None:
        original(self)
        self._unparsed = b""


@mutant("what a stopping member has taken is not called refused", "RFC 9113, 6.8",
        "a refused write never shows", "a value is written once", hunt=RESTARTS)  # fmt: skip
def last_request_disowned(patch: Patches) -> None:
    @patch.around(Connection, "drain")
    def drain(original: Any, self: Connection) -> None:
        highest, self._highest = self._highest, 0
        original(self)
        self._highest = highest


@mutant("answers of one turn leave on all connections", "GEN-21", *STANDSTILL, hunt=BY_HTTP2)
def only_the_first_connection_is_flushed(patch: Patches) -> None:
    @patch.around(WriteCoalescer, "flush")
    def flush(original: Any, self: WriteCoalescer) -> None:
        del self._unflushed[1:]
        original(self)
