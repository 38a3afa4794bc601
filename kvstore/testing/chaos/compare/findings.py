"""Describes a run's differences, and guesses which request caused each."""

import re
import shlex
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from kvstore.api.operations import Action
from kvstore.cluster.kubernetes.programs import APISERVER
from kvstore.cluster.recording import causes, requests
from kvstore.cluster.recording.calls import OK, VERBS, WAITING, WRITE_VERBS, Call
from kvstore.cluster.recording.key_history import KeyHistory, Version
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.cluster.recording.run import Change, Recording, Role
from kvstore.cluster.recording.sentences import request_text
from kvstore.testing.chaos.compare.expected import Difference, How, values_at
from kvstore.testing.chaos.compare.state import Entry, Path
from kvstore.testing.checks.finding import Finding, Found, Level
from kvstore.testing.checks.run import when
from kvstore.text.kube.objects import FIXED_WORDS, decode
from kvstore.text.words import count, printable

ADVICE: Final = {
    How.MISSING: "Repeat a write that has failed, and record that work is done only after it is.",
    How.LEFT_OVER: (
        "Give what you create a name that a retry finds again, and repeat a failed cleanup."
    ),
    How.DIFFERENT: (
        "Repeat work that has failed, and make it safe to do twice. If this may differ after"
        " faults, name it with `--ignore`."
    ),
}
GUESS: Final = "That cause is a guess."
MAX_LISTED: Final = 5
_ALWAYS_RANDOM: Final = (".uid", ".name")
"""Metadata fields that are so obviously random that the "Not compared" note omits them."""
_MAX_VALUE: Final = 100
_MAX_EXPLAINED: Final = 50
"""How many differences of one kind are examined to pick the best example for the report."""
_PLAIN: Final = re.compile(rf'[^"[{{].*|"({"|".join(FIXED_WORDS)})"')
"""Matches a JSON value that is not free text, and so is safe to print."""


class _FailedCall(NamedTuple):
    """A call of the program that has failed because of a fault."""

    who: str
    call: Call
    fault: Fault


class _Cause(NamedTuple):
    time: int
    text: str = ""
    fault: Fault | None = None
    failure: _FailedCall | None = None


def found(
    differences: Sequence[Difference],
    recording: Recording,
    history: KeyHistory,
    *,
    shows_values: bool = False,
) -> list[Found]:
    """Return one finding for each kind of difference."""
    explainer = _Explainer(recording, history)
    results = []
    for how in How:
        if same := [each for each in differences if each.how is how]:
            findings = (explainer.finding(each, shows_values) for each in same[:_MAX_EXPLAINED])
            best = min(findings, key=lambda each: (not each.is_good_example, each.time))
            results.append(Found(how, ADVICE[how], best, len(same)))
    return results


def describe(difference: Difference, *, shows_values: bool = False) -> str:
    """Return a clause that says how a run differs."""
    expected = difference.expected
    actual = difference.actual
    name = difference.name
    entry = (actual or expected)[-1]
    if difference.how is not How.DIFFERENT:
        if entry.kind and actual[1:] and not expected:
            return f"the {entry.title} and {len(actual) - 1:,} more of its kind are left over"
        if (expected and actual) or len(expected) + len(actual) > 1:
            is_named = entry.kind and "*" not in name.text
            named = entry.title if is_named else f"{entry.kind or 'key'} {name.text}"
            return f"the {named} exists {count(len(actual), 'time')} instead of {len(expected):,}"
        if not actual and "*" in name.text:  # the reference's random name would mislead
            return f"the {entry.kind or 'key'} {name.text} is missing"
        return f"the {entry.title} is {'left over' if actual else 'missing'}"
    field = "".join(difference.path)
    subject = f"{field} of the {entry.title}" if field else f"the {entry.title}"
    if difference.source:
        return f"{subject} lacks the value of {difference.source}, which it has without faults"
    if difference.is_replaced:
        return f"{subject} was replaced, but keeps its first value without faults"
    old, new = (values_at(each, difference.path) for each in (expected, actual))
    has_free_text = entry.kind and not all(map(_PLAIN.fullmatch, [*old, *new]))
    if entry.is_secret or (has_free_text and not shows_values):
        return f"{subject} is {'absent' if not new else 'different' if old else 'new'}"
    return f"{subject} is {_listed(new)} instead of {_listed(old)}"


def _listed(values: Sequence[str]) -> str:
    return printable(", ".join(values), _MAX_VALUE) if values else "absent"


def sentence(clause: str) -> str:
    return f"T{clause[1:]}." if clause.startswith("the ") else f"The field {clause}."


