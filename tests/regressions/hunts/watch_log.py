"""Records writes and watch responses for the watch checker."""

from collections.abc import Iterable
from typing import Any, Final

from jepsen.checkers import watch
from jepsen.client import Client
from jepsen.history import Op, Outcome
from tests.harness.processes import WatchCall

VALUE: Final = b"v"
MAX_TEXT_LENGTH = 300
"""Maximum length of a finding's text, in characters: values may be long."""


class WatchLog:
    """Writes and watches of one try. Times are left out: the watch checker does not need them."""

    def __init__(self, *, overtaken: bool = False) -> None:
        """If `overtaken`, a compaction may cancel watches. Any other cancellation is a finding."""
        self._overtaken = overtaken
        self._canceled = ""
        self._ops: list[Op] = []
        self._shown: dict[tuple[int, int], list[Any]] = {}

    def wrote(self, kind: str, key: bytes, revision: int, value: bytes = b"") -> int:
        """Record an acknowledged ``put`` or ``delete``; return its revision."""
        text = value.decode("latin-1") if kind == "put" else None
        op = Op(0, "watch", kind, key.decode("latin-1"), text, 0, 0, Outcome.OK, True, revision)
        self._ops.append(op)
        return revision

    def wrote_many(self, keys: Iterable[bytes], revisions: Iterable[int], value: bytes) -> int:
        """Record many puts; return the last revision."""
        pairs = zip(keys, revisions, strict=True)
        return max(self.wrote("put", key, revision, value) for key, revision in pairs)

    def watches(self, call: WatchCall, watch_id: int, prefix: bytes, start_revision: int) -> None:
        """Record that a watch was created."""
        responses: list[Any] = []
        self._shown[id(call), watch_id] = responses
        client = len(self._ops) + 1
        key = prefix.decode("latin-1")
        outcome = Outcome.OK
        op = Op(client, "watch", "watch", key, [start_revision], 0, 0, outcome, responses)
        self._ops.append(op)

    def note_response(self, call: WatchCall, response: Any) -> None:
        """Record a response. Progress for a whole stream counts for each of its watches."""
        if response.canceled and not (self._overtaken and response.compact_revision):
            self._canceled = self._canceled or (
                f"a watch was canceled: {response.cancel_reason or 'without a reason'},"
                f" compact revision {response.compact_revision}"
            )
        events = [_event(event) for event in response.events]
        if not events and (response.canceled or response.created):
            return
        for (owner, watch_id), responses in self._shown.items():
            if owner == id(call) and response.watch_id in (watch_id, -1):
                responses.append([response.header.revision, events])

    def first_finding(self) -> str:
        verdict = watch.check(self._ops)
        if not verdict.findings:
            return self._canceled
        text = f"{verdict.findings[0].kind}: {verdict.findings[0].text}"
        count = max(verdict.found, len(verdict.findings))
        more = f" (and {count - 1} more)" if count > 1 else ""
        return f"{text[:MAX_TEXT_LENGTH]}{more}"


def _event(event: Any) -> list[Any]:
    key = event.kv.key.decode("latin-1")
    if event.type:
        return [event.kv.mod_revision, "DELETE", key, None, 0, 0, None]
    value = event.kv.value.decode("latin-1")
    kv = event.kv
    return [kv.mod_revision, "PUT", key, value, kv.version, kv.create_revision, None]


def put(log: WatchLog, client: Client, key: bytes, value: bytes = VALUE) -> int:
    """Put a key and record it; return the revision."""
    return log.wrote("put", key, client.put(key, value).header.revision, value)


def read_until(
    log: WatchLog, call: WatchCall, created: Any, prefix: bytes, start: int, revision: int
) -> None:
    """Record what a new watch shows until an event at `revision` or later, or a cancellation."""
    log.watches(call, created.watch_id, prefix, start)
    log.note_response(call, created)
    if created.canceled:
        return
    while True:
        response = call.next()
        log.note_response(call, response)
        if response.canceled or any(e.kv.mod_revision >= revision for e in response.events):
            return
