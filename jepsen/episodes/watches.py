"""Checks the watches of an episode. Each must get exactly the model's events, also across a fault.

The model lists every event of the store. Each watch has a queue of the events that it still
expects, and each event from the server must match the head of that queue. Responses are checked
only while a method of `Watches` waits. The episode sends nothing meanwhile, so the model is fixed.
"""

import queue
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn

from jepsen.checkers.requests import difference, to_json
from jepsen.episodes import outcomes
from jepsen.episodes.outcomes import Stopped, Violation
from jepsen.episodes.session import Session, denials
from jepsen.episodes.transport import CALL_S, Route, WatchStream
from jepsen.model import access
from jepsen.model.kv import contains
from jepsen.rounds.client import PROGRESS
from kvstore.api import errors
from kvstore.api.errors import Status
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.pb.kv_pb2 import Event
from kvstore.pb.rpc_pb2 import WatchCreateRequest, WatchRequest

RPC: Final = "Watch/Watch"
_POLL_S: Final = 0.1
_ASK_AFTER_S: Final = 1.0
"""Time to wait before requesting progress. Progress past a missing event proves that it is lost."""
_NO_WATCH_ID: Final = -1
"""The watch ID in a refusal, and in the answer to a progress request, which is for all watches."""


@dataclass(slots=True)
class _Watch:
    """One watch that the server has confirmed.

    Attributes:
        first_revision: the first revision whose events it must get.
        is_compacted: whether `first_revision` was already compacted, so the server must cancel it.
        expected: the events that have happened and that it has not received yet, oldest first.
        events_examined: how many of the model's events `expect_new` has looked at.
        complete_revision: the revision up to which the server has shown the watch to be complete.
        last_header_revision: the header's revision in its last response with events.
        is_cancelling: whether the episode has asked the server to cancel it.
        has_lost_right: whether its caller has lacked the permission at some time. The server may
            cancel it then, unless a snapshot has hidden that time from the member.
        denied_from: while its caller lacks the permission, the number of the model's events from
            before that. The server must cancel it, and send none of the later ones (WCH-52).
    """

    request: WatchCreateRequest
    first_revision: int
    is_compacted: bool
    expected: list[Event] = field(default_factory=list)
    events_examined: int = 0
    complete_revision: int = 0
    last_header_revision: int = 0
    is_cancelling: bool = False
    has_lost_right: bool = False
    denied_from: int | None = None

    @property
    def is_incomplete(self) -> bool:
        """Whether the server still owes it an event or a cancellation."""
        return bool(self.expected) or self.is_compacted or self.denied_from is not None

    def expect_new(self, model_events: Sequence[Event]) -> None:
        """Add to `expected` the matching events that have happened since the last call."""
        new_events = model_events[self.events_examined : self.denied_from]
        self.expected.extend(event for event in new_events if self._matches(event))
        self.events_examined += len(new_events)

    def misses_event_up_to(self, revision: int) -> bool:
        return bool(self.expected) and self.expected[0].kv.mod_revision <= revision

    def _matches(self, event: Event) -> bool:
        is_in_range = contains(self.request.key or b"\0", self.request.range_end, event.kv.key)
        # The filters NOPUT and NODELETE have the same numbers as the types PUT and DELETE.
        is_filtered = int(event.type) in self.request.filters
        return is_in_range and event.kv.mod_revision >= self.first_revision and not is_filtered


