"""Tells a watch that may serve one job from a standing one, which its process needs for good.

A process may rightly give a job up when its watch is lost. No call says so, but the name of the
key, or what the process does before and afterwards, shows that such watches come and go.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import Life, Run
from kvstore.testing.checks.spans import NEVER
from kvstore.testing.recording.calls import READS, Action, Ending, Operation, Span, Watch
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
        first_uses: dict[tuple[Action, bytes], int] = {}
        self._calls = [call.start for call in life.calls if call.request is not None]
        for call in life.calls:
            for each in call.operations():
                folder = each.key.rpartition(b"/")[0] or each.key
                if not _is_probe(run, each):
                    first_uses.setdefault((each.action, key_shape(folder)), call.start)
                if each.action is Action.DELETE and each.span in of_span:
                    self._deleted[each.span].append(call.start)
        self._new_work = list(first_uses.values())
        """When it first read, wrote or deleted in each folder."""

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
        is_one = bool(names_one) or went_on or finished_one or cleaned_up
        return is_one or self._awaits_key(watch, due) or self._was_blocked(watch, due)

    def _awaits_key(self, watch: Watch, due: int) -> bool:
        """A process may wait for a key that never comes, and do without it after an error."""
        versions = self._run.history.versions.get(watch.span.key, ())
        return not watch.span.end and not (versions and versions[0].change.time <= due)

    def _was_blocked(self, watch: Watch, due: int) -> bool:
        """Return whether the end of a watch let the process begin its next piece of work."""
        was_busy = _any_between(self._calls, watch.start + REACTION_NS, watch.end)
        until = watch.end + REACTION_NS if was_busy else due
        return _any_between(self._new_work, watch.end - 1, until)  # in a simulation, at once


def _is_probe(run: Run, operation: Operation) -> bool:
    """To learn the revision or to test a member, clients count one key, or get a made-up one."""
    has_no_value = operation.action is Action.COUNT or operation.key not in run.history.versions
    return operation.action in READS and not operation.end and has_no_value


def _patterns(span: Span) -> Iterator[_Pattern]:
    """Yield what ranges have in common that differ only in their numbers, or in one word."""
    yield (key_shape(span.key),)
    words = _SEPARATOR.split(span.key.rstrip(b"/:"), _MAX_WORDS)
    for at in range(len(words)):
        yield (*words[:at], None, *words[at + 1 :])


def _any_between(times: list[int], after: int, until: int) -> bool:
    return bisect_right(times, until) > bisect_right(times, after)
