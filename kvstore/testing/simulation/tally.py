"""Counts the attempts and successes of a test's seeds, for the summary of a pass."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from typing import Final

from kvstore.api.operations import Action
from kvstore.cluster.recording.calls import OK, OPEN, Call
from kvstore.cluster.recording.key_history import KeyHistory, lock_of
from kvstore.cluster.recording.records import Validity
from kvstore.cluster.recording.run import Change, Recording
from kvstore.testing.checks.finding import Doubt, Level
from kvstore.testing.simulation.trial import Outcome
from kvstore.text.words import count, printable, quoted

_ROUTINE_METHODS: Final = ("Check", "Status", "MemberList", "Authenticate")
"""Calls that client libraries make automatically, which do not count as the program's work."""
_FAULT_CODES: Final = ("UNAVAILABLE", "DEADLINE_EXCEEDED", "CANCELLED")


@dataclass(slots=True)
class Work:
    """The results of the program's calls.

    Attributes:
        writes: the number of applied writes, excluding writes of lock keys.
        answered_writes, failed_writes: the calls that attempted a write, even if a compare failed.
        successes: the calls that succeeded, by process.
        errors: the failed calls, by whether a fault may explain them, their methods and messages.
        queued: the locks that the program has requested.
    """

    writes: int = 0
    answered_writes: int = 0
    failed_writes: int = 0
    locks: int = 0
    successes: Counter[str] = field(default_factory=Counter)
    errors: Counter[tuple[bool, str, str]] = field(default_factory=Counter)
    queued: set[bytes] = field(default_factory=set)

    @classmethod
    def of(cls, recording: Recording, history: KeyHistory) -> Work:
        """Count a run's calls. The test's own calls count only if no other process made any."""
        work = cls()
        callers = [each for each in recording.processes if each.calls]
        lock_keys = work._count_locks(history)
        for process in [each for each in callers if each.name != "test"] or callers:
            work.successes[process.name] += 0
            for call in process.calls:
                work._count(process.name, call, lock_keys)
        return work

    def _count(self, process_name: str, call: Call, lock_keys: set[bytes]) -> None:
        if call.method in _ROUTINE_METHODS and not (call.failed and call.method == "Authenticate"):
            return
        if call.failed:
            may_be_fault = bool(call.hits) or call.code in _FAULT_CODES
            self.errors[may_be_fault, call.method, call.message or call.code] += 1
        if call.revision or call.heard or (call.code == OK and not call.failed):
            self.successes[process_name] += 1
        if call.code != OPEN and any(
            each.action in (Action.PUT, Action.DELETE)
            and each.key not in lock_keys
            and lock_of(each.key, each.lease) == each.key
            for each in call.operations(all_branches=True)
        ):
            if call.revision:
                self.writes += 1
            if call.read_at:
                self.answered_writes += 1
            else:
                self.failed_writes += 1

    def _count_locks(self, history: KeyHistory) -> set[bytes]:
        """Count the lock acquisitions, and return the keys of all locks."""
        keys = {v.change.key for v in history.in_order if _is_lock(history, v.change)}
        plain_keys = sorted(key for key in history.versions if key not in keys)
        for lock, handovers in history.handovers.items():
            holders = [each.holder for each in handovers if each.holder and each.holder.key in keys]
            if holders:
                self.queued.add(lock)
                # Clients wait for every older key under a lock's name, with a lease or without.
                others = [history.versions[key] for key in _with_prefix(plain_keys, lock + b"/")]
                lasting = [v[0].change.revision for v in others if v[-1].change.value is not None]
                blocked_from = min(lasting, default=float("inf"))
                self.locks += sum(holder.since.revision < blocked_from for holder in holders)
        return keys

    def add(self, other: Work) -> None:
        self.writes += other.writes
        self.answered_writes += other.answered_writes
        self.failed_writes += other.failed_writes
        self.locks += other.locks
        self.successes.update(other.successes)
        self.errors.update(other.errors)
        self.queued |= set(sorted(other.queued)[:1])

    def idle(self) -> str:
        """Return why the program did no useful work, or "" if it did some."""
        ranked_errors = sorted(self.errors.most_common(), key=lambda each: each[0][0])
        (_, method, message), times = next(iter(ranked_errors), ((False, "", ""), 0))
        error = f'; {count(times, f"{method} call")} failed with "{printable(message, 200)}"'
        if self.successes and not self.successes.total():
            return f"none of its calls succeeded{error if times else ''}"
        if self.failed_writes and not self.answered_writes:
            return f"none of its writes succeeded{error}"
        if self.queued and not self.locks and not self.answered_writes:
            return f"it never got the lock {quoted(min(self.queued))}"
        return ""


def _is_lock(history: KeyHistory, change: Change) -> bool:
    """Return whether a leased key is a lock: named after its lease, or held by several callers."""
    lock = lock_of(change.key, change.lease) if change.lease else None
    return lock is not None and (lock != change.key or len(history.users[lock]) > 1)


def _with_prefix(keys: list[bytes], prefix: bytes) -> list[bytes]:
    return keys[bisect_left(keys, prefix) : bisect_left(keys, prefix + b"\xff")]