class Watches:
    """The watches of one stream.

    Its methods raise `Violation` for a wrong response, and `Unanswered` if none comes in time.
    """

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
        """The member's process when the stream began, by which a restart shows."""
        self._stream: WatchStream | None = None
        self._watches: dict[int, _Watch] = {}
        self._used_ids: set[int] = set()
        """The ID of every watch that the stream has had."""
        self._unconfirmed: WatchCreateRequest | None = None
        """The create request that awaits its answer."""
        self._is_logged_in = bool(caller) and session.state.auth.enabled
        self._user = session.state.auth.users.get(caller)
        """The model replaces this object when the user gets a new password."""
        self._has_needed_login = False
        """Whether authentication has been on without a valid login, so the stream may end."""
        if is_kvstore(session.cluster.program):  # etcd checks only new watches
            session.on_auth_call.append(self._note_rights)

    def create(self, **fields: Any) -> str:
        """Create a watch, and return a line that describes it."""
        self._session.catch_up(self._route.member)
        create = WatchCreateRequest(**fields)
        self._unconfirmed = create
        request = WatchRequest(create_request=create)
        if self._stream is None:
            self._stream = WatchStream(self._route, request)
        else:
            self._stream.send(request)
        self._receive_until(lambda: self._unconfirmed is None, "was not confirmed")
        self._session.tally.served[RPC] += 1
        return self._describe(create)

    def await_events(self) -> None:
        """Wait until every watch has all its events, or until a restart has ended the stream."""
        self._receive_until(lambda: not self._incomplete_watches(), "did not get all its events")

    def cancel(self) -> None:
        """Cancel the watches. This exposes surplus events, which come before the confirmation."""
        if self._stream is not None and not self._route.as_json:
            for watch_id, watch in self._watches.items():
                watch.is_cancelling = True
                self._stream.send(WatchRequest(cancel_request={"watch_id": watch_id}))
            self._receive_until(lambda: not self._watches, "was not cancelled")

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()
        if self._note_rights in self._session.on_auth_call:
            self._session.on_auth_call.remove(self._note_rights)

    def _note_rights(self) -> None:
        state = self._session.state
        if not state.auth.enabled:
            self._is_logged_in = False
        elif not self._is_logged_in:
            self._has_needed_login = True
        is_logged_out = self._is_logged_in and self._has_lost_password()
        self._has_needed_login |= is_logged_out
        for watch in self._watches.values():
            if not is_logged_out and self._is_allowed(watch.request) is not False:
                watch.denied_from = None
            elif watch.denied_from is None:
                watch.has_lost_right = True
                watch.denied_from = len(state.store.events)

    def _has_lost_password(self) -> bool:
        return self._session.state.auth.users.get(self._caller) is not self._user

    def _incomplete_watches(self) -> list[_Watch]:
        return [watch for watch in self._watches.values() if watch.is_incomplete]

    def _receive_until(self, is_done: Callable[[], bool], timeout_text: str) -> None:
        """Check responses until `is_done` holds and none is left in the queue."""
        assert self._stream is not None
        for watch in self._watches.values():
            watch.expect_new(self._session.state.store.events)
        began = time.monotonic()
        while not (is_done() and self._stream.responses.empty()):
            if self._session.stop.is_set():
                raise Stopped
            try:
                self._on_response(self._stream.responses.get(timeout=_POLL_S))
            except queue.Empty:
                if time.monotonic() - began > _ASK_AFTER_S:
                    self._stream.send(PROGRESS)
            if time.monotonic() - began > CALL_S and not is_done():
                self._give_up(self._request_to_report(), timeout_text)

    def _request_to_report(self) -> WatchCreateRequest:
        """Return the request to name in a problem of the whole stream, at best an awaited one."""
        if self._unconfirmed is not None:
            return self._unconfirmed
        watches = self._incomplete_watches() or list(self._watches.values())
        return watches[0].request if watches else WatchCreateRequest()

    def _on_response(self, response: Any) -> None:
        if isinstance(response, Status):
            self._on_end_of_stream(response)
        elif response.created:
            self._on_creation(response)
        elif response.watch_id == _NO_WATCH_ID and not response.events:
            for watch in self._watches.values():
                self._on_progress(watch, response.header.revision)
        elif response.watch_id not in self._watches:
            text = f"got a response for the unknown watch {response.watch_id}"
            self._fail(outcomes.WRONG_ANSWER, self._request_to_report(), text)
        elif response.canceled:
            self._on_cancellation(self._watches.pop(response.watch_id), response)
        elif response.events:
            self._on_events(self._watches[response.watch_id], response)
        else:
            self._on_progress(self._watches[response.watch_id], response.header.revision)

    def _has_lost_member(self) -> bool:
        """Return whether the stream's member has restarted, or is down or cut off."""
        member = self._route.member
        has_restarted = self._session.cluster.members[member].process is not self._process
        return has_restarted or member not in self._session.present

    def _on_end_of_stream(self, status: Status) -> None:
        if not (self._has_lost_member() or self._has_needed_login):
            text = f'ended with {status.code.name} "{status.message}"'
            self._give_up(self._request_to_report(), text)
        self._watches.clear()

    def _on_creation(self, response: Any) -> None:
        """Check the answer to a create request, which either confirms or refuses the watch."""
        request = self._unconfirmed
        if request is None:
            self._fail(outcomes.WRONG_ANSWER, self._request_to_report(), "was confirmed twice")
        self._unconfirmed = None
        if response.canceled:
            self._check_refusal(request, response)
            return
        self._check_confirmation(request, response)
        store = self._session.state.store
        first_revision = request.start_revision or store.revision + 1
        is_compacted = first_revision < store.compact_revision
        watch = _Watch(request, first_revision, is_compacted)
        watch.expect_new(store.events)
        self._watches[response.watch_id] = watch
        self._used_ids.add(response.watch_id)

    def _is_allowed(self, request: WatchCreateRequest) -> bool | None:
        """Return whether the caller has the permission, or None if the API leaves that open."""
        return access.is_allowed(self._session.state, self._caller, RPC, request)

    def _reasons_to_refuse(self, request: WatchCreateRequest) -> list[str]:
        """Return the errors that make a request invalid, whoever sends it."""
        reasons = []
        if b"\0" < request.range_end <= request.key:
            reasons.append(errors.WATCH_RANGE_EMPTY)
        if request.watch_id and request.watch_id in self._watches:
            reasons.append(errors.WATCH_DUPLICATE_ID)
        if request.start_revision < 0:
            reasons.append(errors.COMPACTED.message)
        return reasons

    def _check_refusal(self, request: WatchCreateRequest, response: Any) -> None:
        is_allowed = self._is_allowed(request)
        text = f'was refused with "{response.cancel_reason}"'
        if is_allowed and self._session.has_stale_token(self._caller, response.cancel_reason):
            self._give_up(request, text)
        valid_reasons = self._reasons_to_refuse(request)
        if not is_allowed:
            valid_reasons.extend(denials(self._route, RPC))
        if request.watch_id in self._used_ids:  # a compacted watch may keep its ID (WCH-16)
            valid_reasons.append(errors.WATCH_DUPLICATE_ID)
        if not response.cancel_reason.endswith(tuple(valid_reasons)):
            self._fail(outcomes.WRONGLY_REFUSED, request, text)
        if response.watch_id != _NO_WATCH_ID:  # a client would end the watch with that ID
            text = f"was refused under the watch ID {response.watch_id}"
            self._fail(outcomes.WRONG_ANSWER, request, text)

    def _check_confirmation(self, request: WatchCreateRequest, response: Any) -> None:
        if self._is_allowed(request) is False:
            text = "was served although it lacks permission"
            self._fail(outcomes.WRONGLY_ACCEPTED, request, text)
        if reasons := self._reasons_to_refuse(request):
            self._fail(outcomes.WRONGLY_ACCEPTED, request, f'was not refused with "{reasons[0]}"')
        if response.watch_id in self._watches or request.watch_id not in (0, response.watch_id):
            self._fail(outcomes.WRONG_ANSWER, request, f"got the watch ID {response.watch_id}")
        revision = self._session.state.store.revision
        if response.header.revision != revision:
            text = f"began at revision {response.header.revision}, not {revision}"
            self._fail(outcomes.WRONG_ANSWER, request, text)

    def _on_events(self, watch: _Watch, response: Any) -> None:
        if watch.is_compacted:
            self._fail(outcomes.WRONG_ANSWER, watch.request, "got events of a compacted history")
        for event, expected in zip(response.events, watch.expected, strict=False):
            self._check_event(watch.request, event, expected)
        if surplus := response.events[len(watch.expected) :]:
            text = f"got {_name(surplus[0])}, which it must not get"
            self._fail(outcomes.WRONG_ANSWER, watch.request, text, surplus[0])
        del watch.expected[: len(response.events)]
        revision = response.events[-1].kv.mod_revision
        watch.complete_revision = revision
        if response.fragment and watch.request.fragment:
            return  # only a fragment may end within a revision
        if watch.expected and watch.expected[0].kv.mod_revision == revision:
            text = f"got only a part of revision {revision}, without {_name(watch.expected[0])}"
            self._fail(outcomes.WRONG_ANSWER, watch.request, text, watch.expected[0])
        self._check_header(watch, response.header.revision)

    def _check_event(self, request: WatchCreateRequest, event: Event, expected: Event) -> None:
        """Compare an event with the model's, which has a `prev_kv` even if none was requested."""
        if request.prev_kv and event == expected:
            return
        if _name(event) != _name(expected):
            text = f"got {_name(event)}, instead of {_name(expected)}"
            self._fail(outcomes.WRONG_ANSWER, request, text, expected)
        fields = to_json(event, keys_only=False)
        expected_fields = to_json(expected, keys_only=False)
        # A compaction may have removed the previous value (WCH-28).
        may_lack_previous = expected.kv.mod_revision <= self._session.state.store.compact_revision
        if not request.prev_kv or (may_lack_previous and not event.HasField("prev_kv")):
            expected_fields.pop("prev_kv", None)
        if fields != expected_fields:
            text = f"{difference(fields, expected_fields, 'event')}, in {_name(expected)}"
            self._fail(outcomes.WRONG_ANSWER, request, text, expected)

    def _check_header(self, watch: _Watch, revision: int) -> None:
        """Check the header of a response with events, from which some clients resume (WCH-24)."""
        problem = ""
        if revision < watch.complete_revision:
            problem = f"before its last event, at revision {watch.complete_revision}"
        elif revision > self._session.state.store.revision:
            problem = "which does not exist"
        elif is_kvstore(self._session.cluster.program):  # etcd repeats a header in a backlog
            if watch.misses_event_up_to(revision):
                problem = f"without {_name(watch.expected[0])}"
            elif revision <= watch.last_header_revision:
                problem = f"after events with {watch.last_header_revision}"
        if problem:
            text = f"got events with the header revision {revision}, {problem}"
            self._fail(outcomes.WRONG_ANSWER, watch.request, text)
        watch.last_header_revision = revision

    def _on_progress(self, watch: _Watch, revision: int) -> None:
        """Check the server's claim that the watch has received all events up to `revision`."""
        problem = ""
        if watch.misses_event_up_to(revision):
            problem = f"without {_name(watch.expected[0])}"
        elif revision < watch.complete_revision:
            problem = f"after revision {watch.complete_revision}"
        elif revision < watch.request.start_revision - 1:  # WCH-35
            problem = "before its start"
        elif revision > self._session.state.store.revision:
            problem = "which does not exist"
        if problem:
            text = f"was told of progress to revision {revision}, {problem}"
            next_event = watch.expected[0] if watch.expected else None
            self._fail(outcomes.WRONG_ANSWER, watch.request, text, next_event)
        watch.complete_revision = revision

    def _on_cancellation(self, watch: _Watch, response: Any) -> None:
        # A member that lags may cancel a watch after a compaction, even if it has missed no event.
        compact_revision = self._session.state.store.compact_revision
        is_overtaken = watch.first_revision < response.compact_revision <= compact_revision
        is_denied = response.cancel_reason.endswith(errors.PERMISSION_DENIED.message)
        if self._has_lost_password():
            is_denied |= response.cancel_reason.endswith(errors.INVALID_AUTH_TOKEN.message)
        is_revoked = is_denied and (watch.has_lost_right or self._has_needed_login)
        if not (is_overtaken or is_revoked or watch.is_cancelling or self._has_lost_member()):
            why = response.cancel_reason or f"compact revision {response.compact_revision}"
            self._fail(outcomes.WRONGLY_REFUSED, watch.request, f"was cancelled ({why})")

    def _give_up(self, request: WatchCreateRequest, text: str) -> NoReturn:
        """End the episode for lack of an answer; see `Session.give_up`."""
        self._session.give_up(RPC, f"{self._describe(request)} {text}")

    def _describe(self, request: WatchCreateRequest) -> str:
        return self._session.describe(self._route, RPC, request, self._caller)

    def _fail(
        self, kind: str, request: WatchCreateRequest, text: str, event: Event | None = None
    ) -> NoReturn:
        """Raise a `Violation`. Pass `event` if a missing or wrong event is the cause."""
        subjects = {event.kv.key} if event else self._session.subjects_of(request, self._caller)
        raise Violation(kind, f"{self._describe(request)} {text}", RPC, subjects)


def _name(event: Event) -> str:
    action = "the deletion" if event.type == Event.DELETE else "the put"
    key = event.kv.key[:40].decode("latin-1")
    return f"{action} of {key!r} at revision {event.kv.mod_revision}"
