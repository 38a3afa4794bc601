"""The peer transport for runs in which `network` delivers each message independently.

The server's own code writes and validates the identity handshake, but here the handshake is atomic.
Runs on `streams` cover the races within a handshake.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import cast

from kvstore.api.errors import EtcdError, Status
from kvstore.server.peer.handshake import Standing
from kvstore.server.peer.snapshots import Source
from kvstore.server.peer.transport import RECONNECT_DELAY_S, PeerTransport, Replied, resolve_reply
from kvstore.testing.simulation.machines.aio import SimHandle
from kvstore.testing.simulation.machines.machine import Machine
from raft import Message

DIAL_S = 0.5
"""Interval at which a member polls which peers are reachable."""


class _Content:
    """A snapshot in transit. It implements `Chunks`."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.chunks: list[bytes] = []
        self.sha256 = b""

    async def read(self) -> bytes:
        return self.chunks.pop(0) if self.chunks else b""

    async def digest(self) -> bytes:
        return self.sha256


class SimTransport(PeerTransport):
    """A `PeerTransport` without connections: it polls every `DIAL_S` which peers are reachable.

    It sends only to peers whose last handshake succeeded. That state survives cuts and peer
    restarts, so links can be one-way, and messages can reach a later incarnation.
    """

    def __init__(self, node: Machine, cluster_id: int) -> None:
        super().__init__(cluster_id, node.id)
        self._node = node
        self._peers: tuple[int, ...] = ()
        self._accepted: dict[int, int] = {}
        """For each accepted peer's id, its process incarnation at the time of the handshake."""
        self._redial: SimHandle | None = None

    async def listen(self, urls: Sequence[str]) -> None:
        """Do nothing: there are no ports to open."""

    def set_peers(self, peers: Mapping[int, tuple[str, ...]]) -> None:
        self._peers = tuple(peer for peer in sorted(peers) if peer != self._node.id)
        for peer in [peer for peer in self.stats.connected if peer not in self._peers]:
            self.stats.disconnect(peer)

    # Connections.

    async def dial_forever(self) -> None:
        while True:
            self._dial_all()
            await asyncio.sleep(DIAL_S * self._node.around.slower)

    def dial_now(self) -> None:
        self._dial_in(self._node.network.delay_s)

    def _dial_in(self, seconds: float) -> None:
        aio = self._node.aio
        if self._redial is not None:
            if self._redial.when() <= aio.time() + seconds:
                return
            self._redial.cancel()
        self._redial = aio.call_later(seconds, self._dial_all)

    def _dial_all(self) -> None:
        node = self._node
        stats = self.stats
        if self._redial is not None:
            self._redial.cancel()
            self._redial = None
        for peer in self._peers:
            standing = node.network.dial(node.id, peer)
            if standing is not None and not self._is_introduced(peer):
                standing = None
            if standing is Standing.REMOVED:
                self.handler.told_removed(peer)
            if standing in (Standing.MEMBER, Standing.STRANGER):
                # Count the dial as traffic, or another process could take over a silent peer's id.
                stats.received[peer] += 1
                if peer not in stats.connected:
                    stats.connect(peer, node.loop.now)
                    self.handler.connected(peer)
            else:
                stats.disconnect(peer)
            if node.network.has_ended(node.id, peer):
                stats.ended.add(peer)
                self.handler.gone(peer)
        if not all(map(self._may_send, self._peers)):
            self._dial_in(RECONNECT_DELAY_S * node.around.slower)

    def _is_introduced(self, peer: int) -> bool:
        """Return whether a reachable member is accepted. Shake hands if the connection is new."""
        other = self._node_of(peer)
        remote = cast(SimTransport, other.parts.transport)
        mutual = (
            self._accepted.get(peer) == other.process.incarnation
            and self._node.id in remote._accepted
        )
        return (mutual and peer in self.stats.connected) or self._shake_hands(other)

    def _shake_hands(self, other: Machine) -> bool:
        """Exchange introductions in the order of `peer.streams`. Return whether both accept."""
        if other.paused:
            return False
        node = self._node
        remote = cast(SimTransport, other.parts.transport)
        ours = self.introducer
        theirs = remote.introducer
        ends = ((self, other), (remote, node))
        for end, peer in ends:
            if end._accepted.get(peer.id) != peer.process.incarnation:
                end.hang_up(peer.id)  # the peer's restart ended the connection
        objection = ours.meet(other.id, theirs.introduce(node.id), listed=True)
        refusal = other.enter(partial(theirs.meet, node.id, ours.introduce(other.id), listed=False))
        for end, peer in ends:
            if objection or refusal:
                end.hang_up(peer.id)
            else:
                end._accepted[peer.id] = peer.process.incarnation
        return not (objection or refusal)

    def meet_again(self) -> None:
        for peer in list(self.stats.connected):
            if self._node.network.dial(self._node.id, peer) is not None:
                self._shake_hands(self._node_of(peer))

    def hang_up(self, peer: int) -> None:
        self._accepted.pop(peer, None)
        self.stats.disconnect(peer)

    def _node_of(self, peer: int) -> Machine:
        return cast(Machine, self._node.network.endpoints[peer])

    # Sending.

    def _may_send(self, peer: int) -> bool:
        return peer in self._accepted

    def send(self, messages: Sequence[Message]) -> None:
        allowed = []
        for message in messages:
            if self._may_send(message.to):
                allowed.append(message)
            else:
                self.handler.unreachable(message.to)
        self._node.network.send(allowed)

    def reaches(self, peer: int) -> bool:
        return self._may_send(peer) and not self._node.network.is_cut(self._node.id, peer)

    async def call(self, peer: int, method: int, payload: bytes, timeout_s: float) -> bytes:
        future: asyncio.Future[bytes] = self._node.aio.create_future()
        self.start_call(peer, method, payload, partial(resolve_reply, future))
        async with asyncio.timeout(timeout_s):
            return await future

    def start_call(
        self, peer: int, method: int, payload: bytes, done: Replied
    ) -> Callable[[], None]:
        if not self._may_send(peer):
            raise ConnectionError(f"no connection to member {peer:x}")
        callbacks = [done]
        aio = self._node.aio

        def on_response(result: bytes | Status | None) -> None:
            reply = EtcdError(result) if isinstance(result, Status) else result
            if callbacks:
                callbacks.pop()(ConnectionError("lost") if reply is None else reply)

        def arrived(result: bytes | Status | None) -> None:
            aio.deliver(partial(self.gather, partial(on_response, result)))

        self._node.network.call(self._node.id, peer, method, payload, arrived)
        return callbacks.clear

    async def send_snapshot(self, message: Message, source: Source) -> bool:
        """Read the whole snapshot, send it as one message, and return whether it arrived."""
        if not self._may_send(message.to):
            return False
        aio = self._node.aio
        self._node.count("snapshot made")
        content = _Content(source.size)
        while chunk := await aio.run_in_executor(None, source.read):
            content.chunks.append(chunk)
        content.sha256 = source.digest()
        sent: asyncio.Future[bool] = aio.create_future()

        def report(ok: bool) -> None:
            if not sent.done():
                sent.set_result(ok)

        self._node.network.send_snapshot(
            message, content, lambda ok: aio.deliver(partial(report, ok))
        )
        return await sent

    async def close(self) -> None:
        """Do nothing: there are no sockets to close."""
