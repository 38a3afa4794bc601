"""Watches in an episode. Each must get exactly the model's events, also across a fault."""

from __future__ import annotations

import queue
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn

from jepsen.chaos.client import PROGRESS
from jepsen.chaos.faults.base import runs_kvstore
from jepsen.checkers.model import contains
from jepsen.checkers.requests import difference, to_json
from jepsen.episodes import outcomes
from jepsen.episodes.model import access
from jepsen.episodes.outcomes import Stopped, Violation
from jepsen.episodes.session import Session, denials
from jepsen.episodes.transport import CALL_S, Route, WatchStream
from kvstore.api import errors
from kvstore.api.errors import Status
from kvstore.pb.kv_pb2 import Event
from kvstore.pb.rpc_pb2 import WatchCreateRequest, WatchRequest
from kvstore.testing.access.security import ROOT

RPC: Final = "Watch/Watch"
_POLL_S: Final = 0.1
_ASK_AFTER_S: Final = 1.0
"""How long events may be missing before the stream is asked for its progress, which proves it."""
_ALL_WATCHES: Final = -1
"""The watch ID in the answer to a progress request, and in a refusal."""


@dataclass(slots=True)
class _Watch:
    """One watch.

    Attributes:
        first: the first revision that it must see.
        is_compacted: `first` was compacted when the watch began, so it must be cancelled.
        due: the events that have happened, and that it has not got yet.
        seen: how many of the store's events `due` has taken into account.
        reached: the revision up to which the server has shown that the watch is complete.
        last_header: the header's revision in its last response with events.
    """

    request: WatchCreateRequest
    first: int
    is_compacted: bool
    due: list[Event] = field(default_factory=list)
    seen: int = 0
    reached: int = 0
    last_header: int = 0
    is_cancelling: bool = False

    def wants(self, event: Event) -> bool:
        request, kv = self.request, event.kv
        is_in_range = contains(request.key or b"\0", request.range_end, kv.key)
        is_filtered = int(event.type) in request.filters  # NOPUT is PUT's number, and so on
        return is_in_range and kv.mod_revision >= self.first and not is_filtered


