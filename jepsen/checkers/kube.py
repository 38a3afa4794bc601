"""Check objects stored as by kube-apiserver, and caches that list and watch them.

Covers KUB-05, KUB-16 to KUB-19 and JEP-16.

Workload ``kube``. Writers guard each write by the object's mod_revision: f ``create`` (value: the
value; guard 0), ``update`` (value ``[guard, value]``), ``delete`` (value ``[guard]``). The result
is ``[true]``, or ``[false, mod_revision found, value found]``, with the revision of the response.
Each cache is a client of its own: f ``list`` (value: ``[page size]``, result: the objects of all
pages, each ``[key, value, mod_revision, version, create_revision]``, with the revision of the
list), then ``watch_cache``, one whole stream as in workload ``watch`` (see `checkers.watch`).

Rules, in addition to the watch rules:
    guard    a successful write found the revision that its guard names; a refused one found what
             it returned
    list     a list is the state at its revision: every object once, in order, none missing
    cache    a list plus the events after it is the state at each revision that the cache reached
    forward  a client never sees an older state than before, in lists or events
    real time   an operation that began after a response has no smaller revision

Objects below `LEASED` belong to leases and may disappear without a delete.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from jepsen.checkers import watch
from jepsen.checkers.compactions import Compaction
from jepsen.checkers.revisions import real_time
from jepsen.checkers.watch import DELETE, PUT, Event, KnownWrite, Reference
from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "kube"
LAST: Final = "~last"
"""Suffix of the keys that are written last; every cache must reach them."""
LEASED: Final = "kube/events/"
WRITES: Final = ("create", "update", "delete")

_Objects = dict[str, tuple[int, Any]]
"""Key -> (mod_revision, value)."""


def check(ops: Iterable[Op], *, compactions: Sequence[Compaction] | None = None) -> Verdict:
    """Check workload ``kube``. For `compactions` see `watch.check`."""
    checked_ops = [op for op in ops if op.workload == CHECKER]
    lists = [op for op in checked_ops if op.f == "list" and op.outcome is Outcome.OK]
    streams = [replace(op, f="watch") for op in checked_ops if op.f == "watch_cache"]
    if not lists or not streams:
        return Verdict(
            CHECKER, Validity.UNKNOWN, len(checked_ops), note="no cache listed and watched"
        )
    writers = [_as_write(op) for op in checked_ops if op.f in WRITES]
    findings = Findings()
    findings += watch.check_addressed(checked_ops)
    done = [op for op in checked_ops if op.f in WRITES and op.outcome is Outcome.OK]
    refused = [op for op in done if not op.result[0]]
    reference = _collect([*writers, *streams], lists, refused, findings)
    watch.check_sources([*writers, *streams], findings, expires=_expires)
    watch.check_watchers(streams, reference, findings, compactions=compactions)
    for op in done:
        _check_guard(op, reference, findings)
    for op in lists:
        _check_list(op, reference, findings)
    last = max((op for op in done if op.key.endswith(LAST)), key=_revision, default=None)
    _check_caches([*lists, *streams], reference, last, findings)
    answered = [op for op in checked_ops if op.f != "watch_cache" and op.outcome is Outcome.OK]
    findings += real_time(answered, lambda op: op.f in WRITES and bool(op.result[0]))
    if not findings and streams and last is None:
        return Verdict(CHECKER, Validity.UNKNOWN, len(checked_ops), note="the last write failed")
    return findings.verdict(CHECKER, len(checked_ops))


def _expires(key: str) -> bool:
    return key.startswith(LEASED)


def _revision(op: Op) -> int:
    return op.revision


def guard_of(op: Op) -> int:
    """Return the mod_revision that a write expects; 0 if the key must not exist."""
    return 0 if op.f == "create" else int(op.value[0])


def _as_write(op: Op) -> Op:
    """Convert a writer's operation to the form of workload ``watch``."""
    succeeded = op.result[0] if op.result else None
    if op.f == "delete":
        return replace(op, f="delete", value=None, result=succeeded)
    value = op.value if op.f == "create" else op.value[1]
    return replace(op, f="put", value=value, result=succeeded)


def _collect(
    ops: Sequence[Op], lists: Sequence[Op], refused: Sequence[Op], findings: Findings
) -> Reference:
    """Collect all writes that writers, streams, lists and failed compares have observed."""
    reference = watch.collect(ops, findings)
    for op in lists:
        for key, value, revision, version, created in op.result:
            write = KnownWrite(PUT, value, op, (version, created))
            reference.note(revision, key, write, findings)
    for op in refused:
        if op.result[1]:
            write = KnownWrite(PUT, op.result[2], op)
            reference.note(op.result[1], op.key, write, findings)
    reference.sort()
    for key in list(reference.by_key):
        if _expires(key):
            reference.open[key].add((DELETE, None))
    return reference


