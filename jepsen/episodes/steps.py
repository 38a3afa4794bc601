"""The steps of an episode, and the choice of those that a finding shows.

A finding's *subjects* are the keys, users, roles and leases about which the server is wrong. The
steps that concern them show its cause, however early in the set-up they came.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message

from jepsen.model.kv import contains
from kvstore.pb import rpc_pb2
from kvstore.text.words import count

SHOWN: Final = 24
"""Most steps in a finding."""
_SHOWN_OF_SET_UP: Final = 4
_NAMED: Final = 3
"""Most subjects that a finding names."""

Subject = bytes | str | int
"""A key, the name of a user or role, or the ID of a lease or member."""

_NAMING_FIELDS: Final = ("key", "name", "user", "role", "ID", "lease")
_LINKS: Final = (
    (rpc_pb2.PutRequest, "key", "lease"),
    (rpc_pb2.AuthUserGrantRoleRequest, "user", "role"),
)
"""Requests after which whatever happens to their second field also concerns their first."""


@dataclass(frozen=True, slots=True)
class Sent:
    """A request other than an answered read."""

    text: str
    request: Message
    is_refused: bool

    def __str__(self) -> str:
        return self.text


Step = Sent | str
"""A string describes a fault, or another event that may concern every subject."""


class Excerpt(NamedTuple):
    title: str
    lines: list[str]


def named_in(request: Message) -> set[Subject]:
    """Return the subjects of a request."""
    values = (getattr(part, name, 0) for part in _parts(request) for name in _NAMING_FIELDS)
    return {value for value in values if value}


def differing(got: Message, expected: Message) -> set[Subject]:
    """Return the subjects of the listed items in which two responses differ."""
    first = Counter(_items(got))
    second = Counter(_items(expected))
    return {subject for subject, _ in (first - second) + (second - first)}


def excerpt(steps: Sequence[Step], focus: int | None, subjects: Iterable[Subject]) -> Excerpt:
    """Choose the steps for a finding. `focus`: where the set-up has ended, if it has."""
    if focus is None:
        focus = max(len(steps) - _SHOWN_OF_SET_UP, 0)
    named = sorted(subjects, key=repr)
    linked = _with_linked(steps, set(named))
    if not any(isinstance(step, Sent) and _concerns(step, linked) for step in steps):
        title = f"after {count(focus, 'request')} of its set-up"
        shown = [*filter(_changes_an_alarm, steps[:focus]), *steps[focus:]]
        return Excerpt(title, _shorten([str(step) for step in shown]))
    lines = []
    for position, step in enumerate(steps):
        if isinstance(step, str) or (_concerns(step, linked) and not step.is_refused):
            is_shown = isinstance(step, Sent) or position >= focus
        else:
            # A request without a subject, such as a compaction, may have any effect.
            is_general = position >= focus and not named_in(step.request)
            is_shown = (is_general and not step.is_refused) or position == len(steps) - 1
        if is_shown or _changes_an_alarm(step):
            lines.append(str(step))
    names = ", ".join(map(_name, named[:_NAMED]))
    if len(named) > _NAMED:
        names += f" and {len(named) - _NAMED} more"
    return Excerpt(f"after {count(len(steps), 'step')}; these concern {names}", _shorten(lines))


def _changes_an_alarm(step: Step) -> bool:
    """An alarm decides the answers to all later requests, however early it came."""
    if isinstance(step, str) or step.is_refused:
        return False
    request = step.request
    return isinstance(request, rpc_pb2.AlarmRequest) and request.action != request.GET


def _parts(message: Message) -> Iterator[Any]:
    """Yield a message, and those in it at every depth."""
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for each in [value] if isinstance(value, Message) else value:
                yield from _parts(each)


def _items(response: Message) -> Iterator[tuple[Subject, bytes]]:
    """Yield each item that a response lists, as its subject and its content."""
    for part in _parts(response):
        if subject := getattr(part, "key", b"") or getattr(part, "ID", 0):
            has_header = hasattr(part, "header")
            yield subject, b"" if has_header else part.SerializeToString()
        for name in ("users", "roles", "keys"):
            yield from ((each, b"") for each in getattr(part, name, ()))


def _with_linked(steps: Sequence[Step], subjects: set[Subject]) -> set[Subject]:
    linked = set(subjects)
    requests = (step.request for step in steps if isinstance(step, Sent) and not step.is_refused)
    for part in (part for request in requests for part in _parts(request)):
        for kind, first, second in _LINKS:
            if isinstance(part, kind) and getattr(part, first) in subjects:
                linked.add(getattr(part, second))
    return linked


def _concerns(step: Sent, subjects: set[Subject]) -> bool:
    if not subjects.isdisjoint(named_in(step.request)):
        return True
    keys = [subject for subject in subjects if isinstance(subject, bytes)]
    deletions = (p for p in _parts(step.request) if isinstance(p, rpc_pb2.DeleteRangeRequest))
    return any(contains(each.key, each.range_end, key) for each in deletions for key in keys)


def _name(subject: Subject) -> str:
    if isinstance(subject, int):
        return f"the ID {subject}"
    return repr(subject[:40].decode("latin-1") if isinstance(subject, bytes) else subject)


def _shorten(lines: list[str]) -> list[str]:
    if len(lines) <= SHOWN:
        return lines
    half = SHOWN // 2
    return [*lines[:half], f"… {count(len(lines) - SHOWN, 'more request')}", *lines[-half:]]
