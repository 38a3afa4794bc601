"""The two ends of a connection between members, as asyncio protocols.

`Incoming` serves connections dialed by another member (or a browser), `Outgoing` those dialed by
this one; `peer.dialback` swaps them. They handle bytes and handshakes. The transport decides which
members may connect and what their messages mean.
"""

from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import TYPE_CHECKING, cast

from kvstore.api.errors import REQUEST_TOO_MANY_REQUESTS, Code, EtcdError, Status
from kvstore.server.peer import codec, http
from kvstore.server.peer.handshake import (
    NOT_OUR_PROTOCOL,
    OWN_SUPPORT,
    Handshake,
    HandshakeResponse,
    Purpose,
    Verdict,
    encode_response,
    take_handshake,
    take_response,
)
from kvstore.server.sockets import SocketOptions, tune
from kvstore.server.storage.errors import CodecError
from raft import Message, MessageKind

if TYPE_CHECKING:
    from kvstore.server.peer.transport import PeerTransport

log = logging.getLogger("peer")

HANDSHAKE_S = 10.0
"""Time allowed for the handshake before a connection is closed."""
MAX_CALLS = 4096
"""Maximum number of calls in flight on one connection; further ones are refused."""
CALL_WINDOW = 512
"""Maximum number of calls of one method that a member has in flight to another. The rest wait at
the caller, so they never reach `MAX_CALLS`, and a flood of one method does not delay lease
renewals."""
KEEPALIVE_S = 2.0
"""Seconds without a ping after which a receiver that is in the middle of a frame sends a
keep-alive. On a slow link, the sender's ping may be queued behind that frame."""


class Removed(ConnectionRefusedError):
    """The other member says that this one was removed from the cluster."""


class NotAdmitted(ConnectionRefusedError):
    """The identity check has refused the connection. The `Introducer` logs why."""


def _tune(transport: asyncio.Transport, options: SocketOptions) -> None:
    """Let the kernel close a connection whose other end has vanished silently."""
    tune(transport.get_extra_info("socket"), options)


def close(transport: asyncio.Transport) -> None:
    """Close a connection once its buffered data has been sent."""
    if not transport.is_closing():
        transport.close()


class Connection(asyncio.Protocol):
    """Base of both ends: reads frames, and ends the connection if they are invalid."""

    def __init__(self, owner: PeerTransport, peer: int) -> None:
        self._owner = owner
        self._peer = peer
        self._transport: asyncio.Transport | None = None
        self.reader = codec.FrameReader()
        owner.guard.connections.add(self)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        _tune(self._transport, self._owner.options)

    def connection_lost(self, exc: Exception | None) -> None:
        self.reader = codec.FrameReader()  # stop counting buffered bytes towards the limit

    def feed(self, data: bytes) -> list[tuple[int, memoryview]]:
        """Return the frames that `data` completes. Raises CodecError."""
        frames = self.reader.feed(data)
        if self.reader.held > len(data):
            self._owner.guard.bound_held_bytes()
        return frames

    def give_up(self, problem: object) -> None:
        """Abort the connection because of a problem with its frames."""
        if self._owner.guard.problems.is_due(self._peer, "bad stream"):
            log.warning("closing peer stream: %s", problem, extra={"peer": f"{self._peer:x}"})
        if self._transport is not None:
            self._transport.abort()


