"""Finds the calls that a fault left in doubt, each with what its process did next.

A correct program meets all of these cases too. So a case states only facts, and its `risk` says
how often such facts mean harm.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import Final

from kvstore.api.operations import Action
from kvstore.cluster.recording import requests
from kvstore.cluster.recording.calls import OPEN, STREAMS, VERBS, Call
from kvstore.cluster.recording.key_history import Version
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.cluster.recording.run import Process, Reach, Role
from kvstore.testing.checks import writes
from kvstore.testing.checks.run import Run
from kvstore.text.key_shapes import key_shape
from kvstore.text.words import quoted

_LOOK_AHEAD: Final = 200
"""How many calls of a process are searched for what led to a call or followed it."""


class Kind(Enum):
    APPLIED = auto()
    NOT_APPLIED = auto()
    KILLED = auto()
    OUTDATED = auto()
    UNREAD = auto()


class Risk(IntEnum):
    LOW = auto()
    """The process repeated the same write, or nobody else wrote while it was away."""
    UNCLEAR = auto()
    HIGH = auto()
    """A write is missing for good, or has replaced one that its process could not know of."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """The effect of one fault on a process.

    Attributes:
        text: what happened, as a clause.
        suspects: the calls in doubt.
        context: the calls that show what became of them, each with its process's name.
    """

    kind: Kind
    risk: Risk
    who: str
    fault: Fault
    text: str
    suspects: Sequence[Call]
    context: Sequence[tuple[str, Call]]


def find(run: Run, kills: Mapping[str, Sequence[int]]) -> list[Case]:
    """Return all cases. `kills` has the times of each process's exits through a fault."""
    effects = Effects(run)
    callers = (p for p in run.recording.processes if p.role not in (Role.CHECK, Role.SERVER))
    finders = (_Finder(run, effects, process) for process in callers)
    return [case for each in finders for case in each.cases(kills.get(each.name, ()))]


class Effects:
    """The writes of all calls: those that they made, or else those that they asked for."""

    def __init__(self, run: Run) -> None:
        self.unanswered = {write.call: write for write in run.history.unanswered}
        self._made: dict[Call, dict[bytes, str | None]] = defaultdict(dict)
        for version in run.history.in_order:
            if version.call:
                self._made[version.call][version.change.key] = version.change.value

    def was_applied(self, call: Call) -> bool:
        return call in self._made or call in self.unanswered or bool(call.revision)

    def of(self, call: Call) -> Mapping[bytes, str | None]:
        """Return each written key with its quoted value, or with None for a deletion."""
        if call.method in VERBS:
            if not writes.is_work(call, ()):
                return {}
            key = requests.parse("PUT", call.key.decode(errors="replace")).span.key
            return self._made.get(call) or {key: ""}
        return self._made.get(call) or {
            each.key: each.value if each.action is Action.PUT else None
            for each in call.operations(all_branches=True)
            if each.action in (Action.PUT, Action.DELETE)
        }