def left_out(
    fields: Iterable[tuple[str, Path]], unused: Iterable[str], conditions: Iterable[str] = ()
) -> Iterator[str]:
    """Yield sentences on random fields, Unknown conditions, and unused patterns of --ignore."""
    random = sorted(
        f"{kind} {''.join(path)}".strip()
        for kind, path in fields
        if not "".join(path).startswith(".metadata") or path[-1] not in _ALWAYS_RANDOM
    )
    if random:
        yield f"Not compared, since it is random: {first_few(random)}."
    if unknown := sorted(conditions):
        yield f"Not compared, since it stays Unknown without faults: {first_few(unknown)}."
    for pattern in sorted(unused):
        yield (
            f"--ignore {shlex.quote(pattern)} has matched nothing; write a whole name, with * for"
            " any text, or a field with its first dot."
        )


def first_few(names: Sequence[str]) -> str:
    """Join the first `MAX_LISTED` names, and say how many more there are."""
    more = f" and {len(names) - MAX_LISTED:,} more" if len(names) > MAX_LISTED else ""
    return ", ".join(names[:MAX_LISTED]) + more


class _Explainer:
    def __init__(self, recording: Recording, history: KeyHistory) -> None:
        self._recording = recording
        self._history = history
        self._faults = [fault for fault in recording.faults if fault.effect]
        self._failed_calls = _failed_calls(recording)
        calls = (c for each in recording.processes if each.role is Role.PROGRAM for c in each.calls)
        self._accepted = [call for call in calls if call.method in WRITE_VERBS and call.code == OK]
        self._applied = {write.call for write in history.unanswered}
        self._inputs = _inputs(recording, history)
        self._inputs_by_name: dict[str, bytes | None] = {}

    def finding(self, difference: Difference, shows_values: bool) -> Finding:
        entry = (difference.actual or difference.expected)[-1]
        cause = (self._cause_for_object if entry.kind else self._cause_for_key)(difference, entry)
        why = f" {cause.text} {GUESS}" if cause.fault else f" {cause.text}"
        failure = cause.failure
        return Finding(
            level=Level.ERROR,
            who=failure.who if failure else self._recording.processes[0].name,
            time=cause.time,
            certain_at=self._recording.end,
            text=sentence(describe(difference, shows_values=shows_values)) + why,
            calls=[failure.call] if failure else (),
            keys=[each.key for each in difference.actual or difference.expected],
            fault=cause.fault,
            is_good_example=failure is not None,
        )

    def _cause_for_key(self, difference: Difference, entry: Entry) -> _Cause:
        keys = {each.key for each in (*difference.expected, *difference.actual)}
        on_keys = [each for each in self._failed_calls if _writes(each.call, keys)]
        if not on_keys and "*" in difference.name.text:  # its random name may differ in this run
            shape = re.compile(".*".join(map(re.escape, difference.name.text.split("*"))).encode())
            on_keys = [t for t in self._failed_calls if any(map(shape.fullmatch, _written(t.call)))]
        expected, actual = (
            sum(e.writes for e in g) for g in (difference.expected, difference.actual)
        )
        # Extra writes suggest a failed call that was applied; missing writes, a call that was not.
        likely = [each for each in on_keys if (each.call in self._applied) == (actual > expected)]
        if suspects := likely or on_keys:
            return self._blame(suspects[0])
        return self._at_last_write(entry)

    def _cause_for_object(self, difference: Difference, entry: Entry) -> _Cause:
        source = self._input_of(entry.name.rpartition("/")[2], *entry.mentions)
        versions = self._history.versions[source] if source else []
        deletion = _deletion(versions)
        is_duplicate = difference.how is How.LEFT_OVER and bool(difference.expected)
        # A leak's cause follows the owner's deletion. A duplicate's cause precedes its creation.
        since = deletion.time if deletion and not is_duplicate else 0
        is_last_write = is_duplicate or difference.is_replaced
        until = self._at_last_write(entry).time if is_last_write else self._recording.end
        failures = [each for each in self._failed_calls if since <= each.call.start <= until]
        failures = [each for each in failures if not self._was_throttled(each.call)]
        direct = [each for each in failures if _writes_object(each.call, entry)]
        related = [t for t in failures if source and self._input_of(_name(t.call)) == source]
        suspects = (direct if difference.how is not How.DIFFERENT else None) or related or direct
        if suspects and not difference.is_replaced:
            # If the program stopped working on the object, blame its last error. If it continued,
            # blame the first error: a retry skipped a step, and later errors came too late to cause
            # that.
            last = suspects[-1].call
            later = (call for call in self._accepted if call.start > last.end)
            continued = suspects is related and any(
                self._input_of(_name(c)) == source for c in later
            )
            return self._blame(suspects[0 if continued and not is_last_write else -1])
        if is_last_write or not versions:
            return self._at_last_write(entry)
        change, verb = (deletion, "deleted") if deletion else (versions[0].change, "created")
        fault = self._fault_before(change.time)
        title = (versions[0].change.value or "").strip("()")
        return _Cause(change.time, f"The {title} was {verb} {when(change.time, fault)}.", fault)

    def _was_throttled(self, call: Call) -> bool:
        """Return whether a call got 429 and then succeeded, as client-go's hidden retries do."""
        same_calls = (
            each for each in self._accepted if (each.method, each.key) == (call.method, call.key)
        )
        return call.code.startswith("429") and any(each.start > call.end for each in same_calls)

    def _blame(self, failure: _FailedCall) -> _Cause:
        who, call, fault = failure
        applied = ", but was applied" if call.revision or call in self._applied else ""
        text = (
            f"At {call.start / NS_PER_S:.1f} s, {_request(call)} of {_with_article(who)} ended"
            f" with {call.code}{applied}, after {causes.name(fault)}."
        )
        return _Cause(call.start, text, fault, failure)

    def _at_last_write(self, entry: Entry) -> _Cause:
        if not (versions := self._history.versions.get(entry.key)):
            return _Cause(self._recording.end, "No call that a fault made fail had written it.")
        last = versions[-1]
        fault = self._fault_before(last.change.time)
        by = ""
        if last.call and last.writer != APISERVER:
            by = f" by {_request(last.call)} of {_with_article(last.writer)}"
        verb = "deleted" if last.change.value is None else "last written"
        return _Cause(
            last.change.time, f"It was {verb}{by} {when(last.change.time, fault)}.", fault
        )

    def _fault_before(self, time: int) -> Fault | None:
        return next((fault for fault in reversed(self._faults) if fault.start <= time), None)

    def _input_of(self, *names: str) -> bytes | None:
        """Return the key of the input object, often an owner, whose name occurs in `names`."""
        keys = filter(None, map(self._input_in, names))
        return max(keys, key=lambda key: len(key.rpartition(b"/")[2]), default=None)

    def _input_in(self, name: str) -> bytes | None:
        if name not in self._inputs_by_name:
            words_ = re.split(r"(?<=[^\W_])(?=[\W_])|(?<=[\W_])(?=[^\W_])", name)
            ends = range(1, len(words_) + 1)
            parts = ("".join(words_[start:end]) for end in ends for start in range(end))
            longest = max((part for part in parts if part in self._inputs), key=len, default="")
            self._inputs_by_name[name] = self._inputs.get(longest)
        return self._inputs_by_name[name]


