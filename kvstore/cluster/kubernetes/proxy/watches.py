"""Forwards one watch event by event, so that faults can hold events back or end the watch.

A client sees only what kube-apiserver could send: events come late or not at all, but never with a
gap.
"""

from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final

from kvstore.cluster.kubernetes.proxy.bodies import Event, Events
from kvstore.cluster.proxies.rpcs.call import Connection
from kvstore.cluster.proxies.rpcs.record import Record
from kvstore.cluster.proxies.rpcs.streams import End, Head, Part, Stream, is_last
from kvstore.cluster.proxies.rpcs.watches import HELD_BYTES
from kvstore.cluster.recording.calls import OK, Ending, Watch
from kvstore.cluster.recording.requests import Request
from kvstore.system.clock import monotonic

CUT: Final = "CUT"
"""The recorded status of a watch that ended cleanly, but earlier than its client asked for."""
GONE: Final = "410 Gone"


def recorded(request: Request, start: int) -> Watch:
    """Return the record of a watch that a client asks for."""
    after = request.resumes_at
    selector = request.query.get("labelSelector", ""), request.query.get("fieldSelector", "")
    watch = Watch(request.span, start, after and after + 1, selector=selector)
    watch.initial = not after
    watch.lists = request.flag("sendInitialEvents")
    return watch


class OpenWatch:
    """A watch that kube-apiserver has accepted. It belongs to the proxy's event loop.

    Attributes:
        withheld: the revision of the last event that its client has not been sent, or 0.
        ending: a fault has ended it.
        opened: when it was accepted, on the monotonic clock.
    """

    def __init__(
        self,
        connection: Connection,
        request: Request,
        record: Record,
        server: Stream,
        on_bookmark: Callable[[int], None],
    ) -> None:
        self.connection = connection
        self.request = request
        self.record = record
        self.withheld = 0
        self.ending = False
        self.opened = monotonic()
        self._on_bookmark = on_bookmark
        self._server = server
        self._watch = record.call.watches[0]
        self._silenced_by: set[object] = set()
        self._held: list[Event] = []
        self._held_bytes = 0

    @property
    def sent(self) -> int:
        """The revision up to which the client has been sent all events."""
        return self._watch.last

    @property
    def is_behind(self) -> bool:
        """Whether a change to an object is being held back. Any thread may ask."""
        return any(not event.is_bookmark for event in self._held.copy())

    def silence(self, fault: object, name: str) -> None:
        """Hold its events back until `resume` with the same `fault`."""
        self._silenced_by.add(fault)
        self.record.hit(name)

    def resume(self, fault: object) -> None:
        self._silenced_by.discard(fault)
        self._server.deliver(b"")

    def end(self, name: str, ending: Ending) -> None:
        """End the watch without the events that are held back."""
        self.ending = True
        self.record.hit(name)
        self.record.end(self._watch, ending)
        self._server.deliver(b"")

    async def forward(
        self, head: Head, revision: int, send: Callable[[Part], Awaitable[None]], began: float
    ) -> Part:
        """Forward the events, and return the response's last part without sending it.

        Args:
            revision: the store's current revision, where a watch without a resourceVersion starts.
            began: when the request arrived, on the monotonic clock.
        """
        events = Events(head)
        watch = self._watch
        await send(Head([each for each in head.fields if each[0].lower() != b"content-length"]))
        if events.readable:
            watch.first = watch.start_revision or revision + 1
            watch.last = watch.first - 1
        while not is_last(part := await self._server.receive()) and not self.ending:
            for event in events.split(part) if isinstance(part, bytes) else ():
                self._held.append(event)
                self._held_bytes += len(event.framed)
                self.withheld = max(self.withheld, event.facts.revision)
            if not self._silenced_by:
                await self._release(send)
            elif self._held_bytes > HELD_BYTES:  # kube-apiserver ends a slow watcher too
                break
        if self.ending or not is_last(part):
            self._server.cancel()
            part = End()
        elif events.unsplit and not self._held:
            await send(bytes(events.unsplit))
        if isinstance(part, End):
            timeout_s = self.request.number("timeoutSeconds")
            if 0 < timeout_s <= monotonic() - began:
                self.record.end(watch, Ending.CLOSED)
            self.record.finish_with(OK if watch.ending is Ending.CLOSED else CUT)
        return part

    async def _release(self, send: Callable[[Part], Awaitable[None]]) -> None:
        held, self._held, self._held_bytes, self.withheld = self._held, [], 0, 0
        for event in held:
            if event.is_bookmark:
                self._on_bookmark(event.facts.revision)
        if held:
            await send(b"".join(event.framed for event in held))
        for _, facts in held:
            if facts.code == HTTPStatus.GONE:
                self.record.end(self._watch, Ending.COMPACTED)
                self.record.finish_with(GONE)
            elif facts.code:
                self.record.finish_with(status_words(facts.code))
            else:
                self.record.on_sent(None, None)
                self._watch.last = max(self._watch.last, facts.revision)


def status_words(status: int) -> str:
    """Return text such as "409 Conflict". kube-apiserver's own message could leak a Secret."""
    return f"{status} {next((s.phrase for s in HTTPStatus if s == status), '')}".rstrip()
