"""The watches of one stream, so that a fault can hit some and leave the others.

A client sees only what etcd could send: events come late or end in a compaction, but never with a
gap, and no progress notification overtakes them.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from kvstore.cluster.proxies.rpcs.codecs import Codec
from kvstore.cluster.proxies.rpcs.record import Record
from kvstore.cluster.proxies.rpcs.rules import Range
from kvstore.cluster.recording import calls as recorded
from kvstore.pb import rpc_pb2

HELD_BYTES: Final = 16 * 1024 * 1024
"""The limit on held-back bytes. Above it the proxy stops reading, silencing the whole stream."""
_ALL_WATCHES: Final = -1


class Response(NamedTuple):
    """A response with its framing. If fragmented, only its last fragment has a `message`."""

    framed: bytes
    message: Any = None
    watch: Watch | None = None


@dataclass(slots=True, eq=False)
class Watch:
    """The proxy's state for one watch.

    Attributes:
        start_revision: the requested start revision; 0 for "from now".
        created: the member's first response.
        silenced_by: the faults that hold back its responses.
    """

    stream: WatchStream
    range: Range
    record: recorded.Watch | None
    start_revision: int
    created: Any = None
    silenced_by: set[object] = field(default_factory=set)
    held: list[Response] = field(default_factory=list)
    compacted: bool = False


class WatchStream:
    """Forwards, holds back or drops the responses of one Watch stream.

    Args:
        wake: called when a fault has made responses ready, with the fault's name on a new hit.
    """

    def __init__(self, codec: Codec, record: Record | None, wake: Callable[[str], None]) -> None:
        self._codec = codec
        self._record = record
        self._wake = wake
        self._creating: deque[Watch] = deque()
        self._open: dict[int, Watch] = {}
        self._silent: set[Watch] = set()
        self._ready: list[Response] = []
        self._fragments: list[Response] = []
        self._progress = b""
        self._held_bytes = 0
        self._released = asyncio.Event()

    def watches(self) -> list[Watch]:
        """Return the watches that can still get events."""
        return [watch for watch in self._open.values() if not watch.compacted]

    def on_request(self, request: Any) -> None:
        """Note a request that the member will get."""
        if request.HasField("create_request"):
            create = request.create_request
            record = self._record.watch(create) if self._record else None
            keys = (create.key, create.range_end)
            self._creating.append(Watch(self, keys, record, create.start_revision))
        elif request.HasField("cancel_request"):
            watch_id = request.cancel_request.watch_id
            # The member may have ended a silenced watch already.
            silent = (each for each in self._silent if each.created.watch_id == watch_id)
            if (watch := self._open.get(watch_id) or next(silent, None)) is not None:
                if self._record and watch.record:
                    self._record.end(watch.record, recorded.Ending.CLOSED)
                self._release(watch)

    def on_response(self, framed: bytes) -> None:
        """Take a response of the member. It becomes ready, is held back, or is dropped."""
        response = self._codec.response(framed)
        if response is not None and response.fragment:
            self._fragments.append(Response(framed))
            return
        fragments, self._fragments = self._fragments, []
        if response is None:
            self._ready += [*fragments, Response(framed)]
        elif response.created:
            created = self._creating.popleft() if self._creating else None
            self._ready += [*fragments, Response(framed, response, created)]
            if created is not None:
                created.created = response
                if not response.canceled:
                    self._open[response.watch_id] = created
        elif response.watch_id == _ALL_WATCHES and self._silent:
            self._progress = framed
        else:
            watch = self._open.get(response.watch_id)
            self._route(response, watch, [*fragments, Response(framed, response, watch)])

    def _route(self, response: Any, watch: Watch | None, whole: list[Response]) -> None:
        if watch is not None and response.canceled:
            del self._open[response.watch_id]
        if watch is not None and watch in self._silent:
            watch.held += whole
            self._held_bytes += _size(whole)
        elif watch is None or not watch.compacted or response.canceled:
            self._ready += whole

    async def ready(self) -> list[Response]:
        """Return the responses to send. Waits while too many are held back."""
        while self._held_bytes > HELD_BYTES and not self._ready:
            self._released.clear()
            await self._released.wait()
        ready, self._ready = self._ready, []
        return ready

    def silence(self, watch: Watch, fault: object, name: str) -> None:
        """Hold back a watch's responses until `resume` with the same `fault`."""
        watch.silenced_by.add(fault)
        self._silent.add(watch)
        self._wake(name)

    def resume(self, watch: Watch, fault: object) -> None:
        watch.silenced_by.discard(fault)
        if not watch.silenced_by and watch in self._silent:
            self._release(watch)

    def compact(self, watch: Watch, revision: int, name: str = "compact-watch") -> bool:
        """End a silent watch as etcd does after a compaction (WCH-14); return whether it did.

        The watch has been silent since before `revision`. So it needs a compacted revision, unless
        it starts at `revision` or later (WCH-48).
        """
        if watch not in self._silent or watch.start_revision >= revision:
            return False
        response = rpc_pb2.WatchResponse(
            header=watch.created.header,
            watch_id=watch.created.watch_id,
            canceled=True,
            compact_revision=revision,
        )
        response.header.revision = 0
        watch.compacted = True
        self._release(watch, [Response(self._codec.frame(response), response, watch)])
        self._wake(name)
        return True

    def drop(self) -> None:
        """Discard all unsent responses, because the stream is ending."""
        self._ready = []
        self._held_bytes = 0
        self._silent.clear()
        self._released.set()

    def _release(self, watch: Watch, instead: list[Response] | None = None) -> None:
        self._silent.discard(watch)
        self._ready += instead or watch.held
        self._held_bytes -= _size(watch.held)
        watch.held = []
        if self._progress and not self._silent:
            self._ready.append(Response(self._progress))
            self._progress = b""
        self._released.set()
        self._wake("")


def _size(responses: list[Response]) -> int:
    return sum(len(response.framed) for response in responses)
