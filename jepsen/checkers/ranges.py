"""Check that each list, deletion and watch of a large range shows the state of one revision.

Workload ``ranges``. Its keys are numbered from 0 to `KEYS`. A span is ``[first, end]``, without the
end. Each write has a unique tag, which is in the values that it puts.

    put      value ``[tag, spans]``
    delete   value ``[tag, span]``; result ``[deleted, runs of the previous keys]``
    list     value ``[form, span, revision or 0]``; result ``[count, runs]``
    watch    value: the start revision; result: the runs of the events of each revision, in order
    log      result ``[[tag, revision], ...]``

A *run* stands for consecutive keys that are alike: ``[first, end, *Item]``. The event of a deletion
has only a mod_revision. Each write also puts its tag into a log of other keys, in one transaction.
So the last read of that log tells when each write was applied, even one without a response.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import zip_longest
from typing import Final, NamedTuple

from jepsen.checkers.revisions import real_time
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "ranges"
KEYS: Final = 2400
"""More than twice the keys of one slice of kvstore's reads, or of one part of a RangeStream."""
WRITES: Final = ("put", "delete")

Runs = list[list[int]]


class Item(NamedTuple):
    """The state of one key."""

    mod_revision: int
    tag: int = 0
    version: int = 0
    create_revision: int = 0


def runs_of(items: Iterable[tuple[int, Item]]) -> Runs:
    """Join keys into runs. Keys that are out of order or repeated stay so."""
    runs: Runs = []
    previous = None
    for number, item in items:
        if item == previous and runs[-1][1] == number:
            runs[-1][1] += 1
        else:
            runs.append([number, number + 1, *item])
        previous = item
    return runs


def check(ops: Iterable[Op]) -> Verdict:
    own = [op for op in ops if op.workload == CHECKER]
    answered = [op for op in own if op.outcome is Outcome.OK]
    logs = [op for op in answered if op.f == "log"]
    if not logs:
        return Verdict(CHECKER, Validity.UNKNOWN, note="the last read failed")
    findings = Findings()
    findings += real_time([op for op in answered if op.revision], lambda op: op.f in WRITES)
    writes = _applied([op for op in own if op.f in WRITES], logs[-1], findings)
    if findings:  # the states are then unknown
        return findings.verdict(CHECKER, len(own))
    # A write without a response can still be applied after the last read of the log.
    known_until = logs[-1].revision
    lists = [op for op in answered if op.f == "list" and _revision_of(op) <= known_until]
    events = _replay(writes, lists, findings)
    for op in own:
        if op.f == "watch" and op.result:
            findings += _check_watch(op, events, known_until)
    largest = max((op.result[0] for op in lists), default=0)
    return findings.verdict(CHECKER, len(own), f"the largest list had {largest:,} keys")


def _applied(writes: Sequence[Op], log: Op, findings: Findings) -> dict[int, Op]:
    """Return the writes that were applied, by ascending revision."""
    revisions = dict(log.result)
    applied: dict[int, Op] = {}
    for op in writes:
        revision = revisions.get(op.value[0], 0)
        logged = f"has it at revision {revision}" if revision else "lacks it"
        if op.outcome is Outcome.OK and revision != op.revision:
            text = f"a {op.f} was acknowledged at revision {op.revision}, but the log {logged}"
            findings.append(Finding("written twice" if revision else "lost write", text, [op, log]))
        elif op.outcome is Outcome.FAIL and revision:
            text = f"a {op.f} has failed, but the log {logged}"
            findings.append(Finding("failed write is there", text, [op, log]))
        elif revision in applied:
            text = f"two writes have the revision {revision}"
            findings.append(Finding("revision used twice", text, [applied[revision], op, log]))
        elif revision:
            applied[revision] = op
    return dict(sorted(applied.items()))


def _revision_of(op: Op) -> int:
    return int(op.value[2] or op.revision)


def _replay(writes: dict[int, Op], lists: Sequence[Op], findings: Findings) -> dict[int, Runs]:
    """Apply the writes, and check the lists and deletions. Return the events of each revision."""
    lists_at = defaultdict(list)
    for op in lists:
        lists_at[_revision_of(op)].append(op)
    state: dict[int, Item] = {}
    events = {}
    for revision in sorted({*writes, *lists_at}):
        write = writes.get(revision)
        if write is not None and write.f == "put":
            events[revision] = runs_of(_put(state, write, revision))
        elif write is not None:
            deleted = _within(state, write.value[1])
            if write.outcome is Outcome.OK:
                findings += _compare(write, deleted, f"the deletion at revision {revision}")
            for number, _ in deleted:
                del state[number]
            events[revision] = runs_of((number, Item(revision)) for number, _ in deleted)
        for op in lists_at[revision]:
            form, span, _ = op.value
            findings += _compare(op, _within(state, span), f"a list at revision {revision}", form)
    return {revision: runs for revision, runs in events.items() if runs}


def _put(state: dict[int, Item], op: Op, revision: int) -> list[tuple[int, Item]]:
    tag, spans = op.value
    numbers = [number for span in spans for number in range(*span)]
    for number in numbers:
        old = state.get(number, Item(0, create_revision=revision))
        state[number] = Item(revision, tag, old.version + 1, old.create_revision)
    return [(number, state[number]) for number in numbers]


def _within(state: dict[int, Item], span: Sequence[int]) -> list[tuple[int, Item]]:
    return [(number, state[number]) for number in range(*span) if number in state]


def _compare(op: Op, items: list[tuple[int, Item]], what: str, form: str = "") -> Iterator[Finding]:
    count, runs = op.result
    if form == "keys":
        items = [(number, item._replace(tag=0)) for number, item in items]
    expected = [] if form == "count" else runs_of(items)
    if runs != expected:
        yield Finding("wrong list", f"{what} {_difference(runs, expected)}", [op])
    elif count != len(items):
        yield Finding("wrong list", f"{what} counts {count} keys, instead of {len(items)}", [op])


def _check_watch(op: Op, events: dict[int, Runs], known_until: int) -> Iterator[Finding]:
    """Check that a watch got the events from its start on, each revision in one response."""
    due = (runs for revision, runs in events.items() if revision >= op.value)
    for runs in op.result:
        expected = next(due, [])
        revision = Item(*runs[0][2:]).mod_revision
        if runs == expected or (revision > known_until and not expected):
            continue
        is_ahead = bool(expected) and revision > Item(*expected[0][2:]).mod_revision
        text = f"a watch from revision {op.value} {_difference(runs, expected)}"
        yield Finding("lost event" if is_ahead else "wrong events", text, [op])
        return


def _difference(got: Runs, expected: Runs) -> str:
    """Describe the first key in which two unequal sequences differ."""
    pairs = zip_longest(_described(got), _described(expected), fillvalue="nothing more")
    first, second = next(pair for pair in pairs if pair[0] != pair[1])
    return f"shows {first}, instead of {second}"


def _described(runs: Runs) -> Iterator[str]:
    for first, end, *fields in runs:
        item = Item(*fields)
        state = f"deleted at {item.mod_revision}"
        if item != Item(item.mod_revision):
            state = (
                f"value {item.tag}, version {item.version}, created at {item.create_revision},"
                f" written at {item.mod_revision}"
            )
        yield from (f"key {number} ({state})" for number in range(first, end))
