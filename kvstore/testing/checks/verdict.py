"""The verdict on a run of a program, which is a function of its recording."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.testing.checks.finding import Finding, Found, Level
from kvstore.testing.checks.rules import CHECKS, Check
from kvstore.testing.checks.run import CALM_NS, Run
from kvstore.testing.recording import causes
from kvstore.testing.recording.key_history import KeyHistory
from kvstore.testing.recording.records import NS_PER_S, Fault, Validity
from kvstore.testing.recording.run import Exit, Process, Recording, Role
from kvstore.text.words import count

CALM_S: Final = CALM_NS / NS_PER_S
_CALLERS: Final = (Role.PROGRAM, Role.SHARED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The outcome of a run.

    Attributes:
        history: that of the keys, as far as the checks could judge it.
        reason: why it is not valid, as a clause.
        failure: how a process has failed, as a clause.
        errors: the checks that have found one, if they count.
        touching: the faults that the program felt. After a failure, those that may have caused it.
        notes: what the checks could not judge.
        wait_ns: if the run went on for this long, an open incident would be mended or certain.
    """

    validity: Validity
    history: KeyHistory
    reason: str = ""
    failure: str = ""
    errors: Sequence[str] = ()
    found: Sequence[Found] = ()
    touching: Sequence[Fault] = ()
    notes: Sequence[str] = ()
    wait_ns: int = 0

    @property
    def failed_check(self) -> str:
        """The check that has made the run invalid, unless a process has failed."""
        return self.errors[0] if self.errors and not self.failure else ""


def judge(recording: Recording, *, strict: bool = False, allowed: Collection[str] = ()) -> Verdict:
    """Judge by the exits, by the checks if `strict`, and by whether any fault was felt."""
    run = Run(recording)
    results, crashes = [], []
    for check in (check for name, check in CHECKS.items() if name not in allowed):
        try:
            results.append(_apply(check, run))
        except Exception as error:  # a bug of ours must not cost the rest of the verdict
            crashes.append(f"the check {check.name} has crashed with {error!r}")
    found = sorted((each for each, _ in results if each), key=lambda each: each.first.level)
    errors = [each for each in found if strict and each.first.level is Level.ERROR]
    callers = [p for p in recording.processes if p.role in _CALLERS and p.calls]
    failures = [(end, p) for p in recording.processes for end in p.exits if end.failed]
    validity, reason, failure = Validity.INVALID, "", ""
    if failures:
        end, process = min(failures, key=lambda each: each[0].time)
        failure = f"{'' if ' ' in process.name else 'the '}{process.name} {end.text}"
        circumstances, touching = _circumstances(run, callers, end, process)
        reason = failure + circumstances
    else:
        last_call = max((call.end for process in callers for call in process.calls), default=-1)
        touching = run.causes.touching(callers, recording.end if recording.scripted else last_call)
        if errors:
            reason = f"the checks found {' and '.join(map(_with_fault, errors))}"
        elif not touching:
            validity, reason = Validity.UNKNOWN, "no fault touched it"
        elif strict and (crashes or run.blind_spot):
            validity, reason = Validity.UNKNOWN, crashes[0] if crashes else _blind_spot(run)
        elif strict and run.on_kubernetes and (early := _ended_with_a_watch(run)):
            validity, reason = Validity.UNKNOWN, early
        else:
            validity = Validity.VALID
    wait_ns = max((wait for _, wait in results), default=0)
    notes = _notes(run, wait_ns) if strict and validity is Validity.VALID else []
    return Verdict(
        validity=validity,
        history=run.history,
        reason=reason,
        failure=failure,
        errors=[each.check for each in errors],
        found=found,
        touching=touching,
        notes=[*notes, *(f"Findings may be missing: {each}." for each in crashes)],
        wait_ns=wait_ns,
    )


def _apply(check: Check, run: Run) -> tuple[Found | None, int]:
    """Return the findings that the recording supports, and how long the others need."""
    first: Finding | None = None
    number = wait = 0
    for finding in check.find(run):
        life = run.life(finding.who, finding.time)
        if finding.time < run.since:
            continue
        if finding.certain_at <= (life.end if life else run.recording.end):
            number += 1
            first = min(first or finding, finding, key=lambda f: (f.level, not f.telling, f.time))
        elif life is not None and life.running:
            wait = max(wait, finding.certain_at - life.end)
    return Found(check.name, check.advice, first, number) if first else None, wait


def _with_fault(found: Found) -> str:
    fault = found.first.fault
    return f"{found.check} after {causes.name(fault)}" if fault else found.check


def _circumstances(
    run: Run, callers: Sequence[Process], end: Exit, process: Process
) -> tuple[str, list[Fault]]:
    hits = [f for f in run.recording.faults if f.effect and f.start <= end.time]
    if not any(each.role is Role.PROGRAM for each in callers):
        return " without ever calling the cluster", []
    if not hits:
        return " before any fault had an effect", []
    whom = "the program"
    if process.role is Role.PROGRAM:
        whom, callers = "it", [process, *(each for each in callers if each.role is Role.SHARED)]
    whom += "".join(f" or {each.name}" for each in callers if each.role is Role.SHARED)
    if touching := run.causes.touching(callers, end.time):
        which = f"Faults that had touched {whom}: {causes.listed(touching)}"
    else:
        which = f"No fault had touched {whom}, of {len(hits)} that took effect"
    return f". {which}", touching


def _ended_with_a_watch(run: Run) -> str:
    """Say so if a controller took the end of a watch for the end of its work, and left for good."""
    for life in {life.process.name: life for life in run.lives}.values():
        if life.watches and life.end < (run.recording.healing or 0):
            watch, stream = life.watches[-1]
            is_last = life.calls[-1].start <= watch.end > life.end - NS_PER_S
            if watch.broken and is_last and (fault := run.causes.of_call(stream, watch.end)):
                return f"{life.who} exited as soon as {causes.name(fault)} had ended its watch"
    return ""


def _blind_spot(run: Run) -> str:
    judged = max(0, run.recording.end - run.since) / NS_PER_S
    return f"the checks judged only the last {judged:.0f} s, because {run.blind_spot}"


def _notes(run: Run, wait_ns: int) -> list[str]:
    notes = []
    if run.since:
        notes.append("The checks judged only the time after the last rollback.")
    if wait_ns:
        notes.append("The run ended while a process had yet to mend the effect of a fault.")
    last_lives = {life.process.name: life for life in run.lives}
    if early := [life for life in last_lives.values() if life.end < run.calm_after(0)]:
        who = early[0].who if len(early) == 1 else count(len(early), "process", "processes")
        notes.append(
            f"Only a process that runs for {CALM_S:g} s after healing can be shown never to"
            f" recover, and {who} ended earlier."
        )
    return notes