class Incoming(Connection):
    """A connection dialed by the other side: a handshake, then frames; or one HTTP request."""

    def __init__(self, owner: PeerTransport, dialed: int = 0) -> None:
        """If `dialed` is nonzero, this is a dial-back connection that only that member may use."""
        super().__init__(owner, 0)
        self.dialed = dialed
        self._probed_at = 0.0
        self._head = b""
        self._handshake: Handshake | None = None
        """The peer's handshake, kept while its introduction is awaited."""
        self._timer: asyncio.TimerHandle | None = None
        self._calls: dict[int, asyncio.Future[None]] = {}
        self._blocked = False
        """Whether the write buffer is full, because the peer is not reading its responses."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert self._transport is not None
        if not self._owner.guard.admit(self._transport):
            self._transport.abort()
            return
        self._timer = asyncio.get_running_loop().call_later(HANDSHAKE_S, self._transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._cancel_handshake_timer()
        while self._calls:
            self._calls.popitem()[1].cancel()
        if self._transport is not None:
            self._owner.incoming_lost(self._transport)

    def _cancel_handshake_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def data_received(self, data: bytes) -> None:
        if not self._peer:
            if self._timer is None:
                return  # the handshake was refused, or an HTTP request is being served
            self._head += data
            handshake = self._handshake
            data = self._read_introduction(handshake) if handshake else self._read_handshake()
            if not self._peer:
                return
        try:
            frames = self.feed(data)
        except CodecError as error:
            self.give_up(error)
            return
        self._owner.stats.received[self._peer] += len(data)
        if self.reader.held:
            self._keep_alive()
        self._owner.gather(partial(self._dispatch, frames))

    def _dispatch(self, frames: list[tuple[int, memoryview]]) -> None:
        messages: list[Message] = []
        try:
            for frame_type, body in frames:
                if frame_type == codec.FrameType.MESSAGE:
                    message = codec.decode_message(body)
                    if message.from_ != self._peer:
                        sender = f"{message.from_:x}"
                        raise CodecError(f"message from {sender} on the stream of another member")
                    if message.kind == MessageKind.SNAPSHOT:
                        raise CodecError("a snapshot needs a connection of its own")
                    messages.append(message)
                elif frame_type == codec.FrameType.CALL:
                    if messages:  # a call does not overtake them
                        self._owner.deliver(messages)
                        messages = []
                    self._take_call(*codec.decode_call(body))
                else:
                    raise CodecError(f"unknown frame type {frame_type}")
        except CodecError as error:
            self.give_up(error)
        if messages:
            self._owner.deliver(messages)

    def _keep_alive(self) -> None:
        assert self._transport is not None
        now = asyncio.get_running_loop().time()
        if now > self._probed_at + KEEPALIVE_S:
            self._probed_at = now
            self._transport.write(codec.encode_reply(0, 0, b""))  # a keep-alive: no call has id 0

    def _update_reading(self) -> None:
        """Pause reading while the write buffer is full, and resume afterwards."""
        assert self._transport is not None
        if self._transport.is_closing():
            return
        if self._blocked:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def give_up(self, problem: object) -> None:
        self._owner.stats.receive_failures[self._peer] += 1
        super().give_up(problem)

    def pause_writing(self) -> None:
        """Stop reading calls while the other end does not read its responses."""
        self._blocked = True
        self._update_reading()

    def resume_writing(self) -> None:
        self._blocked = False
        self._update_reading()

    def _read_handshake(self) -> bytes:
        """Handle the buffered handshake or HTTP request; return the bytes after a handshake."""
        assert self._transport is not None
        head = self._head
        try:
            parsed = take_handshake(head)
        except CodecError as error:
            if self.dialed or not http.may_begin(head):
                self._refuse(Verdict.REFUSED, str(error))
            elif (request := http.take_request(head)) is not None:
                self._cancel_handshake_timer()
                self._owner.keep(asyncio.ensure_future(self._serve_http(request)))
            return b""
        if parsed is None:
            return b""
        handshake, end = parsed
        self._head = head[end:]
        problem = self._owner.mismatch(handshake)
        if self.dialed not in (0, handshake.from_id):
            problem = f"member {self.dialed:x} was dialed at this address"
        if problem:
            self._refuse(Verdict.REFUSED, problem, handshake.from_id)
            return b""
        if handshake.purpose == Purpose.DIAL_BACK:
            return self._accept(handshake)
        own = self._owner.introducer.introduce(handshake.from_id)
        self._handshake = handshake
        self._transport.write(encode_response(Verdict.ACCEPTED, introduction=own))
        return self._read_introduction(handshake)

    def _read_introduction(self, handshake: Handshake) -> bytes:
        """Read the other end's introduction; return the bytes after it."""
        assert self._transport is not None
        try:
            response = take_response(self._head)
        except CodecError as error:
            self._refuse(Verdict.REFUSED, str(error), handshake.from_id)
            return b""
        if response is None:
            return b""
        self._head = self._head[response.size :]
        if problem := self._owner.introducer.meet(
            handshake.from_id, response.introduction, listed=False
        ):
            self._cancel_handshake_timer()
            self._transport.write(encode_response(Verdict.NOT_ADMITTED, problem))
            close(self._transport)
            return b""
        return self._accept(handshake)

    def _accept(self, handshake: Handshake) -> bytes:
        """Give the final response to a handshake; return the bytes that have followed it."""
        assert self._transport is not None
        status, problem = self._owner.check_handshake(handshake)
        if status is not Verdict.ACCEPTED:
            self._refuse(status, problem, handshake.from_id)
            return b""
        self._cancel_handshake_timer()
        rest, self._head = self._head, b""
        if handshake.purpose == Purpose.DIAL_BACK:
            self._owner.dial_back.arrived(self._transport, handshake.from_id)
            return b""
        self._owner.accepted(self._transport, handshake)
        self._transport.write(encode_response(Verdict.ACCEPTED))
        if handshake.purpose == Purpose.SNAPSHOT:
            self._owner.take_over_for_snapshot(self._transport, handshake.from_id, rest)
            return b""
        self._peer = handshake.from_id
        self._probed_at = asyncio.get_running_loop().time()
        return rest

    def _refuse(self, status: Verdict, problem: str, peer: int = 0) -> None:
        assert self._transport is not None
        self._cancel_handshake_timer()
        if self._owner.guard.problems.is_due(peer, problem):
            address = self._transport.get_extra_info("peername")
            log.warning("refused a peer connection: %s", problem, extra={"remote": str(address)})
        self._transport.write(encode_response(status, problem))
        close(self._transport)

    async def _serve_http(self, request: http.Request | bytes) -> None:
        try:
            if isinstance(request, bytes):
                response = request
            else:
                response = await http.respond(request, self._owner.handler.pages())
        except Exception as error:
            if self._owner.guard.problems.is_due("http", type(error).__name__):
                log.exception("an HTTP request to the peer port failed")
            response = http.failed()
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(response)
            self._transport.close()

    def _take_call(self, call_id: int, method: int, payload: bytes) -> None:
        assert self._transport is not None
        if self._transport.is_closing():
            return
        if method == codec.PING:
            self._probed_at = asyncio.get_running_loop().time()
            self._transport.write(codec.encode_reply(call_id, 0, b""))
        elif method == codec.CANCEL:
            if call_id in self._calls:
                self._calls.pop(call_id).cancel()
        elif len(self._calls) >= MAX_CALLS or call_id in self._calls:
            self._transport.write(_refusal(call_id, REQUEST_TOO_MANY_REQUESTS))
        elif (response := self._owner.quick_call(self._peer, method, payload)) is not None:
            self._transport.write(codec.encode_reply(call_id, 0, response))
        else:
            self._calls[call_id] = asyncio.ensure_future(self._serve_call(call_id, method, payload))
            self._owner.keep(self._calls[call_id])

    async def _serve_call(self, call_id: int, method: int, payload: bytes) -> None:
        task = asyncio.current_task()
        try:
            frame = codec.encode_reply(
                call_id, 0, await self._owner.handler.handle_call(method, payload)
            )
        except EtcdError as error:
            frame = _refusal(call_id, error.status)
        except Exception as error:
            kind = type(error).__name__
            if self._owner.guard.problems.is_due(self._peer, method, kind):
                log.exception("a peer call failed", extra={"method": method})
            frame = _refusal(call_id, Status(Code.INTERNAL, f"peer call failed: {kind}"))
        finally:
            if self._calls.get(call_id) is task:
                del self._calls[call_id]
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(frame)


