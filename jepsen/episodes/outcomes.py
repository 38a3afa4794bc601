"""The ways in which an episode ends early, and the words for its requests."""

import re
from collections.abc import Collection
from typing import Any, Final

from google.protobuf import text_format

from jepsen.episodes.steps import Sent, Step, Subject

WRONG_ANSWER: Final = "wrong answer"
WRONGLY_ACCEPTED: Final = "wrongly accepted"
WRONGLY_REFUSED: Final = "wrongly refused"
APPLIED: Final = "refused but applied"
CHANGED: Final = "changed by a fault"
NO_ANSWER: Final = "no answer"
NO_EXPIRY: Final = "lease did not expire"
MEMBER_ENDED: Final = "member ended"
CRASH: Final = "crash in the log"
NO_RECOVERY: Final = "no recovery"
_MAX_REQUEST: Final = 1000
_MAX_TEXT: Final = 30
_QUOTED: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"')


class Violation(Exception):
    """The server has broken a rule.

    Attributes:
        kind: one of the constants above.
        rpc: the call that has shown it, if one did.
        subjects: the keys, users, roles or leases about which the server is wrong, if known.
    """

    def __init__(
        self, kind: str, text: str, rpc: str = "", subjects: Collection[Subject] = ()
    ) -> None:
        super().__init__(text)
        self.kind = kind
        self.rpc = rpc
        self.subjects = subjects


class Unanswered(Exception):
    """A call got no definite answer, so the state is unknown. A busy machine can cause that.

    Attributes:
        is_steady: the leader has stayed, and answers another call promptly.
        kind: the kind of finding that it is if it repeats.
    """

    def __init__(self, rpc: str, text: str, *, is_steady: bool, kind: str = NO_ANSWER) -> None:
        super().__init__(text)
        self.rpc = rpc
        self.is_steady = is_steady
        self.kind = kind


class Unavailable(Exception):
    """The fault cannot be injected here. The text says why."""


class Stopped(Exception):
    """The run was interrupted."""


def _shorten(quoted: re.Match[str]) -> str:
    return quoted[0] if len(quoted[0]) <= _MAX_TEXT else f'{quoted[0][:_MAX_TEXT]}…"'


def _fields(request: Any) -> str:
    return _QUOTED.sub(_shorten, text_format.MessageToString(request, as_one_line=True))


def in_full(step: Step) -> str:
    """Return a step's text, followed by its whole request if the text has only the beginning."""
    fields = _fields(step.request) if isinstance(step, Sent) else ""
    return f"{step}\n  in full: {fields}" if len(fields) > _MAX_REQUEST else str(step)


def describe(rpc: str, request: Any) -> str:
    """Return a request as one short line, such as ``Put {key: "a"}``."""
    fields = _fields(request)
    if len(fields) > _MAX_REQUEST:
        fields = f"{fields[:_MAX_REQUEST]}… ({request.ByteSize():,} bytes)"
    name = rpc.partition("/")[2]
    return f"{name} {{{fields}}}" if fields else name
