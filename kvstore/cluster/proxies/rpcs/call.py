"""Forwards one call between a client and a member, and applies the faults that select it."""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore.api.errors import Code, Status
from kvstore.cluster.proxies.rpcs import reads
from kvstore.cluster.proxies.rpcs.attempts import Attempt, Chooser
from kvstore.cluster.proxies.rpcs.codecs import OK, Codec, codec_for, http_status
from kvstore.cluster.proxies.rpcs.interceptor import Interception
from kvstore.cluster.proxies.rpcs.record import GAVE_UP, Record
from kvstore.cluster.proxies.rpcs.releases import Releases
from kvstore.cluster.proxies.rpcs.rules import (
    ERRORS,
    HANG,
    RESET,
    WRITES,
    Range,
    Rule,
    key_ranges,
    wrote,
)
from kvstore.cluster.proxies.rpcs.streams import End, Head, Part, Reset, Stream, is_last
from kvstore.cluster.proxies.rpcs.tokens import Tokens
from kvstore.cluster.proxies.rpcs.watches import Response, WatchStream
from kvstore.server.http2.frames import Error
from kvstore.system.clock import monotonic

_COMPARE_FAILED: Final = Status(Code.OK, "the compare failed")
_BROKEN: Final = Status(Code.UNAVAILABLE, "the connection to the member ended")
_RECORDED_STREAMS: Final = ("LeaseKeepAlive", reads.STREAMED)


@dataclass(slots=True)
class Shared(Interception):
    """The state that all calls through etcd's proxy share."""

    chooser: Chooser | None = None
    tokens: Tokens = field(default_factory=Tokens)
    releases: Releases = field(default_factory=Releases)
    watch_streams: dict[WatchStream, Call] = field(default_factory=dict)
    own_endpoints: dict[str, dict[bytes, bytes]] = field(default_factory=dict)
    """For each caller: advertised endpoint -> its private endpoint, of equal length in bytes."""


@dataclass(slots=True)
class Connection:
    """A client's connection to a member. `reset` breaks it."""

    caller: str
    member: str
    reset: Callable[[], None]
    records: dict[Record, None] = field(default_factory=dict)
    """The records of the connection's open calls."""


class _Refused(Exception):
    """Raised to end the call with a rule's error."""

    def __init__(self, rule: Rule) -> None:
        self.rule = rule


