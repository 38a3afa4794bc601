"""The verdict on a run of a program, which is a function of its recording.

Chaos and `simulate` call `judge` repeatedly as the recording grows. Besides the verdict so far, it
tells them whether to go on running (`wait_ns`), and whether to make a control run without faults
(`needs_control`). A run is invalid if a process has failed, or if a check has found an error.
Otherwise it is unknown if it proves nothing, as when no fault touched the program, or if the checks
cannot judge a loss. A *strict* run also counts watches and keys, and ends at the first suspicion.

A check's `Finding` passes through up to three stages in `_apply`:

    open      the process still has time to recover, until `Finding.certain_at`
    suspect   the time is up, but the program may drop this watch or key even without faults
    final     an error or a warning

Example: in a strict run, a fault cuts a program's watch at 2 s. The watched key changes at 3 s, and
the program never watches it again. It has 10 s to recover.

    recording                        verdict
    up to 5 s                        valid so far; `wait_ns` asks for about 7 s more
    up to 15 s                       invalid for watch-abandoned, but `needs_control`
    with a control run that keeps    invalid, and final
      the watch

If the key never changes, the loss did no evident harm. The finding is then only a warning, and the
run is unknown, with a `doubt` that names the watch. Denying or allowing the check decides it.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from kvstore.cluster.recording import causes
from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.records import NS_PER_S, Fault, Validity
from kvstore.cluster.recording.run import Exit, Process, Recording, Role
from kvstore.testing.checks.control import confirm, permanent_ns, soften
from kvstore.testing.checks.finding import Doubt, Finding, Found, Level
from kvstore.testing.checks.futile import never_wrote
from kvstore.testing.checks.rules import CHECKS, Check
from kvstore.testing.checks.run import Holding, RecordedCopy, Run
from kvstore.testing.checks.spans import NEVER
from kvstore.text.words import count

FAULT_FREE_S: Final = 10.0
"""Time for which a strict run goes on after healing, since an incident can be slow to show."""
_CALLERS: Final = (Role.PROGRAM, Role.SHARED)


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The outcome of a run.

    Attributes:
        run: the recording, as far as the checks could judge it.
        reason: why it is not valid, as a clause.
        failure: how a process has failed, as a clause.
        errors: the names of the checks that found an error.
        touching: the faults that affected the program, up to its failure if it failed.
        notes: what the checks could not judge.
        wait_ns: if the run went on for this long, an open incident would be resolved or certain.
        awaits_recovery: an open incident will be an error unless its process recovers.
        suspicions: the findings that only a control run, or a longer one, can decide.
        doubt: what was lost for good, if that alone makes the run unknown.
    """

    validity: Validity
    run: Run = field(repr=False)
    reason: str = ""
    failure: str = ""
    errors: Sequence[str] = ()
    found: Sequence[Found] = ()
    touching: Sequence[Fault] = ()
    notes: Sequence[str] = ()
    wait_ns: int = 0
    awaits_recovery: bool = False
    suspicions: Sequence[Finding] = ()
    doubt: Doubt | None = None

    @property
    def needs_control(self) -> bool:
        """Whether a control run could change the verdict."""
        is_proven = any(f.check in self.errors and not f.first.suspect for f in self.found)
        return bool(self.suspicions) and not (self.failure or is_proven)

    @property
    def control_ns(self) -> int:
        """The time that a control run needs to decide all suspicions."""
        start = max(each.suspect.start for each in self.suspicions if each.suspect)
        return max(self.run.recording.end, start + permanent_ns(self.run)) + NS_PER_S

    @property
    def history(self) -> KeyHistory:
        return self.run.history

    @property
    def failed_check(self) -> str:
        """The check that has made the run invalid, unless a process has failed."""
        return self.errors[0] if self.errors and not self.failure else ""

    @property
    def needs_patience(self) -> bool:
        """Whether a longer backoff might explain an error. No backoff explains a late write."""
        return bool(set(self.errors) - {"write-without-lock", "two-leaders"})


class _Result(NamedTuple):
    """The outcome of one check. `open` are the findings that are not certain yet."""

    found: Found | None
    open: Sequence[Finding]
    suspicions: Sequence[Finding] = ()
    doubts: Sequence[Holding] = ()


