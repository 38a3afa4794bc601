"""The test oracle: checks every response to a client against the reference history.

The oracle knows what all members did, so a single response reveals a stale read, a lost write or a
wrong event. Errors with an unknown outcome (timeouts, a crash, a lost leader) are ignored. After
any other error, the write must never appear.
"""

from collections import deque
from dataclasses import dataclass
from typing import Any, Final

from jepsen.simulator.checks import Checks
from jepsen.simulator.reference import Reference, has_written, puts, strip_headers
from kvstore.api.errors import (
    COMPACTED,
    FUTURE_REV,
    LEASE_NOT_FOUND,
    NO_LEADER,
    NOT_SUPPORTED_FOR_LEARNER,
    Code,
    Status,
)
from kvstore.pb import rpc_pb2
from kvstore.pb.kv_pb2 import Event
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.rpc import REFUSED

_NO_ANSWER: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELLED)
"""The codes of a timeout or a broken connection. Every other error is a refusal (RFT-21)."""
_NOT_PROPOSED: Final = (REFUSED, NO_LEADER.message, NOT_SUPPORTED_FOR_LEARNER.message)
"""Refusals that have one of those codes."""


@dataclass(slots=True)
class SentRequest:
    """A unary request, and what was known when it began."""

    client: str
    node: Node
    request: Any
    deadline: bool
    """Whether the request told the server a deadline."""
    began: float
    incarnation: int
    floor: int
    """The newest revision that any client had seen."""
    compacted: int
    """The member's compact revision."""


class Oracle:
    """Checks the unary responses of all members."""

    def __init__(self, loop: Loop, checks: Checks) -> None:
        self._loop = loop
        self._checks = checks

    def note_request(
        self, client: str, node: Node, request: Any, *, deadline: bool = False
    ) -> SentRequest:
        checks = self._checks
        incarnation = node.process.incarnation
        if isinstance(request, rpc_pb2.LeaseRevokeRequest):
            checks.lease_ends[request.ID] = 0.0
        compacted = node.store.compact_revision if node.up else 0
        now = self._loop.now
        floor = checks.floor
        return SentRequest(client, node, request, deadline, now, incarnation, floor, compacted)

    def check_response(self, sent: SentRequest, response: Any) -> None:
        """Check a response, and strip it of its headers. Raises Violation."""
        checks = self._checks
        request = sent.request
        match request:
            case (
                rpc_pb2.RangeRequest()
                | rpc_pb2.PutRequest()
                | rpc_pb2.DeleteRangeRequest()
                | rpc_pb2.TxnRequest()
            ):
                self._compare(sent, response)
                return
            case rpc_pb2.LeaseGrantRequest(TTL=ttl, ID=lease):
                ttl = max(ttl, sent.node.min_ttl_s)
                if (lease or response.ID) != response.ID or ttl != response.TTL:
                    raise Violation(f"a grant was answered {response}, not {request}")
                checks.lease_ends[response.ID] = sent.began + ttl
            case rpc_pb2.LeaseRevokeRequest(ID=lease):
                live_kvs = checks.range_at(b"", b"\xff", response.header.revision)
                if survivors := [kv.key for kv in live_kvs if kv.lease == lease]:
                    raise Violation(f"{survivors} outlived the revocation of lease {lease}")
            case rpc_pb2.CompactionRequest(revision=revision, physical=True):
                node = sent.node
                alive = node.up and node.process.incarnation == sent.incarnation
                if alive and node.store.finished_compact_revision < revision:
                    raise Violation(f"{node.name} has not removed revisions below {revision} yet")
                checks.count("physical compaction")
            case rpc_pb2.CompactionRequest():
                pass
            case _:
                return
        checks.check_revision(response.header.revision, sent.floor, wrote=False)
        checks.count(_name(request))

    def _compare(self, sent: SentRequest, response: Any) -> None:
        """Compare a KV response, and the events of a write, with the model's."""
        checks = self._checks
        request = sent.request
        revision = response.header.revision
        is_read = isinstance(request, rpc_pb2.RangeRequest)
        wrote = has_written(response)
        if not is_read or not request.serializable:
            checks.check_revision(revision, sent.floor, wrote=wrote)
        if is_read and 0 < request.revision < sent.compacted:
            raise Violation(
                f"a read was answered below the compaction at {sent.compacted}: {request}"
            )
        reference = Reference(checks, revision - 1 if wrote else revision)
        expected = reference.execute(request)
        strip_headers(response)
        if response != expected:
            if getattr(response, "succeeded", 0) != getattr(expected, "succeeded", 0):
                raise Violation(f"compare of {request.compare} at {revision} is told to be wrong")
            raise Violation(
                f"{sent.client} was answered {response} to {request} at {revision}, instead of"
                f" {expected}"
            )
        if wrote:
            reference.expect_written()
        for put in puts(request):
            stored = reference.written.get(put.key)
            if stored is None or stored.value != put.value:
                checks.note_refused(put.key, put.value, "compare failed")
        name = _name(request)
        if isinstance(request, rpc_pb2.TxnRequest):
            name += " succeeded" if response.succeeded else " failed"
        checks.count(name)

    def check_error(self, sent: SentRequest, status: Status) -> None:
        """Raise Violation if the error is unjustified. Record the puts that definitely failed."""
        checks = self._checks
        request = sent.request
        text = status.message
        checks.count(text)
        # A server-side timeout means "not applied". After a client's deadline, it is unknown.
        timed_out = status.code == Code.DEADLINE_EXCEEDED
        written = [*puts(request)]
        is_refusal = status.code not in _NO_ANSWER or text in _NOT_PROPOSED
        if is_refusal or (timed_out and not sent.deadline):
            for put in written:
                checks.note_refused(put.key, put.value, text)
        if written and text == LEASE_NOT_FOUND.message:
            ends = min(checks.lease_ends.get(put.lease, 0.0) for put in written if put.lease)
            if self._loop.now < ends - sent.node.min_ttl_s:
                raise Violation(f"a lease was granted and is not there: {request}")
        match request:
            case rpc_pb2.RangeRequest(revision=revision):
                wrong = text == COMPACTED.message and revision >= checks.compacted
            case rpc_pb2.CompactionRequest(revision=revision):
                wrong = text == FUTURE_REV.message and revision <= sent.floor
            case _:
                return
        if wrong:
            raise Violation(f"{sent.client} was answered {text} to {request}")


