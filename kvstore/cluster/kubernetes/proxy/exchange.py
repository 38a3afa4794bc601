"""Forwards one request to kube-apiserver, and applies the faults that select it."""

import asyncio
import contextlib
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import Final

from kvstore.api.operations import Action, Operation
from kvstore.cluster.kubernetes.proxy import bodies, watches
from kvstore.cluster.kubernetes.proxy.watches import OpenWatch, status_words
from kvstore.cluster.kubernetes.proxy.writes import Attempt, WriteRule
from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.proxies.rpcs.call import Connection
from kvstore.cluster.proxies.rpcs.gate import Gate
from kvstore.cluster.proxies.rpcs.interceptor import Interception
from kvstore.cluster.proxies.rpcs.record import GAVE_UP, Record
from kvstore.cluster.proxies.rpcs.rules import HANG, RESET, Rule
from kvstore.cluster.proxies.rpcs.streams import End, Head, Part, Reset, Stream, is_last
from kvstore.cluster.recording import requests
from kvstore.cluster.recording.calls import OK, Ending
from kvstore.cluster.recording.recorder import Recorder
from kvstore.system.clock import monotonic

MAX_BODY_BYTES: Final = 8 * 1024 * 1024
"""Limit on the buffered part of a request body. kube-apiserver refuses bodies over 3 MiB."""
MAX_NAME: Final = 253
BROKEN: Final = "UNAVAILABLE"


@dataclass(slots=True)
class Shared(Interception):
    """The state that all requests through the proxy share.

    Attributes:
        held: the number of each caller's requests that its gate has stopped.
        oldest: for a caller and the prefix of a resource, the oldest revision to watch from.
        written: the resources that any caller has written, such as "jobs.batch".
        deleted: the prefixes of the resources in which any caller has deleted an object.
        lists: the number of list requests for each resource.
    """

    activity: Activity = field(default_factory=Activity)
    recorder: Recorder = field(kw_only=True)
    watches: dict[OpenWatch, None] = field(default_factory=dict)
    gates: defaultdict[str, Gate] = field(default_factory=lambda: defaultdict(Gate))
    held: Counter[str] = field(default_factory=Counter)
    oldest: dict[tuple[str, bytes], int] = field(default_factory=dict)
    write_rules: list[WriteRule] = field(default_factory=list)
    written: set[str] = field(default_factory=set)
    deleted: set[bytes] = field(default_factory=set)
    lists: Counter[str] = field(default_factory=Counter)


