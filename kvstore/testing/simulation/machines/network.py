"""The simulated peer network, which can delay, reorder, drop, duplicate and block messages.

Messages cross it as bytes, through the peer transport's codec, so no two members share an object. A
PROPOSE is never duplicated, because the transport sends each frame once.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Protocol

from kvstore.api.errors import Status
from kvstore.server.peer.codec import FrameReader, decode_message, encode_message
from kvstore.server.peer.handshake import Standing
from kvstore.server.peer.snapshots import Chunks
from kvstore.testing.simulation.machines.loop import Loop
from raft import Message, MessageKind

HELD_GAP_S = 0.0005
"""Mean gap between messages that were held back, when they flow again."""
_LABELS = {kind: kind.name for kind in MessageKind}
"""Message kind names for the trace. A lookup is six times as fast as `Enum.name`."""
OnResponse = Callable[[bytes | Status | None], None]
"""Gets the response to a call; None when the connection was lost."""


class Endpoint(Protocol):
    """A member as the network sees it."""

    name: str

    def receive(self, message: Message) -> None: ...
    def receive_snapshot(
        self, message: Message, content: Chunks, report: Callable[[bool], None]
    ) -> None: ...
    def receive_call(
        self, method: int, payload: bytes, answer: OnResponse, peer: int = 0
    ) -> None: ...
    def unreachable(self, peer: int) -> None: ...
    def standing(self, peer: int) -> Standing | None: ...
    def told_removed(self, by: int) -> None: ...


class Network:
    """All directed links between members."""

    def __init__(self, loop: Loop, distance_s: float = 0.0) -> None:
        """Args: distance_s: the maximum base latency; each link draws its own below that."""
        self.endpoints: dict[int, Endpoint] = {}
        self.drop = 0.0
        """Probability that a message is lost."""
        self.double = 0.0
        """Probability that a message arrives twice."""
        self.late = 0.0
        """Probability that a message arrives much later than its successors."""
        self.delay_s = 0.002
        """The mean random delay of a message, on top of its link's base latency."""
        self._loop = loop
        self._distance_s = distance_s
        self._distances: dict[tuple[int, int], float] = {}
        self._random = Random(f"{loop.seed}/links")
        self._reader = FrameReader()
        self._cut: set[tuple[int, int]] = set()
        self._held: dict[tuple[int, int], list[Callable[[], None]]] = {}
        """For each link on hold, the deliveries that are overdue."""

    def cut(self, from_: int, to: int) -> None:
        """Block messages from `from_` to `to`, but not in the other direction."""
        self._cut.add((from_, to))

    def mend(self, from_: int, to: int) -> None:
        self._cut.discard((from_, to))

    def hold(self, from_: int, to: int, seconds: float) -> None:
        """Hold back what one member sends to another; then deliver it in order."""
        link = (from_, to)
        if link not in self._held:
            self._held[link] = []
            label = f"{self.endpoints[from_].name}>{self.endpoints[to].name} flows"
            self._loop.after(seconds, label, lambda: self.release(link))

    def release(self, link: tuple[int, int]) -> None:
        """Deliver what was held back; without a hold this does nothing."""
        delay = 0.0
        for arrive in self._held.pop(link, ()):
            delay += self._loop.random.expovariate(1 / HELD_GAP_S)
            self._loop.after(delay, "a message held back", arrive)

    def heal(self) -> None:
        """Undo all cuts and holds, and stop dropping, duplicating and delaying messages."""
        for link in list(self._held):
            self.release(link)
        self._cut.clear()
        self.drop = self.double = self.late = 0.0
        self.delay_s = 0.002

    def is_cut(self, from_: int, to: int) -> bool:
        """Whether a link is cut. A member that is added but has no node yet counts as cut off."""
        return (from_, to) in self._cut or to not in self.endpoints

    def passes(self, from_: int, to: int) -> bool:
        """Whether a link is neither cut nor on hold."""
        return (from_, to) not in self._held and not self.is_cut(from_, to)

    def distance(self, from_: int, to: int) -> float:
        """Return the base latency of a link in seconds."""
        link = (from_, to)
        if link not in self._distances:
            self._distances[link] = self._random.uniform(0.0, self._distance_s)
        return self._distances[link]

    def _latency(self, from_: int, to: int) -> float:
        return self.distance(from_, to) + self._loop.random.expovariate(1 / self.delay_s)

    def dial(self, from_: int, to: int) -> Standing | None:
        """Return the dialer's membership status as the receiver sees it; None if unreachable."""
        if self.is_cut(from_, to) or self.is_cut(to, from_):
            return None
        return self.endpoints[to].standing(from_)

    def has_ended(self, from_: int, to: int) -> bool:
        """Whether `from_` would get "connection refused": `to` is reachable but down."""
        cut = self.is_cut(from_, to) or self.is_cut(to, from_)
        return not cut and self.endpoints[to].standing(from_) is None

    def _refused(self, from_: int, to: int) -> bool:
        """Whether the receiver refuses the sender, who is notified if it was removed."""
        standing = self.endpoints[to].standing(from_)
        if standing is Standing.BARRED:
            return True
        if standing is not Standing.REMOVED:
            return False
        sender = self.endpoints[from_]
        label = f"{sender.name} refused"
        self._loop.after(self.delay_s, label, lambda: sender.told_removed(to))
        return True

    def send(self, messages: Sequence[Message]) -> None:
        """Send in order. A loss is sometimes reported, as a broken connection would be."""
        for message in messages:
            frame = encode_message(message)
            for _ in range(self._delivery_count(message)):
                self._send_frame(message, frame)

    def _delivery_count(self, message: Message) -> int:
        random = self._loop.random
        if self.is_cut(message.from_, message.to):
            if random.random() < 0.3:
                self.endpoints[message.from_].unreachable(message.to)
            return 0
        if random.random() < self.drop:
            return 0
        doubled = message.kind != MessageKind.PROPOSE and random.random() < self.double
        return 2 if doubled else 1

    def _send_frame(self, message: Message, frame: bytes) -> None:
        random = self._loop.random
        from_ = message.from_
        to = message.to
        delay = self._latency(from_, to)
        if random.random() < self.late:
            delay += random.uniform(0.02, 1.0)
        receiver = self.endpoints[to]
        label = (
            f"{self.endpoints[from_].name}>{receiver.name} {_LABELS[message.kind]} {message.term}"
            f" {message.index} {message.commit} {len(message.entries)} {message.reject:d}"
        )
        self._loop.after(delay, label, partial(self._arrive, from_, to, receiver, frame))

    def _arrive(self, from_: int, to: int, receiver: Endpoint, frame: bytes) -> None:
        if (from_, to) in self._held:
            self._held[from_, to].append(partial(self._arrive, from_, to, receiver, frame))
        elif not self.is_cut(from_, to) and not self._refused(from_, to):
            for _, body in self._reader.feed(frame):  # a complete frame, so no bytes remain
                receiver.receive(decode_message(body))

    def call(
        self, from_: int, to: int, method: int, payload: bytes, on_response: OnResponse
    ) -> None:
        """Call a member. If a message is lost, `on_response` gets None or is never called."""
        random = self._loop.random
        sender = self.endpoints[from_]

        def lost() -> None:
            if random.random() < 0.5:
                self._loop.after(
                    self.delay_s, f"{sender.name} lost a call", lambda: on_response(None)
                )

        def passes(a: int, b: int) -> bool:
            return not self.is_cut(a, b) and random.random() >= self.drop

        def arrive() -> None:
            if not passes(from_, to) or self._refused(from_, to):
                lost()
                return
            self.endpoints[to].receive_call(method, payload, answer, from_)

        def answer(result: bytes | Status | None) -> None:
            if not passes(to, from_):
                lost()
                return
            delay = self._latency(to, from_)
            self._loop.after(delay, f"{sender.name} is answered", lambda: on_response(result))

        if to in self.endpoints:
            delay = self._latency(from_, to)
            self._loop.after(delay, f"{sender.name} calls {method}", arrive)
        else:
            lost()

    def send_snapshot(
        self, message: Message, content: Chunks, report: Callable[[bool], None]
    ) -> None:
        """Send a snapshot on its own connection, and call `report` with whether it arrived."""
        random = self._loop.random
        from_ = message.from_
        to = message.to
        if to not in self.endpoints:
            self._loop.after(self.delay_s, f"no {to:x} to send a snapshot", lambda: report(False))
            return
        receiver = self.endpoints[to]
        frame = encode_message(message)

        def arrive() -> None:
            if self.is_cut(from_, to) or random.random() < self.drop or self._refused(from_, to):
                answer(False)
                return
            for _, body in FrameReader().feed(frame):
                receiver.receive_snapshot(decode_message(body), content, answer)

        def answer(arrived: bool) -> None:
            # The acknowledgement may be lost even though the snapshot has arrived.
            ok = arrived and not self.is_cut(to, from_) and random.random() >= self.drop
            self._loop.after(self.delay_s, f"{receiver.name} snapshot {ok}", lambda: report(ok))

        name = f"{self.endpoints[from_].name}>{receiver.name}"
        index = message.snapshot.index if message.snapshot is not None else 0
        self._loop.after(
            random.expovariate(1 / (20 * self.delay_s)), f"{name} SNAPSHOT {index}", arrive
        )