def _value_at(key: str, revision: int, reference: Reference) -> tuple[int, Any, Op | None]:
    """Return an object's mod_revision and value at a revision (0 and None if it does not exist),
    and the operation that shows it."""
    found = reference.before(key, revision + 1)
    if found is None:
        return 0, None, None
    at, write = found
    return (at, write.value, write.by) if write.kind == PUT else (0, None, write.by)


def _may_be_gone(key: str, reference: Reference) -> bool:
    return (DELETE, None) in reference.open.get(key, ())


def _check_guard(op: Op, reference: Reference, findings: Findings) -> None:
    succeeded = bool(op.result[0])
    at = op.revision - 1 if succeeded else op.revision
    modified, value, witness = _value_at(op.key, at, reference)
    reported = guard_of(op) if succeeded else op.result[1]
    evidence = [op] if witness is None else [witness, op]
    unseen = reported > modified and any(
        kind == PUT for kind, _ in reference.open.get(op.key, ())
    )  # the guard may name a write of unknown outcome that no operation showed
    if (
        reported != modified
        and not unseen
        and not (reported == 0 and _may_be_gone(op.key, reference))
    ):
        what = "was let through by the guard" if succeeded else "was told"
        text = f"{op.key!r} at {at} has mod_revision {modified}, and {op.f} {what} {reported}"
        findings.append(Finding("guard ignored" if succeeded else "stale read", text, evidence))
    elif not succeeded and reported and op.result[2] != value:
        text = f"{op.key!r} at {at} is {value!r}, and {op.f} was told {op.result[2]!r}"
        findings.append(Finding("stale read", text, evidence))
    if not succeeded and reported == guard_of(op):
        findings.append(Finding("guard ignored", f"{op.f} found {reported} and was refused", [op]))


def _check_list(op: Op, reference: Reference, findings: Findings) -> None:
    keys = [key for key, *_ in op.result]
    if keys != sorted(set(keys)):
        findings.append(Finding("list out of order", f"{keys}"[:200], [op]))
    foreign = [key for key in keys if not key.startswith(op.key)]
    if foreign:
        findings.append(Finding("object of another range", f"{foreign[:3]}", [op]))
    objects = {key: (revision, value) for key, value, revision, *_ in op.result}
    _compare(objects, op.revision, reference, op, "list", findings)


def _compare(
    objects: Mapping[str, tuple[int, Any]],
    revision: int,
    reference: Reference,
    op: Op,
    what: str,
    findings: Findings,
) -> None:
    """Compare the objects below ``op.key`` with the state at a revision."""
    for key in {*objects, *reference.by_key}:
        if not key.startswith(op.key):
            continue
        modified, value, witness = _value_at(key, revision, reference)
        found = objects.get(key)
        if found == (modified, value) or (found is None and not modified):
            continue
        if found is None and _may_be_gone(key, reference):
            continue
        expected = f"{value!r} (written at {modified})" if modified else "absent"
        shown = f"{found[1]!r} (written at {found[0]})" if found else "absent"
        text = f"at revision {revision}, a {what} shows {key!r} as {shown}, but it was {expected}"
        evidence = [op] if witness is None else [witness, op]
        last_write = reference.before(key, revision + 1)
        time = watch.time_of_passing(op, last_write[0]) if op.f == "watch" and last_write else None
        findings.append(Finding(f"wrong {what}", text, evidence, time=time))


def _check_caches(
    ops: Sequence[Op], reference: Reference, last: Op | None, findings: Findings
) -> None:
    """Follow each cache through its lists and streams. It must reach the last write."""
    by_client: dict[int, list[Op]] = defaultdict(list)
    for op in sorted(ops, key=lambda op: op.start):
        by_client[op.client].append(op)
    for client_ops in by_client.values():
        reached = _replay_cache(client_ops, reference, findings)
        if last is not None and reached < last.revision:
            text = f"it reached {reached}, and the last write is of {last.revision}"
            findings.append(Finding("cache fell silent", text, [last, client_ops[-1]]))


def _replay_cache(ops: Sequence[Op], reference: Reference, findings: Findings) -> int:
    """Follow one cache; return the revision that it reached."""
    objects: _Objects = {}
    revision = 0
    before = ops[0]
    for op in ops:
        if op.f == "list":
            if op.revision < revision:
                text = f"a list at {op.revision}, after {revision} was seen"
                findings.append(Finding("went back", text, [before, op]))
            objects = {key: (at, value) for key, value, at, *_ in op.result}
            revision = op.revision
            before = op
            continue
        if op.value[0] != revision + 1:
            text = f"watches from {op.value[0]}, and had seen all up to {revision}"
            findings.append(Finding("resumed elsewhere", text, [before, op], time=op.start))
        for header, events in op.result or ():
            for event in map(Event._make, events):
                if event.kind == DELETE:
                    objects.pop(event.key, None)
                else:
                    objects[event.key] = (event.revision, event.value)
            revision = max(revision, events[-1][0] if events else header)
        before = op
        _compare(objects, revision, reference, op, "cache", findings)
    return revision
