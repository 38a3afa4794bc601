"""Looks for evidence that a process still needed a watch or a leased key that it lost.

A process may drop a job after an error, and a job may outlast any control run. So the time for
which a process holds something is not evidence, and neither is the spelling of a key. Without
evidence, only the user knows whether the loss is a bug, and says so by denying the check.
"""

import re
from typing import Final

from kvstore.api.operations import READS, Action, Operation, Span
from kvstore.cluster.recording.calls import Watch
from kvstore.testing.checks import siblings
from kvstore.testing.checks.patience import REACTION_NS
from kvstore.testing.checks.run import WATCHES, Holding, Run
from kvstore.testing.checks.spans import NEVER

_WORD: Final = re.compile(rb"[0-9A-Za-z\x80-\xff]+")
_LAG_NS: Final = REACTION_NS
"""How much later than a process the recording may get an event."""


def is_evident(run: Run, lost: Holding, due: int) -> bool:
    """Return whether the calls up to `due` show that a loss was more than the end of a job."""
    if is_informer(run, lost):
        is_missed = True
    elif lost.kind == WATCHES:
        is_missed = has_events(run, lost, lost.end, due) and not _is_learned(run, lost)
    elif _renews_without_key(run, lost, due):
        return True
    else:
        is_missed = _is_registration(run, lost, due) and _is_looked_up(run, lost, due)
    return is_missed and not _starts_other_work(run, lost, due)


def is_informer(run: Run, held: Holding) -> bool:
    """Return whether a controller watches a whole collection, rather than one job's objects."""
    is_collection = run.on_kubernetes and bool(held.span.end)
    return is_collection and not any(_watch(held).selector)


def has_events(run: Run, held: Holding, start: int, end: int) -> bool:
    """Return whether a watch's range changed in a period."""
    return any(start < change.time <= end for change in run.events(_watch(held), 0))


def _watch(held: Holding) -> Watch:
    assert held.call is not None
    return next(w for w in held.call.watches if (w.span, w.start) == (held.span, held.start))


def _renews_without_key(run: Run, lost: Holding, due: int) -> bool:
    """Return whether a process renews a new lease that has no key, or only the old one's others."""
    copy = lost.copy
    keys = run.leased_keys[lost.copy]
    old = {each.binding.lease for each in keys if each.binding.key == lost.span.key}
    siblings = {each.binding.key for each in keys if each.binding.lease in old}
    restored = {each.binding.lease for each in keys if each.binding.key in siblings}
    if _may_be_lock(run, lost):  # a job's lock may share a session with a registration
        restored.clear()
    used = {lease for call in copy.calls for lease in call.leases() if call.answered}
    return any(
        (lost.end + due) // 2 < renewal.time <= due
        for lease, grant in copy.grants.items()
        if grant.time >= lost.end and (lease in restored or lease not in used)
        for renewal, _ in copy.renewals.get(lease, ())
    )


def _may_be_lock(run: Run, lost: Holding) -> bool:
    """Return whether a Txn wrote the key, or the process has listed the queue that it is in."""
    key = next(each for each in run.leased_keys[lost.copy] if each.binding.key == lost.span.key)
    listed = (read.span.key.removesuffix(b"/") for read in lost.copy.reads)
    return not key.was_put or (key.may_be_lock and key.binding.lock in listed)


def _is_registration(run: Run, lost: Holding, due: int) -> bool:
    """Return whether a key is not a lock, and its process has not given it up by a revocation."""
    leases = lost.call.leases() if lost.call else set()
    calls = lost.copy.calls_between(lost.start, due)
    is_revoked = any(call.method == "LeaseRevoke" and call.lease in leases for call in calls)
    return not (is_revoked or _may_be_lock(run, lost))


def _is_looked_up(run: Run, lost: Holding, due: int) -> bool:
    """Return whether any process, such as the load, read or watched a key while it was missing."""
    for process in run.recording.processes:
        for call in (c for c in process.calls if c.start <= due and c.end > lost.end + REACTION_NS):
            reads = (each.span for each in call.operations() if each.action in READS)
            watches = (each.span for each in call.watches if each.end > lost.end + REACTION_NS)
            if any(span.overlaps(lost.span) for span in (*reads, *watches)):
                return True
    return False


def _is_learned(run: Run, lost: Holding) -> bool:
    """Return whether a process got a word of a range's name from the store, before it used it."""
    words = set(_WORD.findall(lost.span.key))
    first_uses: dict[bytes, int] = {}
    first_reads: dict[Span, int] = {}
    for call in lost.copy.calls_between(0, lost.start + 1):
        uses = [(watch.start, watch.span, True) for watch in call.watches]
        uses += [(call.start, op.span, op.action is Action.GET) for op in call.operations()]
        for time, span, is_read in uses:
            for word in words.intersection(_WORD.findall(span.key)):
                first_uses[word] = min(time, first_uses.get(word, NEVER))
            if is_read:
                first_reads[span] = min(time, first_reads.get(span, NEVER))
    for change in (each for each in run.recording.changes if each.time < lost.start + _LAG_NS):
        data = change.key + b" " + (change.value or "").encode(errors="replace")
        for word in first_uses.keys() & _WORD.findall(data):
            used_at = first_uses[word]
            reads = (span for span, time in first_reads.items() if time < used_at)
            if change.time < used_at + _LAG_NS and any(span.covers(change.key) for span in reads):
                return True
    return False


def _starts_other_work(run: Run, lost: Holding, due: int) -> bool:
    """Return whether a process used a key after a loss as it had never used a similar one."""
    habits: set[tuple[Action, siblings.Pattern]] = set()
    for call in lost.copy.calls_between(0, due):
        for each in call.operations():
            # To learn the revision or to test a member, clients count or get a made-up key.
            has_no_value = each.action is Action.COUNT or each.key not in run.history.versions
            if each.action in READS and not each.end and has_no_value:
                continue
            uses = {(each.action, pattern) for pattern in _patterns_of(each)}
            if call.start >= lost.end and habits.isdisjoint(uses):
                return True
            habits |= uses
    return False


def _patterns_of(operation: Operation) -> frozenset[siblings.Pattern]:
    """Return the patterns of an operation's key. A folder counts as one of the keys in it."""
    is_folder = operation.key.endswith(b"/")
    return siblings.patterns(operation.key + b"*" if is_folder else operation.key)
