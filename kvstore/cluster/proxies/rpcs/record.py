"""Fills in the record of one call while the proxy forwards it."""

from collections import deque
from typing import Any, Final

from kvstore.api import summaries
from kvstore.api.errors import Code, Status
from kvstore.api.operations import Operation, Span
from kvstore.cluster.proxies.rpcs import reads
from kvstore.cluster.recording.calls import OPEN, Call, Ending, Hit, Renewal, Watch
from kvstore.cluster.recording.recorder import Recorder
from kvstore.pb.rpc_pb2 import WatchCreateRequest

GAVE_UP: Final = Status(Code.CANCELLED, "the client stopped waiting")
_READ_ENOUGH: Final = Status(Code.OK, "the client closed the stream")
_SAME_HIT_NS: Final = 50_000_000
"""The interval within which repeated hits of one fault on a stream are recorded as one."""


class Record:
    def __init__(self, recorder: Recorder, caller: str, member: str, method: str) -> None:
        now = recorder.now()
        self.call = Call(now, now, method, member=member, code=OPEN)
        self._recorder = recorder
        self._unanswered: deque[Renewal] | None = None
        self._streamed: reads.StreamedResponse | None = None
        recorder.call(caller, self.call)

    def hit(self, fault: str) -> None:
        call = self.call
        now = self._recorder.now()
        if call.fault != fault or call.hits[-1].time < now - _SAME_HIT_NS:
            call.hits += (Hit(now, fault),)

    def on_request(self, request: Any, first_key: bytes) -> None:
        """Note a request of the client, even if a fault keeps it from the member."""
        call = self.call
        call.key = first_key
        if call.method == "LeaseKeepAlive":
            if self._unanswered is None:
                self._unanswered = deque()
            self._unanswered.append(Renewal(self._recorder.now(), request.ID))
            call.renewals = _appended(call.renewals, self._unanswered[-1])
            self._recorder.grow()
        elif call.method == "LeaseGrant":
            call.ttl = request.TTL
        elif call.method in ("LeaseRevoke", "LeaseTimeToLive"):
            call.lease = request.ID
        else:
            call.request = summaries.of_request(request)
            if call.method == reads.STREAMED and isinstance(call.request, Operation):
                self._streamed = reads.StreamedResponse(call.request)

    def on_response(self, response: Any) -> None:
        """Note the member's response to a unary call, even if a fault keeps it from the client."""
        call = self.call
        if call.method in ("LeaseGrant", "LeaseTimeToLive"):
            call.lease = response.ID
            call.ttl = response.TTL
        elif call.request is not None:
            call.read_at = response.header.revision
            wrote = summaries.complete(call.request, response)
            call.revision = call.read_at if wrote else 0

    def on_sent(self, response: Any, watch: Watch | None) -> None:
        """Note that the client of a stream is sent a response."""
        self.call.heard = self._recorder.now()
        if response is None:
            return
        if self._streamed is not None:
            self._streamed.add(response.range_response)
            # Only the last part has a header, but a client may stop reading earlier.
            self.call.read_at = self._streamed.revision or max(1, self._recorder.revision)
        elif self._unanswered:
            self._unanswered.popleft().ttl = response.TTL
        elif watch is not None and watch.ending is Ending.OPEN:
            if response.created and not response.canceled:
                watch.first = watch.start_revision or response.header.revision + 1
                watch.last = watch.first - 1
            if response.events:
                watch.last = response.events[-1].kv.mod_revision
            if response.compact_revision:
                self.end(watch, Ending.COMPACTED)
            elif response.canceled:  # without a reason, it confirms the client's own request
                refused = response.created or response.cancel_reason
                self.end(watch, Ending.CANCELLED if refused else Ending.CLOSED)

    def watch(self, create: Any) -> Watch:
        watch = Watch(
            Span(create.key, create.range_end),
            self._recorder.now(),
            max(0, create.start_revision),
            puts=WatchCreateRequest.NOPUT not in create.filters,
            deletes=WatchCreateRequest.NODELETE not in create.filters,
        )
        self.call.watches = _appended(self.call.watches, watch)
        self._recorder.grow()
        return watch

    def end(self, watch: Watch, ending: Ending) -> None:
        """Record the end of a watch, unless it has already ended."""
        if watch.ending is Ending.OPEN:
            watch.end = self._recorder.now()
            watch.ending = ending

    def finish(self, status: Status) -> None:
        """Record the end of the call and its watches, unless it has already ended."""
        if self._streamed is not None and status is GAVE_UP and self.call.heard:
            status = _READ_ENOUGH
        # A member also ends a call when the client's own deadline has passed.
        given_up = status is GAVE_UP or status.code is Code.DEADLINE_EXCEEDED
        self.finish_with(status.code.name, status.message, given_up=given_up)

    def finish_with(self, code: str, message: str = "", *, given_up: bool = False) -> None:
        """Like `finish`, but take the status code as text, so that it can be an HTTP status."""
        call = self.call
        if call.code == OPEN:
            for watch in call.watches:
                self.end(watch, Ending.CLOSED if given_up else Ending.CUT)
            call.end = self._recorder.now()
            call.code = code
            call.message = message
            call.given_up = given_up


def _appended(items: Any, item: object) -> Any:
    """Append to `items` and return it. The default empty tuple is replaced by a new list."""
    grown = items or []
    grown.append(item)
    return grown