class Watches:
    """The watches of one stream. Its methods raise `Violation` or `Unanswered`."""

    def __init__(
        self,
        session: Session,
        member: int,
        caller: str = ROOT,
        *,
        token: str = "",
        as_json: bool = False,
    ) -> None:
        """See `Session.call` for the arguments."""
        if caller:  # a stream keeps its token, so this call replaces a stale one first
            session.call(member, "KV/Range", {"key": b"a", "count_only": True}, caller=caller)
            token = session.token(member, caller)
        self._route = Route(session.cluster, member, token, as_json)
        self._session = session
        self._caller = caller
        self._process = session.cluster.members[member].process
        self._stream: WatchStream | None = None
        self._watches: dict[int, _Watch] = {}
        self._used_ids: set[int] = set()
        self._creating: WatchCreateRequest | None = None

    def create(self, **fields: Any) -> str:
        """Create a watch, and return a line that describes it."""
        self._session.catch_up(self._route.member)
        self._creating = create = WatchCreateRequest(**fields)
        request = WatchRequest(create_request=create)
        if self._stream is None:
            self._stream = WatchStream(self._route, request)
        else:
            self._stream.send(request)
        self._receive_until(lambda: self._creating is None, "was not confirmed")
        self._session.tally.served[RPC] += 1
        return self._describe(create)

    def await_events(self) -> None:
        """Wait until every watch has all its events, or check what came before a restart."""
        self._receive_until(lambda: not self._waiting(), "did not get all its events")

    def cancel(self) -> None:
        """Cancel the watches. The confirmation comes after any event that is too many."""
        if self._stream is not None and not self._route.as_json:
            for watch_id, watch in self._watches.items():
                watch.is_cancelling = True
                self._stream.send(WatchRequest(cancel_request={"watch_id": watch_id}))
            self._receive_until(lambda: not self._watches, "was not cancelled")

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()

    def _waiting(self) -> list[_Watch]:
        events = self._session.state.store.events
        for watch in self._watches.values():
            watch.due += filter(watch.wants, events[watch.seen :])
            watch.seen = len(events)
        return [watch for watch in self._watches.values() if watch.due or watch.is_compacted]

    def _receive_until(self, is_done: Callable[[], bool], otherwise: str) -> None:
        assert self._stream is not None
        began = time.monotonic()
        while not (is_done() and self._stream.responses.empty()):
            if self._session.stop.is_set():
                raise Stopped
            try:
                self._take(self._stream.responses.get(timeout=_POLL_S))
            except queue.Empty:
                if time.monotonic() - began > _ASK_AFTER_S:
                    self._stream.send(PROGRESS)
            if time.monotonic() - began > CALL_S and not is_done():
                self._session.give_up(RPC, f"{self._describe(self._awaited())} {otherwise}")

    def _awaited(self) -> WatchCreateRequest:
        requests = [watch.request for watch in (*self._waiting(), *self._watches.values())]
        return self._creating or next(iter(requests), WatchCreateRequest())

    def _take(self, response: Any) -> None:
        self._waiting()
        if isinstance(response, Status):
            self._take_end(response)
        elif response.created:
            self._take_creation(response)
        elif response.watch_id == _ALL_WATCHES and not response.events:
            for watch in self._watches.values():
                self._take_progress(watch, response.header.revision)
        elif response.watch_id not in self._watches:
            text = f"got a response for the unknown watch {response.watch_id}"
            self._fail(outcomes.WRONG_ANSWER, self._awaited(), text)
        elif response.canceled:
            self._take_cancellation(self._watches.pop(response.watch_id), response)
        elif response.events:
            self._take_events(self._watches[response.watch_id], response)
        else:
            self._take_progress(self._watches[response.watch_id], response.header.revision)

    def _has_restarted(self) -> bool:
        return self._session.cluster.members[self._route.member].process is not self._process or (
            self._route.member not in self._session.present
        )

    def _take_end(self, status: Status) -> None:
        if not self._has_restarted():
            text = f'ended with {status.code.name} "{status.message}"'
            self._session.give_up(RPC, f"{self._describe(self._awaited())} {text}")
        self._watches.clear()

    def _take_creation(self, response: Any) -> None:
        request, state = self._creating, self._session.state
        if request is None:
            self._fail(outcomes.WRONG_ANSWER, self._awaited(), "was confirmed twice")
        self._creating = None
        is_allowed = access.is_allowed(state, self._caller, RPC, request)
        reasons = {
            errors.WATCH_RANGE_EMPTY: b"\0" < request.range_end <= request.key,
            errors.WATCH_DUPLICATE_ID: request.watch_id and request.watch_id in self._watches,
            errors.COMPACTED.message: request.start_revision < 0,
        }
        due = tuple(reason for reason, applies in reasons.items() if applies)
        if response.canceled:
            if is_allowed and self._session.has_stale_token(self._caller, response.cancel_reason):
                text = f'was refused with "{response.cancel_reason}"'
                self._session.give_up(RPC, f"{self._describe(request)} {text}")
            possible = due + denials(self._route, RPC) * (not is_allowed)
            if request.watch_id in self._used_ids:  # a compacted watch may keep its ID (WCH-16)
                possible += (errors.WATCH_DUPLICATE_ID,)
            if not response.cancel_reason.endswith(possible):
                text = f'was refused with "{response.cancel_reason}"'
                self._fail(outcomes.WRONGLY_REFUSED, request, text)
            if response.watch_id != _ALL_WATCHES:  # a client would end the watch with that ID
                text = f"was refused under the watch ID {response.watch_id}"
                self._fail(outcomes.WRONG_ANSWER, request, text)
            return
        if is_allowed is False:
            self._fail(
                outcomes.WRONGLY_ACCEPTED, request, "was served although it lacks permission"
            )
        if due:
            self._fail(outcomes.WRONGLY_ACCEPTED, request, f'was not refused with "{due[0]}"')
        if response.watch_id in self._watches or request.watch_id not in (0, response.watch_id):
            self._fail(outcomes.WRONG_ANSWER, request, f"got the watch ID {response.watch_id}")
        if response.header.revision != state.store.revision:
            text = f"began at revision {response.header.revision}, not {state.store.revision}"
            self._fail(outcomes.WRONG_ANSWER, request, text)
        first = request.start_revision or state.store.revision + 1
        is_compacted = first < state.store.compact_revision
        self._watches[response.watch_id] = _Watch(request, first, is_compacted)
        self._used_ids.add(response.watch_id)

    def _take_events(self, watch: _Watch, response: Any) -> None:
        if watch.is_compacted:
            self._fail(outcomes.WRONG_ANSWER, watch.request, "got events of a compacted history")
        compact_revision = self._session.state.store.compact_revision
        for event, due in zip(response.events, [*watch.due, None], strict=False):
            if event == due and watch.request.prev_kv:
                continue
            if due is None or _name(event) != _name(due):
                instead = f"instead of {_name(due)}" if due else "which it must not get"
                self._fail(
                    outcomes.WRONG_ANSWER,
                    watch.request,
                    f"got {_name(event)}, {instead}",
                    due or event,
                )
            expected = to_json(due, keys_only=False)
            is_gone = due.kv.mod_revision <= compact_revision and not event.HasField("prev_kv")
            if is_gone or not watch.request.prev_kv:  # WCH-28
                expected.pop("prev_kv", None)
            if (got := to_json(event, keys_only=False)) != expected:
                text = f"{difference(got, expected, 'event')}, in {_name(due)}"
                self._fail(outcomes.WRONG_ANSWER, watch.request, text, due)
        del watch.due[: len(response.events)]
        watch.reached = response.events[-1].kv.mod_revision
        is_fragment = response.fragment and watch.request.fragment
        if watch.due and watch.due[0].kv.mod_revision == watch.reached and not is_fragment:
            text = f"got only a part of revision {watch.reached}, without {_name(watch.due[0])}"
            self._fail(outcomes.WRONG_ANSWER, watch.request, text, watch.due[0])
        if not is_fragment:
            self._check_header(watch, response.header.revision)

    def _check_header(self, watch: _Watch, revision: int) -> None:
        """Check the header of a response with events, from which some clients resume (WCH-24)."""
        problem = ""
        if revision < watch.reached:
            problem = f"before its last event, at revision {watch.reached}"
        elif revision > self._session.state.store.revision:
            problem = "which does not exist"
        elif runs_kvstore(self._session.cluster):  # the parts of etcd's backlogs share a header
            if watch.due and watch.due[0].kv.mod_revision <= revision:
                problem = f"without {_name(watch.due[0])}"
            elif revision <= watch.last_header:
                problem = f"after events with {watch.last_header}"
        if problem:
            text = f"got events with the header revision {revision}, {problem}"
            self._fail(outcomes.WRONG_ANSWER, watch.request, text)
        watch.last_header = revision

    def _take_progress(self, watch: _Watch, revision: int) -> None:
        problem = ""
        if watch.due and watch.due[0].kv.mod_revision <= revision:
            problem = f"without {_name(watch.due[0])}"
        elif revision < watch.reached:
            problem = f"after revision {watch.reached}"
        elif revision < watch.request.start_revision - 1:  # WCH-35
            problem = "before its start"
        elif revision > self._session.state.store.revision:
            problem = "which does not exist"
        if problem:
            text = f"was told of progress to revision {revision}, {problem}"
            self._fail(outcomes.WRONG_ANSWER, watch.request, text, next(iter(watch.due), None))
        watch.reached = revision

    def _take_cancellation(self, watch: _Watch, response: Any) -> None:
        # A member that lags may cancel a watch that has missed no event, but was not told so.
        compact_revision = self._session.state.store.compact_revision
        is_overtaken = watch.first < response.compact_revision <= compact_revision
        if not (is_overtaken or watch.is_cancelling or self._has_restarted()):
            why = response.cancel_reason or f"compact revision {response.compact_revision}"
            self._fail(outcomes.WRONGLY_REFUSED, watch.request, f"was cancelled ({why})")

    def _describe(self, request: WatchCreateRequest) -> str:
        return self._session.describe(self._route, RPC, request, self._caller)

    def _fail(
        self, kind: str, request: WatchCreateRequest, text: str, event: Event | None = None
    ) -> NoReturn:
        """Raise a `Violation`. `event`: the one that is missing or wrong, if it is about one."""
        subjects = {event.kv.key} if event else self._session.subjects_of(request, self._caller)
        raise Violation(kind, f"{self._describe(request)} {text}", RPC, subjects)


def _name(event: Event) -> str:
    action = "the deletion" if event.type == Event.DELETE else "the put"
    return (
        f"{action} of {event.kv.key[:40].decode('latin-1')!r} at revision {event.kv.mod_revision}"
    )
