"""Tells a watch that may serve one job from a standing one, which its process needs for good.

A process may rightly give a job up when its watch is lost. No call says so, but the name of the
key, or the process's other watches, show that such watches come and go.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from kvstore.testing.checks.run import Life, Run
from kvstore.testing.checks.spans import NEVER
from kvstore.testing.recording.calls import Action, Ending, Span, Watch
from kvstore.testing.recording.key_history import key_shape

_SEPARATOR: Final = re.compile(rb"[/:]")
_ID: Final = re.compile(
    rb"(?:^|[/:_.-])(?=[a-zA-Z]*\d)(?:\d+|[\da-fA-F]{6,}|[\da-zA-Z]{16,})(?![^/:_.-])"
)
"""A number, a hash or a random token as a word of its own. "v1" and "k8s" are names."""
_MAX_WORDS: Final = 16
"""A key has a pattern for each of its words, so the rest of a longer one counts as one word."""

_Pattern = tuple[bytes | None, ...]


class TemporaryWatches:
    """The watches of one process."""

    def __init__(self, run: Run, life: Life) -> None:
        self._run = run
        of_span: dict[Span, list[Watch]] = defaultdict(list)
        for watch, _ in life.watches:
            of_span[watch.span].append(watch)
        self._begun: dict[_Pattern, list[int]] = defaultdict(list)
        """When it first watched each range."""
        self._first_finished: dict[_Pattern, int] = {}
        for span, watches in of_span.items():
            finished = self._finished(watches)
            for pattern in _patterns(span):
                self._begun[pattern].append(watches[0].start)
                earlier = self._first_finished.get(pattern, NEVER)
                self._first_finished[pattern] = min(earlier, finished)
        self._deleted: dict[Span, list[int]] = defaultdict(list)
        for call in life.calls:
            for each in call.operations():
                if each.action is Action.DELETE and each.span in of_span:
                    self._deleted[each.span].append(call.start)

    def _finished(self, watches: list[Watch]) -> int:
        """Return when it first closed a range's watch, and then did without for the patience."""
        for watch, following in pairwise([*watches, None]):
            assert watch is not None
            again = following.start if following else NEVER
            if watch.ending is Ending.CLOSED and again > watch.end + self._run.patience:
                return watch.end
        return NEVER

    def has_successor(self, watch: Watch, due: int) -> bool:
        """Return whether it went on to a range that differs only in its numbers."""
        return _any_between(self._begun[key_shape(watch.span.key),], watch.end, due)

    def may_be_one(self, watch: Watch, due: int) -> bool:
        """Return whether anything up to a moment suggests that a lost watch served one job."""
        span, patterns = watch.span, list(_patterns(watch.span))
        # On Kubernetes, an id in a range names a namespace, which a controller follows for good.
        names_one = _ID.search(span.key) and not (self._run.on_kubernetes and span.end)
        went_on = any(_any_between(self._begun[each], watch.end, due) for each in patterns)
        finished_one = any(self._first_finished[each] < watch.end for each in patterns)
        cleaned_up = bool(span.end) and _any_between(self._deleted[span], watch.end, due)
        return bool(names_one) or went_on or finished_one or cleaned_up


def _patterns(span: Span) -> Iterator[_Pattern]:
    """Yield what ranges have in common that differ only in their numbers, or in one word."""
    yield (key_shape(span.key),)
    words = _SEPARATOR.split(span.key.rstrip(b"/:"), _MAX_WORDS)
    for at in range(len(words)):
        yield (*words[:at], None, *words[at + 1 :])


def _any_between(times: list[int], after: int, until: int) -> bool:
    return bisect_right(times, until) > bisect_right(times, after)