@dataclass(slots=True)
class Result:
    """The result of one seed, in a form that a worker process can send.

    Attributes:
        error: its failure in words, or "".
        unproven: why it proves too little, although faults touched the program or none was due.
        untouched: why no fault touched the program, or "".
        outcome: the full outcome, or None if a worker process ran the seed.
    """

    seed: int
    error: str = ""
    unproven: str = ""
    untouched: str = ""
    faults_asked: bool = True
    scripted: bool = False
    faults: Counter[str] = field(default_factory=Counter)
    work: Work = field(default_factory=Work)
    found: dict[str, Level] = field(default_factory=dict)
    doubt: Doubt | None = None
    reached: dict[str, bool] = field(default_factory=dict)
    unfelt: frozenset[str] = frozenset()
    aimable: Collection[str] = ()
    outcome: Outcome | None = None

    @classmethod
    def of(cls, outcome: Outcome) -> Result:
        recording = outcome.recording
        verdict = outcome.verdict
        if outcome.error is not None:
            return cls(outcome.plan.seed, repr(outcome.error), outcome=outcome)
        unknown = verdict.validity is Validity.UNKNOWN and not verdict.doubt
        missed = outcome.faults_asked and not verdict.touching
        return cls(
            seed=outcome.plan.seed,
            unproven=verdict.reason if unknown and not missed else "",
            untouched="" if verdict.touching else _why_untouched(outcome),
            faults_asked=outcome.faults_asked,
            scripted=recording.scripted,
            faults=Counter(fault.name for fault in recording.faults if fault.effect),
            work=Work.of(recording, verdict.history),
            found={found.check: found.first.level for found in verdict.found},
            doubt=verdict.doubt,
            reached=outcome.reached,
            unfelt=outcome.unfelt,
            aimable=outcome.aimable,
            outcome=outcome,
        )


def _why_untouched(outcome: Outcome) -> str:
    if not outcome.recording.faults and not outcome.steps:
        return "none was injected while it ran; await sim.chaos(), or give the fault a target"
    if not any(process.calls for process in outcome.recording.processes):
        return "no process called the cluster"
    return "keep it calling the cluster while they last, with the keys that they select"


class Tally:
    """Totals over the seeds that have not failed.

    Attributes:
        faults_asked: the test has asked for a fault in any seed.
        examples: for each check, the first seed with its gravest finding.
        found: for each check, the number of seeds with a finding.
        in_doubt: the seeds with a loss that the checks cannot judge.
        unproven: why the first seed that proves too little does so, or "".
        reached: for each name of `sometimes`, the number of seeds in which it was true.
    """

    def __init__(self) -> None:
        self.seeds: list[int] = []
        self.faults_asked = False
        self._touched = 0
        self._scripted = True
        self.faults: Counter[str] = Counter()
        self.work = Work()
        self.examples: dict[str, Result] = {}
        self.found: Counter[str] = Counter()
        self.in_doubt: list[Result] = []
        self.unproven = ""
        self.reached: Counter[str] = Counter()
        self.unfelt: frozenset[str] | None = None

    @property
    def passed(self) -> int:
        """The number of seeds that count. If the test asks for faults, one must touch it."""
        return self._touched if self.faults_asked else len(self.seeds)

    def add(self, result: Result) -> None:
        self.seeds.append(result.seed)
        self.faults_asked |= result.faults_asked
        if not result.untouched:
            self._touched += 1
        self._scripted &= result.scripted
        self.faults.update(result.faults)
        self.work.add(result.work)
        self.found.update(result.found.keys())
        if result.unproven and not self.unproven:
            self.unproven = f"seed {result.seed} proves too little: {result.unproven}"
        if result.doubt:
            self.in_doubt.append(replace(result, outcome=None))  # outcomes take much memory
        self.reached.update({name: int(true) for name, true in result.reached.items()})
        self.unfelt = result.unfelt & (result.unfelt if self.unfelt is None else self.unfelt)
        for check, level in result.found.items():
            if check not in self.examples or level < self.examples[check].found[check]:
                self.examples[check] = result

    def idle(self) -> str:
        """See `Work.idle`. A test that only fails its own calls on purpose is exempt."""
        if not self.faults_asked and not self.work.successes:
            return "no process called the cluster"
        own_calls = self._scripted and set(self.work.successes) == {"test"}
        return "" if own_calls else self.work.idle()

    def heading(self) -> str:
        first = self.seeds[0]
        last = self.seeds[-1]
        which = f" ({first} to {last})" if last - first + 1 == len(self.seeds) else ""
        which = f" ({first})" if len(self.seeds) == 1 else which
        others = len(self.seeds) - self.passed
        untouched = f"; no fault touched the program in {others:,} more" if others else ""
        return f"{count(self.passed, 'seed')} passed{which}{untouched}."

    def lines(self) -> Iterator[str]:
        """Yield the summary, without its heading and the findings."""
        work = self.work
        faults = ", ".join(f"{name} {times:,}" for name, times in self.faults.most_common())
        yield f"faults: {faults or 'none'}" if self.faults_asked else "faults: none were asked for"
        calls = f"{work.successes.total():,} succeeded, {work.errors.total():,} failed"
        yield f"calls: {calls}; writes: {work.writes:,}; locks taken: {work.locks:,}"
        if idle := [name for name, successes in work.successes.items() if not successes]:
            yield f"no call succeeded in: {printable(', '.join(idle), 200)}"
        for name, seeds in self.reached.items():
            yield f'sometimes "{printable(name, 200)}": true in {count(seeds, "seed")}'
        if not self.found:
            yield "findings: none"