class Exchange:
    def __init__(
        self, shared: Shared, connection: Connection, head: Head, client: Stream, server: Stream
    ) -> None:
        self._shared = shared
        self._connection = connection
        self._caller = connection.caller
        self._client = client
        self._server = server
        method = head.get(b":method").decode("latin-1")
        self._request = requests.parse(method, head.get(b":path").decode(errors="replace"))
        self._began = monotonic()
        self._revision = shared.recorder.revision
        self._attempt: Attempt | None = None
        self._was_held = self._may_conflict = False
        fields = [each for each in head.fields if each[0].lower() != b"accept-encoding"]
        # Omit END_STREAM on a write: a later stream flushes these headers before faults can act.
        server.request = Head(fields, last=head.last and not self._request.is_write)

    async def run(self) -> None:
        request = self._request
        shared = self._shared
        method = request.verb or request.path
        self._record = record = Record(
            shared.recorder, self._caller, self._connection.member, method
        )
        record.call.key = request.path.encode() if request.verb else b""
        if request.verb == "watch":
            record.call.watches = [watches.recorded(request, record.call.start)]
        shared.activity.on_request(self._caller, self._connection.member, method)
        self._connection.records[record] = None
        try:
            with contextlib.suppress(OSError):  # the relay sees it too and closes the connection
                await self._forward()
        finally:
            del self._connection.records[record]
            record.finish(GAVE_UP)

    async def _forward(self) -> None:
        body, last = await _read(self._client, MAX_BODY_BYTES)
        if isinstance(last, Reset):
            return None
        self._read_delete_options(body)
        request = self._request
        facts = bodies.facts(body)
        self._record_name(name := request.name or facts.name[:MAX_NAME])
        self._may_conflict = bool(facts.revision)
        await self._pass_gate()
        if (rule := self._select("fail")) is not None:
            return await self._end_with(rule)
        if self._is_work():
            self._attempt = Attempt(self._caller, request, name, body, self._record.call, self._lag)
            for each in self._shared.write_rules:
                if fault := each.refuses(self._attempt):
                    self._server.cancel()
                    return await self._respond_with(fault, "500")
        oldest = self._shared.oldest.get((self._caller, request.prefix), 0)
        if request.verb == "watch" and 0 < request.resumes_at < oldest:
            return await self._expire(oldest)
        if not await self._pass_breakpoints(name):
            return None
        with contextlib.suppress(OSError):  # the server may have answered before it closed
            await self._server.send(body)
            while isinstance(last, bytes):
                await self._server.send(last)
                last = await self._client.receive()
            await self._server.send(last)
        return await self._forward_response()

    def _read_delete_options(self, body: bytes) -> None:
        """Take dryRun from a delete's body, which overrides its URL in kube-apiserver."""
        is_delete = self._request.verb in ("delete", "deletecollection")
        if is_delete and (is_dry_run := bodies.asks_for_dry_run(body)) is not None:
            self._request = replace(self._request, is_dry_run=is_dry_run)

    def _record_name(self, name: str) -> None:
        """A request that creates an object is recorded under the object's path."""
        if self._request.verb == "create" and not self._request.name and name:
            self._record.call.key = f"{self._request.path}/{name}".encode(errors="replace")

    async def _pass_gate(self) -> None:
        gate = self._shared.gates[self._caller]
        if gate.closed:
            self._record.hit("cut-copy")
            if not self._was_held:
                self._shared.held[self._caller] += 1
            self._was_held = True
            await gate.wait_open()

    def _select(self, fault: str) -> Rule | None:
        ranges = [(target, b"") for target in self._request.targets]
        for rule in self._shared.rules:
            if rule.error == "409" and not self._may_conflict:
                continue
            if rule.name == fault and rule.selects(self._caller, [self._request.verb], ranges):
                self._record.hit(fault)
                return rule
        return None

    def _lag(self, seconds: float) -> int:
        opened = self._shared.watches
        fault = object()
        silenced = [w for w in opened if w.request.full_resource == self._request.full_resource]

        def resume() -> None:
            for watch in opened.keys() & silenced:
                watch.resume(fault)

        for watch in silenced:
            watch.silence(fault, "silence-watch")
        asyncio.get_running_loop().call_later(seconds, resume)
        return len(silenced)

    def _is_work(self) -> bool:
        return (
            self._request.is_work and self._record.call.key not in self._shared.activity.leased_keys
        )

    async def _pass_breakpoints(self, name: str) -> bool:
        """Return False if a breakpoint drops the request."""
        activity = self._shared.activity
        request = self._request
        if not (activity.breakpoints and self._is_work()):
            return True
        keys = {request.shape(name): 0}
        if not (point := activity.stops_write(self._caller, request.verb, keys, request.targets)):
            return True
        self._record.hit(point.name)
        return await point.hold()

    async def _forward_response(self) -> None:
        head = await self._server.receive()
        while isinstance(head, Head) and head.get(b":status").startswith(b"1"):
            head = await self._server.receive()
        if not isinstance(head, Head):
            return await self._finish([], head, 0)
        status = int(head.get(b":status"))
        request = self._request
        if head.last:
            return await self._finish([], head, status)
        if request.verb == "watch" and status == HTTPStatus.OK:
            return await self._finish([], await self._forward_watch(head), status)
        if request.is_streamed:
            part: Part = head
            while not is_last(part):
                await self._send([part])
                part = await self._server.receive()
            return await self._finish([], part, status)
        body, last = await _read(self._server, None)
        if isinstance(last, End):
            self._record_response(status, body)
            applied = request.is_write and status < HTTPStatus.MULTIPLE_CHOICES
            if applied and self._attempt and self._is_work():  # the response may reveal a lock
                for each in self._shared.write_rules:
                    if each.loses(self._attempt, body):
                        return await self._respond_with("lose-answer", "504")
            if applied and (rule := self._select("lose-answer")) is not None:
                return await self._end_with(rule)
            if (rule := self._select("delay")) is not None:
                await rule.hold(rule.delay_s)
        return await self._finish([head, body], last, status)

    async def _forward_watch(self, head: Head) -> Part:
        shared = self._shared
        watch = OpenWatch(
            self._connection, self._request, self._record, self._server, self._allow_watch_from
        )
        shared.watches[watch] = None
        try:
            revision = shared.recorder.revision
            return await watch.forward(head, revision, lambda p: self._send([p]), self._began)
        finally:
            del shared.watches[watch]

    def _record_response(self, status: int, body: bytes) -> None:
        """Note kube-apiserver's response, even if a fault keeps it from the client."""
        request = self._request
        call = self._record.call
        shared = self._shared
        succeeded = status < HTTPStatus.MULTIPLE_CHOICES
        facts = bodies.facts(body) if succeeded else bodies.Facts()
        self._record_name(facts.name)
        lease = bodies.lease(request.resource, body) if succeeded and facts.name else None
        if lease is not None and request.verb != "delete":
            call.holder = lease[0][:MAX_NAME]
            call.ttl = lease[1]
        if request.verb == "get":
            call.request = Operation(Action.GET, *request.span)
            call.read_at = max(facts.revision, shared.recorder.revision)
        elif request.verb == "list" and facts.revision:
            call.request = Operation(Action.GET, *request.span, partial=facts.partial)
            call.read_at = facts.revision
            self._allow_watch_from(facts.revision)
            shared.lists[request.full_resource] += 1
        elif request.is_write and succeeded:
            # A write that changes nothing returns the revision of an earlier one.
            call.revision = facts.revision if facts.revision > self._revision else 0
            if lease is not None or call.key in shared.activity.leased_keys:
                shared.activity.on_lease(self._caller, call)
            elif request.is_work:
                shape = request.shape(facts.name or request.name)
                shared.activity.on_write(self._caller, call, {shape: 0})
                shared.written.add(request.full_resource)
                if request.verb in ("delete", "deletecollection"):
                    shared.deleted.add(request.prefix)

    def _allow_watch_from(self, revision: int) -> None:
        """Let the caller watch from `revision` again, now that it has relisted at that revision."""
        oldest = self._shared.oldest
        if (key := (self._caller, self._request.prefix)) in oldest:
            oldest[key] = min(oldest[key], revision)

    async def _finish(self, parts: list[Part], last: Part, status: int) -> None:
        await self._pass_gate()
        if isinstance(last, Reset):
            self._record.finish_with(BROKEN, "the connection to kube-apiserver ended")
        elif status < HTTPStatus.BAD_REQUEST:
            self._record.finish_with(OK, status_words(status))
        else:
            self._record.finish_with(status_words(status))
        await self._send([*parts, last])

    async def _expire(self, oldest: int) -> None:
        self._server.cancel()
        self._record.hit("compact-watch")
        self._record.end(self._record.call.watches[0], Ending.COMPACTED)
        self._record.finish_with(watches.GONE)
        await self._send(bodies.expired(self._request.resumes_at, oldest))

    async def _end_with(self, rule: Rule) -> None:
        self._server.cancel()
        # kube-apiserver has no timeout for a watch.
        error = rule.next_error(unless="504" if self._request.verb == "watch" else "")
        if error == HANG:
            await rule.hold(None)
        if error == RESET:
            return break_off(self._connection, rule.name)
        return await self._respond_with(rule.name, "504" if error == HANG else error)

    async def _respond_with(self, fault: str, status: str) -> None:
        self._record.hit(fault)
        *parts, last = bodies.error(status)
        return await self._finish(parts, last, int(status))

    async def _send(self, parts: Iterable[Part]) -> None:
        for part in parts:
            await self._pass_gate()
            if part:
                await self._client.send(part)


def break_off(connection: Connection, fault: str) -> None:
    """Reset a connection, and record why its requests have ended."""
    for record in connection.records:
        record.hit(fault)
        record.finish_with(BROKEN, "the connection was reset")
    connection.reset()


async def _read(stream: Stream, limit: int | None) -> tuple[bytes, Part]:
    """Read a body, and return it with its final part, or with b"" if it exceeds `limit`."""
    body = bytearray()
    while isinstance(part := await stream.receive(), bytes):
        body += part
        if limit is not None and len(body) > limit:
            return bytes(body), b""
    return bytes(body), part
