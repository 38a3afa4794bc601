"""The Monitor service: records calls for ``kvstore monitor``, which fetches them in batches.

The member only redacts and copies; the monitor parses, filters and describes. A monitor that stops
fetching fills its own buffer, and from then on its calls are only counted.
"""

from bisect import bisect_left
from collections.abc import Callable
from itertools import batched
from time import time
from typing import Any, Final

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.pb.monitor_pb2 import CLOSED, Calls, MonitorResponse
from kvstore.server.client_port.calls import Call
from kvstore.server.client_port.requests import Requests, single_request
from kvstore.server.client_port.router import GrpcRouter, SendMessages
from kvstore.server.scheduling.scheduler import Work
from kvstore.server.services.core import Core
from kvstore.server.services.redaction import header_and_count, outline, redactors
from kvstore.server.services.watch import WatchService

PATH: Final = "/kvstorepb.Monitor/Monitor"
MAX_MONITORS: Final = 16
BUFFER_BYTES: Final = 8 << 20
"""Memory for the calls that wait for one monitor."""
CALL_BYTES: Final = 350
"""Estimated memory of a waiting call, without its messages."""
NOTED_BYTES: Final = 100 << 10
"""Memory for the calls that are not redacted yet. They also keep their connections in memory."""
RESPONSE_BYTES: Final = 512 << 10
"""Buffered bytes that go into one response. Encoding them takes about a millisecond."""
VALUES_BYTES: Final = 64 << 10
"""Longest message that keeps its values, for a monitor that has asked for them. A longer response
is not even parsed, because it may have hundreds of megabytes."""
WATCH_KEY_BYTES: Final = 256
_WATCHES_PER_STEP: Final = 1000
_WITH_VALUES: Final = ("etcdserverpb.KV", "v3electionpb.Election")
_COLUMNS: Final = [field.name for field in Calls.DESCRIPTOR.fields]
TOO_MANY: Final = Status(
    Code.RESOURCE_EXHAUSTED, f"this member has {MAX_MONITORS} monitors already; stop one of them"
)


class Buffer:
    """The calls that one monitor has yet to fetch."""

    def __init__(self, name_of: Callable[[Call], str], own_agent: str | None, values: bool) -> None:
        """Leave out the calls with `own_agent`: they come from the monitor's own process."""
        self._name_of = name_of
        self._own_agent = own_agent and own_agent.encode()
        self._values = values
        self._noted: list[tuple[Call, int, bytes, Any, float, float]] = []
        self._noted_bytes = 0
        self._is_full = False
        self._cells: list[Any] = []
        """The fields of all calls in one list, so that a slice yields a column."""
        self._ends: list[int] = []
        """For each call, the value of `_added` after it."""
        self._added = self._moved = self._lost = 0

    def add(
        self, call: Call, phase: int, request: bytes, result: bytes | Status, seconds: float
    ) -> None:
        """Note a call (`calls.Tap`). Redacting many together is faster."""
        if call.plan.metadata.get(b"user-agent", 0) == self._own_agent:
            return
        if self._is_full:
            self._lost += 1
            return
        self._noted.append((call, phase, request, result, seconds, time()))
        self._noted_bytes += CALL_BYTES + len(request) + len(result)
        if self._noted_bytes > NOTED_BYTES:
            self._record()

    def _record(self) -> None:
        """Redact the noted calls into the buffer."""
        noted, self._noted, self._noted_bytes = self._noted, [], 0
        plan = caller = None
        for call, phase, request, result, seconds, ended_at in noted:
            if call.plan is not plan or call.caller is not caller:  # calls come in runs
                plan = call.plan
                caller = call.caller
                path = plan.path
                user = self._name_of(call)
                address = call.origin
                redact_request, redact_response = redactors(path)
                has_values = self._values and plan.method.service in _WITH_VALUES
                whole_bytes = VALUES_BYTES if has_values else 0
            if path == PATH:
                continue
            code, error, response = (0, "", result) if type(result) is bytes else (*result, b"")
            request_bytes = len(request)
            response_bytes = len(response)
            kept = redact_request(request) if request_bytes > whole_bytes else request
            if response_bytes > VALUES_BYTES and redact_response is not header_and_count:
                response = outline(response)
            elif response_bytes > whole_bytes:
                response = redact_response(response)
            elif phase == CLOSED:
                response_bytes = call.sent_bytes
            self._cells += (
                phase, ended_at, seconds, path, user, address, code, error, kept, response,
                request_bytes, response_bytes,
            )  # fmt: skip
            self._added += CALL_BYTES + len(kept) + len(response) + len(error)
            self._ends.append(self._added)
        self._is_full = self._added - self._moved >= BUFFER_BYTES

    def move_to(self, response: MonitorResponse) -> None:
        """Move the oldest calls into a response."""
        self._record()
        if ends := self._ends:
            calls = min(bisect_left(ends, self._moved + RESPONSE_BYTES) + 1, len(ends))
            width = len(_COLUMNS)
            for index, name in enumerate(_COLUMNS):
                getattr(response.calls, name).extend(self._cells[index : calls * width : width])
            self._moved = ends[calls - 1]
            del ends[:calls], self._cells[: calls * width]
        self._is_full = self._added - self._moved >= BUFFER_BYTES
        response.time = time()
        response.waiting = len(ends)
        response.lost, self._lost = self._lost, 0


class MonitorService:
    def __init__(self, core: Core, router: GrpcRouter, watches: WatchService) -> None:
        self._core = core
        self._router = router
        self._watches = watches

    async def monitor(self, call: Call, requests: Requests, send: SendMessages) -> None:
        """Answer each request with the calls since the one before."""
        core = self._core
        await core.local_read()  # a member that replays its log may not know all users yet
        request = await single_request(requests)
        check = core.callers.check_root(call)
        if len(self._router.taps) >= MAX_MONITORS:
            raise EtcdError(TOO_MANY)
        buffer = Buffer(core.callers.name_of, call.metadata("user-agent"), request.values)
        self._router.taps.append(buffer.add)
        try:
            while request is not None:
                response = MonitorResponse(member_id=core.member.raft.id)
                if request.watches:
                    await self._list_watches(response)
                check()
                buffer.move_to(response)
                await send(response.SerializeToString())
                request = await anext(requests, None)
        finally:
            self._router.taps.remove(buffer.add)

    async def _list_watches(self, response: MonitorResponse) -> None:
        core = self._core
        for call, stream in list(self._watches.streams.items()):
            user = core.callers.name_of(call)
            listed = response.watches.add(
                user=user, address=call.origin, sent_bytes=call.sent_bytes
            )
            unsent = stream.oldest_unsent()
            after_newest = core.store.revision + 1
            watchers = list(stream.watchers.values())
            for step in batched(watchers, _WATCHES_PER_STEP, strict=False):
                for each in step:
                    end = b"" if each.end == each.key + b"\0" else each.end or b"\0"
                    listed.key.append(each.key[:WATCH_KEY_BYTES])
                    listed.range_end.append(end[:WATCH_KEY_BYTES])
                    listed.behind.append(after_newest - unsent.get(each, after_newest))
                await core.scheduler.turn(Work.BACKGROUND)