def judge(
    recording: Recording,
    *,
    strict: bool = False,
    allowed: Collection[str] = (),
    denied: Collection[str] = (),
    patience_s: float | None = None,
    control: Recording | None = None,
    needs_fault: bool = True,
) -> Verdict:
    """Judge by the exits, by the checks, and with `needs_fault` by whether one had an impact."""
    run = Run(recording, patience_s)
    results = []
    crashes = []
    control_run = Run(control, patience_s) if control else None
    for check in (check for name, check in CHECKS.items() if name not in allowed):
        try:
            results.append(_apply(check, run, control_run, strict=strict, denied=denied))
        except Exception as error:  # keep the other checks' results if one crashes
            crashes.append(f"the check {check.name} has crashed with {error!r}")
    found = sorted((each.found for each in results if each.found), key=lambda f: f.first.level)
    errors = [each for each in found if each.first.level is Level.ERROR]
    if not strict:  # only a control run can turn a suspicion into a failure
        errors = [each for each in errors if not each.first.suspect]
    still_open = [finding for each in results for finding in each.open]
    failure, circumstances, touching = _first_failure(run)
    doubt = None
    if failure or errors:
        validity = Validity.INVALID
        reason = (failure + circumstances) or _errors_words(errors)
    else:
        untouched = needs_fault and not touching
        why = "no fault touched it" if untouched else _why_unknown(run, crashes, strict=strict)
        reason = (never_wrote(recording) if run.on_kubernetes else "") or why
        if not reason and (doubt := _doubt(run, results)):
            reason = doubt.text
        validity = Validity.UNKNOWN if reason else Validity.VALID
    notes = _notes(run, still_open) if strict and validity is Validity.VALID else []
    if unproven := [each.check for each in found if each.first.suspect]:
        notes.append(f"No control run without faults has confirmed {' or '.join(unproven)}.")
    return Verdict(
        validity=validity,
        run=run,
        reason=reason,
        failure=failure,
        errors=[each.check for each in errors],
        found=found,
        touching=touching,
        notes=[*notes, *(f"Findings may be missing: {each}." for each in crashes)],
        wait_ns=max((each.certain_at - recording.end for each in still_open), default=0),
        awaits_recovery=any(each.level is Level.ERROR or each.suspect for each in still_open),
        suspicions=[finding for each in results for finding in each.suspicions],
        doubt=doubt,
    )


def _doubt(run: Run, results: Sequence[_Result]) -> Doubt | None:
    checks: dict[Holding, str] = {}
    for result in results:
        if found := result.found:
            losses = [lost for lost in result.doubts if not _came_back(run, lost)]
            if found.first.level is Level.ERROR and found.first.suspect:  # without a control run
                losses.append(found.first.suspect)
            checks |= dict.fromkeys(losses, found.check)
    if not checks:
        return None
    first = min(checks, key=lambda lost: lost.end)
    others = len({(lost.copy, lost.span) for lost in checks}) - 1
    more = ""
    if others:
        more = f", and {count(others, 'other watch or key', 'other watches or keys')}"
    text = f"{first.copy.who} lost its {first.words} for good{more}"
    return Doubt(text, tuple(sorted({*checks.values()})))


def _came_back(run: Run, lost: Holding) -> bool:
    same = (each for each in run.holdings[lost.kind] if each.span == lost.span)
    return any(each.copy.process is lost.copy.process and each.start > lost.end for each in same)


def _apply(
    check: Check, run: Run, control: Run | None, *, strict: bool, denied: Collection[str]
) -> _Result:
    certain = []
    still_open = []
    findings = list(check.find(run))
    if is_denied := check.name in denied:  # a mere count waits for its control run
        findings = [f if f.is_count else replace(f, level=Level.ERROR) for f in findings]
    if not strict or any(each.level is Level.ERROR and not each.suspect for each in findings):
        findings = [each for each in findings if not each.is_count]
    reported = {each.suspect for each in findings if not each.is_count}
    findings = [each for each in findings if not (each.is_count and each.suspect in reported)]
    if not is_denied:
        findings = [soften(run, each) for each in findings]
    if control:
        confirmed = (confirm(run, control, each, is_denied=is_denied) for each in findings)
        findings = list(filter(None, confirmed))
    for finding in findings:
        copy = run.copy_at(finding.who, finding.time)
        if finding.time < run.since:
            continue
        if finding.certain_at <= (copy.end if copy else run.recording.end):
            certain.append(finding)
        elif copy is not None and copy.running and _may_become_certain(run, copy, finding):
            still_open.append(finding)
    if not certain:
        return _Result(None, still_open)
    first = min(
        certain,
        key=lambda each: (each.level, bool(each.suspect), not each.is_good_example, each.time),
    )
    suspicions = [each for each in certain if each.suspect]
    doubts = [each.doubt for each in certain if each.doubt]
    found = Found(check.name, check.advice, first, len(certain))
    return _Result(found, still_open, suspicions, doubts)