def _failed_calls(recording: Recording) -> list[_FailedCall]:
    """Return the program's calls that failed because of a fault, oldest first."""
    call_causes = causes.Causes(recording)
    copies = [each for each in recording.processes if each.role in (Role.PROGRAM, Role.SHARED)]
    failed = (
        (copy.name, call)
        for copy in copies
        for call in copy.calls
        if call.failed and call.method not in WAITING and not call.rejected
    )
    explained = ((who, call, call_causes.of_call(call, call.end)) for who, call in failed)
    failures = [_FailedCall(who, call, fault) for who, call, fault in explained if fault]
    return sorted(failures, key=lambda each: each.call.start)


def _inputs(recording: Recording, history: KeyHistory) -> dict[str, bytes]:
    """Return the keys of the objects that the program has not created, by name."""
    copies = {each.name: each for each in recording.processes if each.role is Role.PROGRAM}
    calls = (call for copy in copies.values() for call in copy.calls if call.method == "create")
    created = {requests.parse("GET", call.key.decode()).span.key for call in calls}
    by_name = defaultdict(list)
    for key, versions in history.versions.items():
        if key not in created and versions[0].writer not in copies and versions[0].change.stored:
            by_name[key.rpartition(b"/")[2].decode(errors="replace")].append(key)
    return {name: keys[0] for name, keys in by_name.items()}  # the oldest key of each name


def _deletion(versions: Sequence[Version]) -> Change | None:
    """Return the event that began an object's deletion; None if it is alive or was recreated."""
    began = None
    for change in (each.change for each in reversed(versions)):
        stored = decode(change.key, change.stored)
        metadata = stored.fields.get("metadata", {}) if stored and stored.fields else {}
        if change.value is not None and not metadata.get("deletionTimestamp"):
            break
        began = change
    return began


def _name(call: Call) -> str:
    return requests.parse("GET", call.key.decode()).name if call.method in VERBS else ""


def _writes_object(call: Call, entry: Entry) -> bool:
    """Return whether a request writes an object, or another with the same generated name."""
    if call.method not in WRITE_VERBS:
        return False
    key = requests.parse("GET", call.key.decode()).span.key
    prefix = entry.key.rpartition(b"/")[0] + b"/" + entry.name.rpartition("/")[2].encode()
    return key.startswith(prefix[:-1]) if prefix.endswith(b"*") else key == entry.key


def _written(call: Call) -> list[bytes]:
    return [each.key for each in call.operations(all_branches=True) if each.action is Action.PUT]


def _writes(call: Call, keys: Collection[bytes]) -> bool:
    writes = (
        o for o in call.operations(all_branches=True) if o.action in (Action.PUT, Action.DELETE)
    )
    return any(write.span.covers(key) for write in writes for key in keys)


def _request(call: Call) -> str:
    return f"{call.method} {printable(request_text(call), 200)}"


def _with_article(who: str) -> str:
    return who if " " in who else f"the {who}"
