"""The outcome of a trial, and chaos's additions to the verdict on its recording."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from kvstore.cluster.recording import records
from kvstore.cluster.recording.records import NS_PER_S, Validity
from kvstore.cluster.recording.run import Exit, Recording, Role
from kvstore.nemesis.aimer import Aimer
from kvstore.nemesis.faults import failing_writes
from kvstore.nemesis.kind import Kind
from kvstore.nemesis.steps import Step
from kvstore.testing.chaos import untested
from kvstore.testing.chaos.compare import findings
from kvstore.testing.chaos.compare.expected import Difference
from kvstore.testing.chaos.compare.state import State
from kvstore.testing.chaos.copies import Copy
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.checks import absence, futile
from kvstore.testing.checks.control import DOUBT
from kvstore.testing.checks.finding import Found
from kvstore.testing.checks.verdict import Verdict
from kvstore.testing.report.coverage import Coverage, Result
from kvstore.text.words import count

MAX_LISTED: Final = 3
"""Most faults that the verdict on a failed check lists. The calls in doubt say more."""


class Untested(Exception):
    """The run could not test the program. The message is a clause that says why."""


@dataclass(slots=True)
class Outcome:
    """One trial.

    Attributes:
        call_count: all calls of the program, including those that the recording has dropped.
        culprit: the process whose output explains the failure.
        overdue: a copy that should have exited, and how long chaos waited for that after healing.
        hung: that copy has failed, because it stalled and does not do so without faults.
        gave_up: the program has exited cleanly at its start, after an aimed fault.
        aimer: what the run has shown of the kinds of calls, unless no fault was aimed at them.
        lasting: the plan's faults on watches, leases and logins for which the program had any.
        further: the later runs of the series, if all have passed.
        restarted: the exits after which a supervisor has started a copy again.
        unspent_s: the time of the faults that never came, because the program had exited.
        interrupted: a signal has ended the trial, or a run without faults that it needed.
        untested: why the run says nothing about the program, as a clause.
        unfelt: the faults that were skipped, with what the program lacked.
        state: with --compare, the final state, unless the run has failed before.
        still_ran: the program was still running when `state` was read, or else at the end.
        work_s: when the work that led to `state` ended.
        found, coverage: a sweep's findings, and the table of calls by faults.
        control: the recording of the control run, if the checks have needed one.
    """

    catalogue: Mapping[str, Kind]
    recording: Recording = field(default_factory=Recording)
    processes: list[Copy] = field(default_factory=list)
    steps: list[tuple[Step, records.Fault]] = field(default_factory=list)
    call_count: int = 0
    culprit: Copy | None = None
    overdue: tuple[Copy, float] | None = None
    hung: bool = False
    gave_up: bool = False
    aimer: Aimer | None = None
    lasting: Sequence[str] = ()
    further: list[Outcome] = field(default_factory=list)
    restarted: list[tuple[Copy, Exit]] = field(default_factory=list)
    unspent_s: float = 0.0
    interrupted: bool = False
    untested: str = ""
    unfelt: dict[str, str] = field(default_factory=dict)
    left_out: dict[str, str] = field(default_factory=dict)
    errors: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    state: State | None = None
    still_ran: bool = False
    work_s: float = 0.0
    differences: Sequence[Difference] = ()
    found: Sequence[Found] = ()
    coverage: Coverage | None = None
    control: Recording | None = None

    @property
    def hits(self) -> list[tuple[Step, records.Fault]]:
        """The faults that had an effect, in the order of their ends."""
        hits = ((step, fault) for step, fault in self.steps if fault.effect)
        return sorted(hits, key=lambda each: each[1].end)

    @property
    def all_hits(self) -> list[str]:
        """The names of the faults that had an effect in this run or a further one."""
        return [fault.name for run in (self, *self.further) for _, fault in run.hits]

    @property
    def has_failed_check(self) -> bool:
        """Whether the command of --check has failed."""
        failed = (p for p in self.recording.processes if any(end.failed for end in p.exits))
        return self.culprit is not None and any(each.role is Role.CHECK for each in failed)

    @property
    def missed(self) -> list[str]:
        """The kinds of faults that were tried and never had an effect."""
        hit = {fault.name for _, fault in self.hits}
        return list(dict.fromkeys(step.name for step, _ in self.steps if step.name not in hit))

    def with_need(self, name: str) -> str:
        """Return a fault's name, with what it needs from the program."""
        needs = self.catalogue[name].needs
        return f"{name} (needs {needs})" if needs else name