class Call:
    def __init__(
        self, shared: Shared, connection: Connection, head: Head, client: Stream, member: Stream
    ) -> None:
        self._shared = shared
        self._connection = connection
        self._client = client
        self._member = member
        self._codec = codec_for(head)
        self.caller = connection.caller
        self._method = self._codec.rpc.name if self._codec else head.get(b":path").decode("latin-1")
        self._names: tuple[str, ...] = (self._method,)
        self._record: Record | None = None
        self._status = GAVE_UP
        self._ranges: dict[Range, None] = {}
        self._head: Head | None = None
        """The response headers, once they have been sent to the client."""
        self._refused: Rule | None = None
        self._request: Any = None
        self._timeout = head.get(b"grpc-timeout") if shared.chooser else b""
        self._attempt: Attempt | None = None
        self._watches: WatchStream | None = None
        replaced = shared.tokens.replace_expired(head)
        self._has_expired_token = replaced is not None
        member.request = replaced or head

    async def run(self) -> None:
        """Forward both directions until the response is complete."""
        self._begin()
        requests = asyncio.create_task(self._forward_requests())
        try:
            try:
                await self._forward_response()
            except _Refused as refused:
                await self._end_with(refused.rule)
        except OSError:
            pass  # the relay sees the broken socket too, and closes the connection
        finally:
            requests.cancel()
            if self._watches is not None:
                del self._shared.watch_streams[self._watches]
            if self._record is not None:
                del self._connection.records[self._record]
                self._record.finish(self._status)

    def _begin(self) -> None:
        shared = self._shared
        connection = self._connection
        if shared.recorder is not None:
            self._record = Record(shared.recorder, self.caller, connection.member, self._method)
            connection.records[self._record] = None
        if self._has_expired_token:
            self._record_hit("expire-tokens")
        if self._codec is not None and self._codec.rpc.path == "/etcdserverpb.Watch/Watch":
            self._watches = WatchStream(self._codec, self._record, self._wake)
            shared.watch_streams[self._watches] = self

    def cut(self, rule: Rule) -> bool:
        """End a watch stream with a rule's error. Return False if it is ending already."""
        assert self._watches is not None
        if self._refused is not None:
            return False
        self._refused = rule
        self._watches.drop()
        self._wake(rule.name)
        return True

    def _record_hit(self, fault: str) -> None:
        if self._record is not None:
            self._record.hit(fault)

    def _select(
        self, fault: str, ranges: Collection[Range] | None = None, *, without: str = ""
    ) -> Rule | None:
        ranges = self._ranges if ranges is None else ranges
        names = self._names[1:] if without == self._method else self._names
        for rule in self._shared.rules:
            if rule.name == fault and rule.selects(self.caller, names, ranges):
                self._record_hit(fault)
                return rule
        return None

    def _wake(self, fault: str) -> None:
        if self._watches in self._shared.watch_streams:
            if fault:
                self._record_hit(fault)
            self._member.deliver(b"")

    # Requests.

    async def _forward_requests(self) -> None:
        """Forward the client's requests, except the last bytes of one that a fault refuses."""
        with contextlib.suppress(OSError):  # the member may have answered before it closed
            while isinstance(part := await self._client.receive(), bytes | End):
                for request in self._codec.requests(part) if self._codec else ():
                    if self._refused is None and (rule := self._refusal(request)):
                        self._refused = rule
                        self._member.deliver(b"")
                    if not await self._track_request(request):
                        return
                if self._refused is None:
                    await self._member.send(part)
                if isinstance(part, End):
                    return

    async def _track_request(self, request: Any) -> bool:
        """Report a request to `Activity`. Return False if a breakpoint drops it."""
        self._request = request
        if (activity := self._shared.activity) is None:
            return True
        activity.on_request(self.caller, self._connection.member, self._method)
        if self._refused or not (point := activity.stops(self.caller, self._method, request)):
            return True
        self._record_hit(point.name)
        return await point.hold()

    def _refusal(self, request: Any) -> Rule | None:
        rule = self._on_request(request)
        if (chooser := self._shared.chooser) is None:
            return rule
        assert self._codec is not None
        is_stream = self._codec.rpc.server_streaming
        self._attempt = Attempt(self.caller, self._method, request, is_stream, self._timeout)
        return chooser.refuses(self._attempt, is_taken=rule is not None) or rule

    def _on_request(self, request: Any) -> Rule | None:
        self._ranges.update(dict.fromkeys(key_ranges(request)))
        if self._shared.rules:  # only rules need the names
            self._names = reads.names(self._method, request)
        if self._record is not None:
            self._record.on_request(request, next((key for key, _ in self._ranges), b""))
        if self._watches is not None:
            self._watches.on_request(request)
        if not self._shared.releases.is_release(self.caller, self._method, request):
            return self._select("fail")
        if self._shared.activity is not None:
            self._shared.activity.on_release()
        return self._select("fail-release") or self._select("fail")

    # Responses.

    async def _receive(self) -> Part:
        part = await self._member.receive()
        if self._refused is not None:
            raise _Refused(self._refused)
        return part

    async def _forward_response(self) -> None:
        codec = self._codec
        if codec is None:
            last_part = await self._forward_plain()
        elif codec.rpc.server_streaming:
            last_part = await self._forward_stream(codec)
        else:
            last_part = await self._forward_unary(codec)
        if isinstance(last_part, Reset):  # a member cancels a call whose deadline has passed
            self._status = GAVE_UP if last_part.code == Error.CANCEL else _BROKEN
        await self._client.send(last_part)

    # Each of these three methods returns the response's last part without sending it.

    async def _forward_plain(self) -> Part:
        while True:
            if isinstance(part := await self._receive(), Head):
                self._status = http_status(part)
            if is_last(part):
                return part
            await self._client.send(part)

    async def _forward_unary(self, codec: Codec) -> Part:
        head = Head(())
        chunks = []
        while not is_last(part := await self._receive()):
            if isinstance(part, Head):
                head = part
            elif isinstance(part, bytes):
                chunks.append(part)
        if isinstance(part, Reset):
            return part
        body = b"".join(chunks)
        status = _status_of(codec, head, body, part)
        if status.code is Code.OK:
            status = self._on_success(codec, body)
        if codec.rpc.name == "MemberList":  # some clients switch to the listed endpoints
            for listed, own in self._shared.own_endpoints.get(self.caller, {}).items():
                body = body.replace(listed, own)
        await self._delay()
        self._status = status
        await self._send([head, body] if head.fields else [])
        return part

    def _on_success(self, codec: Codec, body: bytes) -> Status:
        name = codec.rpc.name
        status = OK
        applied = True
        record = self._record
        activity = self._shared.activity
        if record and self._request is not None and (seen := codec.response(body)) is not None:
            record.on_response(seen)
            if activity is not None:
                activity.on_response(self.caller, record.call, self._request, seen)
        if name == "Authenticate" and (response := codec.response(body)) is not None:
            self._shared.tokens.issued(response.token.encode())
        elif name == "Txn" and (response := codec.response(body)) is not None:
            status = OK if response.succeeded else _COMPARE_FAILED
            applied = wrote(response)
        # Faults treat a Txn that has written nothing as a read.
        if rule := self._select("lose-answer", without="" if applied else "Txn"):
            raise _Refused(rule)
        if record and self._attempt and (chooser := self._shared.chooser):
            # Losing the answer to a delete or a Txn that changed nothing would prove little.
            may_be_idle = name in ("DeleteRange", "Txn") and not record.call.revision
            if rule := chooser.loses(self._attempt, wrote=name in WRITES and not may_be_idle):
                raise _Refused(rule)
        return status

    async def _forward_stream(self, codec: Codec) -> Part:
        latest = b""
        while not is_last(part := await self._receive()):
            if isinstance(part, Head):  # drop content-length: faults change the body
                fields = [each for each in part.fields if each[0].lower() != b"content-length"]
                await self._send([Head(fields)])
            elif isinstance(part, bytes):
                for latest in codec.split(part):
                    if self._watches is not None:
                        self._watches.on_response(latest)
                    else:
                        is_recorded = self._record and self._method in _RECORDED_STREAMS
                        message = codec.response(latest) if is_recorded else None
                        await self._send_response(Response(latest, message))
                while self._watches is not None and (ready := await self._watches.ready()):
                    for response in ready:
                        await self._send_response(response)
        if not isinstance(part, Reset):
            rest = bytes(codec.unsplit)
            self._status = _status_of(codec, self._head or Head(()), rest or latest, part)
            await self._send([rest])
        return part

    async def _send_response(self, response: Response) -> None:
        framed, message, watch = response
        if (rule := self._select("lose-answer")) is not None:
            raise _Refused(rule)
        await self._delay()
        if self._record is not None:
            self._record.on_sent(message, watch.record if watch else None)
        await self._client.send(framed)
        created = watch is not None and message.created and not message.canceled
        if watch and created and (rule := self._select("cut-watch", [watch.range])):
            raise _Refused(rule)

    async def _delay(self) -> None:
        if (rule := self._select("delay")) is not None:
            await rule.hold(self._member.arrived + rule.delay_s - monotonic())

    async def _end_with(self, rule: Rule) -> None:
        assert self._codec is not None
        self._member.cancel()
        if rule.error == HANG:
            await rule.hold(None)
        self._record_hit(rule.name)
        self._status = status = ERRORS[rule.error]
        if rule.error == RESET:
            for record in self._connection.records:  # or they would be recorded as cancelled
                record.hit(rule.name)
                record.finish(status)
            self._connection.reset()
        else:
            await self._send(self._codec.error(status, after_head=self._head is not None))

    async def _send(self, parts: Iterable[Part]) -> None:
        for part in parts:
            if isinstance(part, Head):
                self._head = part
            if part:
                await self._client.send(part)


def _status_of(codec: Codec, head: Head, body: bytes, last_part: Part) -> Status:
    if isinstance(last_part, Head):  # gRPC's Trailers-Only response
        return codec.status(last_part, body, End())
    return codec.status(head, body, last_part) if isinstance(last_part, End) else OK