def _name(request: Any) -> str:
    return type(request).__name__.removesuffix("Request")


class KeepAliveOracle:
    """Checks that a keep-alive stream answers every renewal, in order (LSE-05)."""

    def __init__(self, client: str, node: Node, checks: Checks) -> None:
        self._node = node
        self._checks = checks
        self._pending: deque[tuple[int, float]] = deque()
        """(lease, time) of the renewals without a response."""

    def sent(self, request: rpc_pb2.LeaseKeepAliveRequest) -> None:
        self._pending.append((request.ID, self._node.loop.now))
        if self._node.up and self._node.lessor.is_checkpointed(request.ID):
            self._checks.count("renewal of a checkpointed lease")
        if self._node.up and not self._node.member.is_leader:
            self._checks.count("renewal through a follower")

    def check_response(self, response: rpc_pb2.LeaseKeepAliveResponse) -> None:
        lease = response.ID
        ends = self._checks.lease_ends
        sent, sent_at = self._pending.popleft()
        if sent != lease:
            raise Violation(f"the renewal of lease {sent} was answered with lease {lease}")
        if response.TTL > 0:
            self._checks.count("renewal")
            # The renewal happened after it was sent, so the lease lasts at least a TTL from then.
            ends[lease] = max(ends[lease], sent_at + response.TTL)
        elif self._node.loop.now < ends.get(lease, 0.0) - 1.5 * self._node.around.tick_s:
            raise Violation(f"lease {lease} was granted and is not there")


