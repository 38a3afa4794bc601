"""A watch was cut, compacted or cancelled by the server, and within the patience the process
neither watched nor read there again, except from a compacted revision. The check is wrong about a
program that no longer cares, unless it has lost its leadership or watches a new key like the old
one. One unrelated read of the range hides the bug.

Treat the end of a watch as an error, and check that your library reports it. Watch again from the
last event's revision plus one. After a compaction, list the keys and watch from the list's revision
plus one. In Kubernetes, watch from the resourceVersion itself, and list again after 410.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from kvstore.testing.checks.finding import Finding, Level
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import Life, Read, Run, when
from kvstore.testing.checks.spans import NEVER, Use, Uses
from kvstore.testing.recording.calls import Action, Call, Ending, Span, Watch
from kvstore.testing.recording.key_history import key_shape
from kvstore.testing.recording.records import NS_PER_S
from kvstore.text.words import duration, keys_words, quoted

LEVEL: Final = Level.ERROR
_AT_ONCE_NS: Final = NS_PER_S // 2


def find(run: Run) -> Iterator[Finding]:
    for life in run.lives:
        if any(watch.broken for watch, _ in life.watches):
            yield from _Watches(run, life).abandoned()


class _Watches:
    def __init__(self, run: Run, life: Life) -> None:
        self._run, self._life = run, life
        self._uses = Uses(_uses(run, life))
        self._too_old: dict[Span, list[int]] = defaultdict(list)
        """When it asked for compacted revisions."""
        self._new_keys: dict[bytes, list[int]] = defaultdict(list)
        """When it first watched each single key, by the key's shape."""
        watched: set[Span] = set()
        for watch, _ in life.watches:
            if _is_too_old(watch):
                self._too_old[watch.span].append(watch.start)
            if not watch.span.end and watch.span not in watched:
                self._new_keys[key_shape(watch.span.key)].append(watch.start)
            watched.add(watch.span)

    def abandoned(self) -> Iterator[Finding]:
        run, life = self._run, self._life
        reported_until: dict[Span, int] = {}
        for watch, stream in life.watches:
            # Its attempts to resume from a compacted revision belong to the first incident.
            if not watch.broken or watch.start < reported_until.get(watch.span, 0):
                continue
            due, answer = run.due(life, watch.end), self._uses.first(watch.span, watch.end + 1)
            if (
                answer <= due
                or self._has_moved_on(watch, due)
                or self._has_stepped_down(watch, due)
            ):
                continue
            reported_until[watch.span] = answer
            yield self._finding(watch, stream, due)

    def _has_moved_on(self, watch: Watch, due: int) -> bool:
        """A process that waits for one job's key may give that job up, and wait for the next."""
        new_keys = () if watch.span.end else self._new_keys[key_shape(watch.span.key)]
        return bisect_right(new_keys, due) > bisect_right(new_keys, watch.end)

    def _has_stepped_down(self, watch: Watch, due: int) -> bool:
        """A former leader needs its watches no more, until it leads again."""
        own_keys = self._run.leased_keys[self._life]
        ended = (
            each
            for each in own_keys
            if each.start <= watch.end and watch.end - REACTION_NS < each.end <= due
        )
        # One that holds the lock again, or has only finished one of many turns, still needs them.
        again = {
            each.shape for each in own_keys if each.held_from <= due and watch.end < each.start
        }
        lost_lease = watch.start < self._lease_end(due) <= due
        return lost_lease or any(each.shape not in again for each in ended)

    def _lease_end(self, time: int) -> int:
        """Return when the Kubernetes Lease that it had last renewed by then runs out, or 0."""
        renewals = (c for c in reversed(self._life.calls) if c.holds_lease and c.end <= time)
        last = next(renewals, None)
        return 0 if last is None else last.end + (last.ttl or 0) * NS_PER_S

    def _finding(self, watch: Watch, stream: Call, due: int) -> Finding:
        run, life = self._run, self._life
        too_old = self._too_old[watch.span]
        did = "neither watched nor read there"
        if bisect_right(too_old, due) > bisect_right(too_old, watch.end):
            did = "only asked for compacted revisions there"
        unsent = run.events(watch, watch.last or watch.start_revision - 1)
        missed = next((each for each in unsent if watch.first or each.time > watch.end), None)
        what = ""
        if missed is not None and missed.time <= due:
            what = f", and missed the events from {quoted(missed.key)} at revision"
            what += f" {missed.revision} on"
        fault = run.causes.of_call(stream, watch.end)
        return Finding(
            level=LEVEL,
            who=life.process.name,
            time=watch.end,
            certain_at=due,
            text=f"The watch of {life.who} on {keys_words(*watch.span)} was {watch.ending}"
            f" {when(watch.end, fault)}. In the next {duration(due - watch.end)} it {did}{what}.",
            calls=[stream],
            keys=[missed.key] if missed and what else [],
            fault=fault,
        )


def _uses(run: Run, life: Life) -> Iterator[Use]:
    """Yield all that answers the loss of a watch, with the last time at which it does."""
    for watch, _ in life.watches:
        if not _is_too_old(watch):
            # Watches that end together must not excuse each other.
            through = NEVER if watch.ending is Ending.OPEN else watch.end - REACTION_NS
            yield Use(watch.span, max(watch.start, through), watch.start)
    watched = {watch.span for watch, _ in life.watches}
    for read in life.reads:
        # To learn the revision or to test a member, clients count one key, or get a made-up one.
        has_no_value = read.action is Action.COUNT or read.span.key not in run.history.versions
        is_probe = has_no_value and not read.span.end and read.span not in watched
        if not is_probe and not _only_guards_a_write(read):
            yield Use(read.span, read.call.start, read.call.start)


def _only_guards_a_write(read: Read) -> bool:
    """Such a compare is sent when there is something to write, and so replaces no watch."""
    operations = read.call.operations(all_branches=True) if read.action is None else ()
    return bool(operations) and not any(each.span.overlaps(read.span) for each in operations)


def _is_too_old(watch: Watch) -> bool:
    """Return whether it asked for a revision that was compacted already."""
    at_once = watch.end - watch.start < _AT_ONCE_NS and watch.last < watch.start_revision
    return at_once and watch.ending is Ending.COMPACTED