def _may_become_certain(run: Run, copy: RecordedCopy, finding: Finding) -> bool:
    """Return whether to keep waiting. A finding that needs another call gets one more patience."""
    return finding.certain_at < NEVER or copy.end < run.due(copy, finding.time) + run.patience


def _first_failure(run: Run) -> tuple[str, str, list[Fault]]:
    """Return the first process failure, its circumstances, and the faults that had an impact."""
    recording = run.recording
    callers = [p for p in recording.processes if p.role in _CALLERS and p.calls]
    if failures := [(end, p) for p in recording.processes for end in p.exits if end.failed]:
        end, process = min(failures, key=lambda each: each[0].time)
        failure = f"{'' if ' ' in process.name else 'the '}{process.name} {end.text}"
        return failure, *_circumstances(run, callers, end, process)
    # A fault after the last call has tested nothing, unless the test itself looks at its effect.
    last_call = max((call.end for process in callers for call in process.calls), default=-1)
    return "", "", run.causes.touching(callers, recording.end if recording.scripted else last_call)


def _why_unknown(run: Run, crashes: Sequence[str], *, strict: bool) -> str:
    """Return why a run without findings still proves nothing, or ""."""
    if crashes:
        return crashes[0]
    if not strict:  # the program has judged itself
        return ""
    if run.blind_spot:
        return _blind_spot(run)
    return _ended_with_a_watch(run) if run.on_kubernetes else ""


def _errors_words(errors: Sequence[Found]) -> str:
    return f"the checks found {' and '.join(map(_with_fault, errors))}"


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
        whom = "it"
        callers = [process, *(each for each in callers if each.role is Role.SHARED)]
    whom += "".join(f" or {each.name}" for each in callers if each.role is Role.SHARED)
    if touching := run.causes.touching(callers, end.time):
        which = f"Faults that had touched {whom}: {causes.listed(touching)}"
    else:
        which = f"No fault had touched {whom}, of {len(hits)} that took effect"
    return f". {which}", touching


def _ended_with_a_watch(run: Run) -> str:
    """Return a reason if a controller exited for good as soon as a fault ended its watch."""
    for copy in run.latest.values():
        if copy.watches and copy.end < (run.recording.healing or 0):
            watch, stream = copy.watches[-1]
            is_last = copy.calls[-1].start <= watch.end > copy.end - NS_PER_S
            if watch.broken and is_last and (fault := run.causes.of_call(stream, watch.end)):
                return f"{copy.who} exited as soon as {causes.name(fault)} had ended its watch"
    return ""


def _blind_spot(run: Run) -> str:
    judged = max(0, run.recording.end - run.since) / NS_PER_S
    return f"the checks judged only the last {judged:.0f} s, because {run.blind_spot}"


def _notes(run: Run, still_open: Sequence[Finding]) -> list[str]:
    notes = []
    if run.since:
        notes.append("The checks judged only the time after the last rollback.")
    if still_open:
        notes.append("The run ended while a process had yet to mend the effect of a fault.")
    healing = run.recording.healing
    needed_until = NEVER if healing is None else healing + FAULT_FREE_S * NS_PER_S
    # A later copy may have made no call.
    ends = {c: max([c.end, *(e.time for e in c.process.exits)]) for c in run.latest.values()}
    if early := [copy for copy, end in ends.items() if end < needed_until]:
        who = early[0].who if len(early) == 1 else count(len(early), "process", "processes")
        notes.append(
            f"The checks can judge the last faults only if a process runs for {FAULT_FREE_S:g} s"
            f" after healing, and {who} ended earlier."
        )
    return notes