class WatchOracle:
    """Checks a watch stream, by passing each response to the oracle of its watch."""

    def __init__(self, client: str, node: Node, checks: Checks) -> None:
        self._client = client
        self._node = node
        self._checks = checks
        self._pending: deque[rpc_pb2.WatchCreateRequest] = deque()
        self._live: dict[int, _SingleWatchOracle] = {}
        self._cancelled: set[int] = set()

    def sent(self, request: rpc_pb2.WatchRequest) -> None:
        if request.HasField("create_request"):
            self._pending.append(request.create_request)
        elif request.HasField("cancel_request"):
            self._cancelled.add(request.cancel_request.watch_id)

    def check_response(self, response: rpc_pb2.WatchResponse) -> None:
        watch_id = response.watch_id
        if response.created and self._pending:
            create = self._pending.popleft()
            if response.canceled and create.start_revision < 0:
                return
            self._live[watch_id] = _SingleWatchOracle(
                self._client, self._node, self._checks, create
            )
        if response.canceled and not response.compact_revision and watch_id in self._cancelled:
            self._cancelled.remove(watch_id)
        elif watch_id in self._live:
            self._live[watch_id].check_response(response)
        elif watch_id == -1:  # This is progress for the whole stream.
            for watch in self._live.values():
                watch.check_response(response)
        else:
            raise Violation(f"the watch of {self._client} is not open, and got {response}")
        if response.canceled:
            self._live.pop(watch_id, None)


class _SingleWatchOracle:
    """Checks one watch: no event may be missing, repeated or out of order.

    Only compacted events may be missing, and then the watch must be cancelled.
    """

    def __init__(
        self, client: str, node: Node, checks: Checks, create: rpc_pb2.WatchCreateRequest
    ) -> None:
        self._label = f"the watch of {client}"
        self._node = node
        self._checks = checks
        self._last_event = 0
        self._create = create
        self._end = create.range_end or create.key + b"\0"
        self._next = create.start_revision

    def check_response(self, response: rpc_pb2.WatchResponse) -> None:
        checks = self._checks
        revision = response.header.revision
        if response.canceled:
            if not self._next < response.compact_revision <= checks.compacted:
                raise Violation(f"{self._label} at {self._next} was cancelled: {response}")
            checks.count("watch overtaken by compaction")
        elif response.created:
            self._next = self._next or revision + 1
        elif response.events:
            last = response.events[-1].kv.mod_revision
            self._compare(last, response.events)
            self._next = last + 1
            self._last_event = last
            checks.count("filtered watch" if self._create.filters else "watch response")
        else:  # a progress notification: all events up to this revision must have been sent
            if revision < self._last_event:
                raise Violation(f"{self._label} got progress {revision} after {self._last_event}")
            self._compare(revision, ())
            self._next = max(self._next, revision + 1)
            checks.count("watch progress")

    def _compare(self, last: int, events: Any) -> None:
        create = self._create
        expected = [
            (kind, key, revision)
            for revision, all_events in self._checks.events_between(self._next, last + 1)
            for kind, key, *_ in all_events
            if create.key <= key < self._end and kind not in create.filters
        ]
        found = [(event.type, event.kv.key, event.kv.mod_revision) for event in events]
        if found != expected:
            raise Violation(
                f"{self._label} on {self._node.name} waits for {self._next} and got {found},"
                f" instead of {expected}"
            )
        for event in events:
            self._check_values(event)

    def _check_values(self, event: Event) -> None:
        """Compare an event's value and previous value with the reference history."""
        checks = self._checks
        key = event.kv.key
        revision = event.kv.mod_revision
        if event.type == Event.PUT and event.kv != checks.value_at(key, revision):
            raise Violation(f"{self._label} got {event}")
        before = checks.value_at(key, revision - 1) if self._create.prev_kv else None
        prev_kv = event.prev_kv if event.HasField("prev_kv") else None
        if prev_kv != before and (prev_kv or revision - 1 >= checks.compacted):
            raise Violation(f"{self._label} got {event}, and before it was {before}")