def _refusal(call_id: int, error: Status) -> bytes:
    return codec.encode_reply(call_id, error.code, error.message.encode())


class Outgoing(Connection):
    """A connection this member dialed: frames go out, replies to calls come back.

    Attributes:
        accepted: done once the other end has accepted the handshake; fails with `Removed` or
            another ConnectionError.
        closed: done once the connection has ended.
        support: the versions that the other end supports, once it has accepted.
        received: number of bytes received.
        url: where the member was dialed; empty if it dialed back.
        listed: whether that URL is in the member list.
    """

    def __init__(self, owner: PeerTransport, peer: int) -> None:
        super().__init__(owner, peer)
        self._head: bytes | None = b""
        self._introduction: bytes | None = None
        self._objection = ""
        """Why this member refused the other one when it introduced itself."""
        self.url = ""
        self.listed = False
        self.support = OWN_SUPPORT
        self.received = 0
        self.accepted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def begin(self, handshake: bytes) -> None:
        """Send the handshake and wait until it is accepted. Close the connection otherwise."""
        assert self._transport is not None
        self._transport.write(handshake)
        try:
            async with asyncio.timeout(2 * self._owner.dial_timeout_s):  # two round trips
                await self.accepted
        except BaseException:
            self._transport.abort()
            raise

    def data_received(self, data: bytes) -> None:
        self.received += len(data)
        try:
            while self._head is not None:
                self._head += data
                response = take_response(self._head)
                if response is None:
                    return
                data, self._head = self._head[response.size :], None
                if self._reply_to_introduction(response):
                    self._head = b""
                else:
                    self._take_response(response)
            for frame_type, body in self.feed(data):
                if frame_type == codec.FrameType.REPLY:
                    self._owner.take_reply(self._peer, *codec.decode_reply(body))
                elif frame_type == codec.FrameType.DIAL_BACK and self.url:
                    self._owner.dial_back.serve(self._peer, self.url)
        except CodecError as error:
            self.give_up(error)

    def _reply_to_introduction(self, response: HandshakeResponse) -> bool:
        """Answer the peer's introduction, even when refusing it. Return whether we did."""
        is_provisional = self._introduction is None and response.status == Verdict.ACCEPTED
        # Check the versions first: the introduction of an incompatible member must change nothing.
        if not is_provisional or self._owner.problem_with(self._peer, response.support):
            return False
        assert self._transport is not None
        introducer = self._owner.introducer
        self._introduction = response.introduction
        self._objection = introducer.meet(self._peer, response.introduction, listed=self.listed)
        own = introducer.introduce(self._peer)
        self._transport.write(encode_response(Verdict.ACCEPTED, introduction=own))
        return True

    def _take_response(self, response: HandshakeResponse) -> None:
        if self.accepted.done():
            return
        introduction = self._introduction
        objection = self._objection
        has_verdict = response.status in (Verdict.ACCEPTED, Verdict.REMOVED)
        # Check again: another process with this id may have connected meanwhile. Also, a peer from
        # another cluster incarnation must not be able to remove this member.
        if introduction is not None and has_verdict and not objection:
            objection = self._owner.introducer.meet(self._peer, introduction, listed=self.listed)
        if objection or response.status == Verdict.NOT_ADMITTED:
            self.accepted.set_exception(NotAdmitted(objection or response.text))
        elif response.status == Verdict.REMOVED and introduction is not None:
            self.accepted.set_exception(Removed(response.text))
        elif response.status != Verdict.ACCEPTED:
            self.accepted.set_exception(ConnectionRefusedError(response.text or NOT_OUR_PROTOCOL))
        elif problem := self._owner.problem_with(self._peer, response.support):
            self.accepted.set_exception(ConnectionRefusedError(problem))
        else:
            self.support = response.support
            self.accepted.set_result(None)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if not self.accepted.done():
            reason = "closed in the handshake; the log of the other member may say why"
            self.accepted.set_exception(exc or ConnectionResetError(reason))
            self.accepted.exception()
        if not self.closed.done():
            self.closed.set_result(None)