class _Finder:
    """Finds the cases of one process."""

    def __init__(self, run: Run, effects: Effects, process: Process) -> None:
        self._run = run
        self._effects = effects
        self._process = process
        self.name = process.name
        self._who = process.name if " " in process.name else f"the {process.name}"
        self._calls = [call for call in process.calls if call.method not in STREAMS]
        self._writes = [call for call in self._calls if effects.of(call)]
        self._applied = [call for call in self._writes if effects.was_applied(call)]

    def cases(self, kills: Sequence[int]) -> Iterator[Case]:
        found = [*filter(None, map(self._killed, kills))]
        explained = {call for case in found for call in case.suspects}
        yield from found
        for call in self._calls:
            if call.failed and not call.rejected and call not in explained:
                fault = self._run.causes.of_call(call, call.end)
                if fault and (case := self._failed(call, fault)):
                    yield case
        yield from {case.suspects[0]: case for case in self._outdated(kills)}.values()

    def _failed(self, call: Call, fault: Fault) -> Case | None:
        if call.only_reads:
            return self._unread(call, fault)
        if not (written := self._effects.of(call)):
            return None
        shapes = set(map(key_shape, written))

        def is_similar(later: Call) -> bool:
            keys = self._effects.of(later)
            return self._has_result(later) and not shapes.isdisjoint(map(key_shape, keys))

        following = _first(self._writes, call.end, is_similar)
        is_repeat = following is not None and self._effects.of(following) == written
        other = self._other_write(following, call.start) if following else None
        is_settled = is_repeat and not other
        risk = Risk.HIGH if other and is_repeat else Risk.UNCLEAR
        if self._effects.was_applied(call):
            kind = Kind.APPLIED
            text = f"a write took effect, but {self._who} got an error or gave up"
            write = self._effects.unanswered.get(call)
            if write and write.overwritten:
                text += f"; it came late, and replaced revision {write.overwritten.revision}"
                risk = Risk.HIGH
            elif is_settled and following and self._effects.was_applied(following):
                risk = Risk.LOW
        elif is_settled:
            return None
        else:
            kind = Kind.NOT_APPLIED
            text = f"a write of {self._who} failed, and did not take effect"
            risk = Risk.HIGH if self._is_missing(call) else risk
        read = self._read_for(following, call.end) if following else None
        following = following or _first(self._calls, call.end, self._has_result)
        return self._case(kind, risk, fault, text, [call], read, following, other=other)

    def _unread(self, call: Call, fault: Fault) -> Case | None:
        """Return a case if a process has written instead of repeating a failed read."""
        following = _first(self._calls, call.end, lambda c: c.only_reads or self._effects.of(c))
        is_load = self._process.role is Role.LOAD
        if following is None or not self._effects.was_applied(following) or is_load:
            return None
        is_blind = _reads_any(call, self._effects.of(following))
        text = f"a read of {self._who} failed, and its next request was a write"
        risk = Risk.HIGH if is_blind else Risk.UNCLEAR
        return self._case(Kind.UNREAD, risk, fault, text, [following], call)

    def _killed(self, time: int) -> Case | None:
        fault = self._last_on_process(time)
        began = max((end.time for end in self._process.exits if end.time < time), default=0)
        own = self._writes[_index(self._writes, began) : _index(self._writes, time)]
        last = next((call for call in reversed(own) if self._effects.was_applied(call)), None)
        is_cut_off = own and own[-1] is not last and not own[-1].answered
        unsent = own[-1] if is_cut_off else None
        if fault is None or not (suspects := [call for call in (last, unsent) if call]):
            return None
        when = "after its last write"
        if unsent:
            when = "between two writes" if last else "at its first write"
            when += ", and only the first took effect" if last else ", which did not take effect"
        text = f"{self._who} was killed at {time / NS_PER_S:.1f} s, {when}"
        restart = _first(self._applied, time, bool)
        risk = Risk.HIGH if unsent and self._is_missing(unsent) else Risk.UNCLEAR
        if unsent and restart and self._effects.of(restart) == self._effects.of(unsent):
            risk = Risk.LOW
        return self._case(Kind.KILLED, risk, fault, text, suspects, restart)

    def _outdated(self, kills: Sequence[int]) -> Iterator[Case]:
        """Yield the first write after each freeze or disconnection, and after each lost lease."""
        run = self._run
        killers = [self._last_on_process(time) for time in kills]
        for fault in run.recording.faults:
            if self._is_on_process(fault) and not any(fault is each for each in killers):
                yield from self._write_after(fault.start, fault, "was held up")
        for version in run.history.in_order:
            if version.expired and version.ended and version.ended.owner == self.name:
                time = version.change.time
                if cause := run.causes.of_expiry(self._process, time):
                    key = quoted(version.change.key)
                    what = f"lost {key} with its lease at {time / NS_PER_S:.1f} s"
                    since = max(version.ended.since.time, cause.start)
                    yield from self._write_after(since, cause, what, version)

    def _write_after(
        self, time: int, fault: Fault, what: str, lost: Version | None = None
    ) -> Iterator[Case]:
        revision = lost.change.revision if lost else 0
        # The fault may hold back a write that began before it.
        write = _first(
            self._applied, time - NS_PER_S, lambda c: c.end > time and c.revision > revision
        )
        if write is None or write.leases():  # a write with a lease starts afresh
            return
        since = min(time, write.start)
        exits = (end.time for end in self._process.exits)
        if any(since < each < write.start for each in exits):
            return
        other = self._other_write(write, since)
        text = f"{self._who} {what}, and then wrote"
        text += f" a key that {other.writer} had changed meanwhile" if other else ""
        risk = Risk.HIGH if other else Risk.UNCLEAR if lost else Risk.LOW
        read = self._read_for(write, 0)
        yield self._case(Kind.OUTDATED, risk, fault, text, [write], read, other=other)

    def _case(
        self,
        kind: Kind,
        risk: Risk,
        fault: Fault,
        text: str,
        suspects: Sequence[Call],
        *own: Call | None,
        other: Version | None = None,
    ) -> Case:
        context = [(self.name, call) for call in own if call]
        context += [(other.writer, other.call)] if other and other.call else []
        return Case(
            kind=kind,
            risk=risk,
            who=self.name,
            fault=fault,
            text=text,
            suspects=suspects,
            context=context,
        )

    def _has_result(self, call: Call) -> bool:
        return call.code != OPEN and (call.answered or self._effects.was_applied(call))

    def _read_for(self, write: Call, since: int) -> Call | None:
        """Return the last successful read of a write's keys between a time and that write."""
        end = _index(self._calls, write.start)
        earlier = self._calls[max(_index(self._calls, since), end - _LOOK_AHEAD) : end]
        reads = (call for call in reversed(earlier) if call.only_reads and call.answered)
        return next((read for read in reads if _reads_any(read, self._effects.of(write))), None)

    def _is_missing(self, call: Call) -> bool:
        """Return whether a key that a call should have written has not changed since."""
        versions = (self._run.history.versions.get(key) for key in self._effects.of(call))
        return any(not own or own[-1].change.time < call.start for own in versions)

    def _other_write(self, write: Call, since: int) -> Version | None:
        """Return another process's write since a time, if `write` has replaced it."""
        for key in self._effects.of(write):
            own = self._run.history.versions.get(key, [])
            index = bisect_left(own, write.revision, key=lambda each: each.change.revision)
            replaced = own[index - 1] if index else None
            is_foreign = replaced and replaced.call and replaced.writer != self.name
            if replaced and is_foreign and replaced.change.time > since:
                return replaced
        return None

    def _is_on_process(self, fault: Fault) -> bool:
        reach = self._run.recording.reach[fault.name]
        return self.name in fault.targets and reach in (Reach.PROCESSES, Reach.CONNECTIONS)

    def _last_on_process(self, time: int) -> Fault | None:
        faults = reversed(self._run.recording.faults)
        return next((f for f in faults if f.start <= time and self._is_on_process(f)), None)


def _reads_any(call: Call, keys: Collection[bytes]) -> bool:
    return any(read.span.covers(key) for read in call.operations() for key in keys)


def _index(calls: Sequence[Call], time: int) -> int:
    return bisect_left(calls, time, key=lambda call: call.start)


def _first(calls: Sequence[Call], since: int, matches: Callable[[Call], object]) -> Call | None:
    start = _index(calls, since)
    return next(filter(matches, calls[start : start + _LOOK_AHEAD]), None)