def judge(plan: Plan, outcome: Outcome) -> tuple[Verdict, str]:
    """Return the verdict, and a one-sentence summary for the user."""
    judged = replace(plan, control=outcome.control).judge(outcome.recording)
    if outcome.differences:
        judged = _with_differences(plan, judged, outcome)
    if outcome.found:
        differ = count(
            sum(each.count for each in outcome.found), "result differs", "results differ"
        )
        judged = _with_errors(judged, outcome.found, f"{differ} from the instances without faults")
    if outcome.untested:
        unknown = replace(judged, validity=Validity.UNKNOWN, doubt=None)
        return unknown, f"Unknown: {outcome.untested}."
    is_proven = bool(outcome.differences or outcome.found) or not judged.needs_control
    if judged.validity is Validity.INVALID and (is_proven or not outcome.interrupted):
        if outcome.has_failed_check and len(judged.touching) > MAX_LISTED:
            faults = count(len(judged.touching), "fault")
            return judged, f"Invalid: {judged.failure}, after {faults} had touched the program."
        return judged, f"Invalid: {judged.reason}."
    if outcome.interrupted:
        unknown = replace(judged, validity=Validity.UNKNOWN, doubt=None)
        so_far = f"{count(outcome.call_count, 'call')} and {count(len(outcome.hits), 'fault')}"
        return unknown, f"Unknown: the run was interrupted after {so_far}, without a result."
    why = _unfinished(outcome) or ("" if plan.is_further else _too_little(plan, outcome, judged))
    if not why and plan.is_only_a_service and outcome.still_ran:
        why = untested.service_idle(judged)
    if not (why or judged.doubt):
        why = judged.reason
    if why:
        unknown = replace(judged, validity=Validity.UNKNOWN, doubt=None)
        has_passed = not (_unfinished(outcome) or plan.is_only_a_service)
        result = "the program passed" if has_passed else "nothing failed"
        return unknown, f"Unknown: {result}, but {why}."
    if judged.doubt:
        return judged, f"Unknown: nothing failed, but {judged.doubt.text}. {DOUBT}"
    hits = outcome.all_hits
    tried = f"{count(len(hits), 'fault')} of {count(len(set(hits)), 'kind')}"
    if table := outcome.coverage:
        reached = f"{table.count(Result.PASSED)} of {count(table.count(*Result), 'fault')}"
        return judged, f"Valid: the program passed, and {reached} on its writes were reached."
    calls = count(sum(run.call_count for run in (outcome, *outcome.further)), "call")
    role = " as a service" if plan.is_only_a_service else ""
    return judged, f"Valid: the program passed{role}, with {calls} under {tried}."


def _unfinished(outcome: Outcome) -> str:
    """Say why the program was not tested to its end, or return ""."""
    if outcome.gave_up:
        return "the program gave up at its start, so nothing else was tested"
    if outcome.overdue:
        return f"the program still ran {outcome.overdue[1]:.0f} s after healing, and was stopped"
    return ""


def _too_little(plan: Plan, outcome: Outcome, judged: Verdict) -> str:
    """Say why a program that has passed met too few faults or too little work, or return ""."""
    named = plan.named_faults if plan.steps is None else ()
    why = _unproven(outcome, named, judged) or _closing_fault_missed(plan, outcome)
    if absent := _absence(plan, outcome, judged):
        why = f"{absent.fact}, and {why}" if why else f"{absent.fact}; {absent.advice}"
    if not why and plan.strict and plan.load and not plan.compare:
        why = untested.load_missed(judged.run)
    return why


def _absence(plan: Plan, outcome: Outcome, judged: Verdict) -> absence.Absence | None:
    if plan.compare:  # the same state proves that the program has done its work
        return None
    unspent_ns = round(outcome.unspent_s * NS_PER_S)
    return absence.find(judged.run, unspent_ns=unspent_ns, is_service=plan.is_service)


def _with_differences(plan: Plan, judged: Verdict, outcome: Outcome) -> Verdict:
    """Add the findings of --compare."""
    found = findings.found(
        outcome.differences, outcome.recording, judged.history, shows_values=plan.shows_values
    )
    entries = outcome.state.entries if outcome.state else ()
    noun = "object" if any(each.kind for each in entries) else "key"
    total = sum(abs(len(each.actual) - len(each.expected)) or 1 for each in outcome.differences)
    differ = count(total, f"{noun} differs", f"{noun}s differ")
    return _with_errors(judged, found, f"{differ} from the runs without faults")


def _with_errors(judged: Verdict, found: Sequence[Found], reason: str) -> Verdict:
    return replace(
        judged,
        validity=Validity.INVALID,
        reason=judged.reason if judged.validity is Validity.INVALID else reason,
        doubt=None,
        found=[*found, *judged.found],
        errors=[*judged.errors, *(each.check for each in found)],
    )


def _closing_fault_missed(plan: Plan, outcome: Outcome) -> str:
    """Return a reason if the closing fault hit no write. Earlier faults may have left no trace."""
    is_default = plan.compare and plan.kubernetes and not plan.named_faults and plan.steps is None
    last = [fault for _, fault in outcome.steps[-1:] if fault.name == failing_writes.NAME]
    if plan.sweeps or not is_default or any(fault.effect for fault in last):
        return ""
    advice = "; let --load keep changing objects for at least 30 s, and for all faults 3 minutes"
    return f"it wrote nothing that {failing_writes.NAME} could hit{advice}"


def _unproven(outcome: Outcome, named: Sequence[str], judged: Verdict) -> str:
    """Say why a run without a failure proves too little; "" if it proves enough."""
    if clause := futile.never_wrote(outcome.recording) or untested.no_call_succeeded(
        outcome.recording
    ):
        return clause
    for name in outcome.missed:
        kind = outcome.catalogue[name]
        if name in outcome.errors:
            return f"{name} did not work: {outcome.errors[name]}"
        # A miss is acceptable for a default fault that needs the program to do something.
        if (name in named or not kind.needs) and not kind.may_miss:
            return f"{outcome.with_need(name)} had no effect"
    if impossible := [name for name in named if name in outcome.left_out]:
        return f"{impossible[0]} is not possible here: {outcome.left_out[impossible[0]]}"
    tried = {step.name for step, _ in outcome.steps}
    if tried and (untried := [name for name in named if name not in tried]):
        return f"the run ended before {', '.join(untried)} came"
    if not judged.touching:
        return f"{judged.reason}; keep it calling the cluster while they last, or pass --loop"
    return "" if judged.doubt else judged.reason
