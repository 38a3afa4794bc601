"""The sentences that follow the verdict on a program."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from kvstore.cluster.faults.calls import SCRATCH_KEY
from kvstore.cluster.recording.records import NS_PER_S, Validity
from kvstore.cluster.recording.run import Recording, Role
from kvstore.nemesis import steps
from kvstore.testing.chaos import ports
from kvstore.testing.chaos.compare.expected import How
from kvstore.testing.chaos.copies import LOG_BYTES, OUTPUT_LAG_NS
from kvstore.testing.chaos.doubts import evidence
from kvstore.testing.chaos.doubts.named_keys import NamedKeys
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.chaos.output import last_words
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.checks import futile, terms, writes
from kvstore.testing.checks.verdict import Verdict
from kvstore.text.words import count, printable, without_ansi

KILL: Final = "kill-copy"
MAX_RESTARTS: Final = 5
MAX_FAILING_KINDS: Final = 3
MAX_CHECK_LINES: Final = 200
"""How many of a failed check's last lines are searched for keys and values."""
MAX_OWN_LINES: Final = 30
"""The same for the program, whose failure is at the end of its log."""


def of(plan: Plan, outcome: Outcome, verdict: Verdict, named: NamedKeys | None) -> list[str]:
    is_timed = plan.steps is None and (not plan.sweeps or plan.has_seconds)
    stepped = dict.fromkeys(step.name for step in plan.steps or ())
    general = _notes(outcome, verdict.validity, plan.faults if is_timed else list(stepped))
    doubts = [*_failing_requests(outcome.recording, verdict), *_panics(outcome)]
    if "two-leaders" not in plan.allowed:
        doubts += _election(outcome.recording)
    calls = _calls_in_doubt(outcome, verdict, named)
    return [*calls, *verdict.notes, *doubts, *_advice(plan, outcome, verdict), *general]


def named_keys(outcome: Outcome, verdict: Verdict) -> NamedKeys | None:
    """Return the keys in the last words of a program that has failed by exiting."""
    copy = outcome.culprit
    if not (copy and _has_evidence(outcome)) or outcome.has_failed_check or outcome.hung:
        return None
    lines = list(copy.last_output())[-MAX_OWN_LINES:]
    # Earlier lines are a log, which names keys that have nothing to do with the failure.
    last = [line for line in lines if line.time > lines[-1].time - OUTPUT_LAG_NS]
    return NamedKeys(verdict.run, [without_ansi(line.text) for line in last])


def _has_evidence(outcome: Outcome) -> bool:
    return bool(outcome.hits) and not outcome.untested


def _calls_in_doubt(outcome: Outcome, verdict: Verdict, named: NamedKeys | None) -> list[str]:
    """Return the evidence for a failure of the program or of --check."""
    if not (outcome.culprit and _has_evidence(outcome)):
        return []
    writes = list(named.lines()) if named else []
    if named and named.has_faults:
        return writes
    most = MAX_CHECK_LINES if outcome.has_failed_check else MAX_OWN_LINES
    last = list(outcome.culprit.last_output())[-most:]
    kills = {copy.name: copy.kills for copy in outcome.processes}
    output = "\n".join(without_ansi(line.text) for line in last)
    return [*writes, *evidence.lines(verdict.run, kills, output)]


def _failing_requests(recording: Recording, verdict: Verdict) -> Iterator[str]:
    unreported = (each for each in futile.failing_kinds(recording) if each not in verdict.reason)
    for clause in islice(unreported, MAX_FAILING_KINDS):
        yield f"One kind of request never worked: {clause}."


def _panics(outcome: Outcome) -> Iterator[str]:
    """Yield notes on Go panics that controller-runtime recovered from, which cause no exit."""
    for copy in outcome.processes:
        if (panics := copy.panics).count:
            yield (
                f"{copy.log} has {count(panics.count, 'recovered panic')}. The first, at"
                f" {panics.time / NS_PER_S:.1f} s, was: {printable(panics.message, 200)}"
            )


def _election(recording: Recording) -> Iterator[str]:
    """Yield a note if several copies wrote objects without a working leader election."""
    copies = [each for each in recording.processes if each.role is Role.PROGRAM]
    leases = terms.leases(call for copy in copies for call in copy.calls)
    writers = [
        copy
        for copy in copies
        if any(writes.is_work(call, leases) and writes.made_a_change(call) for call in copy.calls)
    ]
    if len(writers) < 2:
        return
    held_leases = [{(c.key, c.holder) for c in copy.calls if c.holds_lease} for copy in copies]
    if not any(held_leases):
        yield (
            f"{len(writers)} copies wrote objects, and none held a Lease. If only one should work"
            " at a time, turn its election on; kubebuilder's needs --leader-elect."
        )
    elif len(set().union(*held_leases)) < sum(map(len, held_leases)):
        yield (
            "Several copies held one Lease under the same identity, so each took itself for the"
            " leader. They share a host name here; add KVSTORE_COPY to the identity."
        )


def _advice(plan: Plan, outcome: Outcome, verdict: Verdict) -> Iterator[str]:
    """Yield advice on the options that could change the verdict."""
    checks = [name for name in verdict.errors if name not in set(How)]
    if (outcome.differences or outcome.found) and outcome.still_ran:
        yield (
            f"The program had {plan.patience_s:g} s to repair that. If it needs"
            " longer on purpose, raise --patience."
        )
    elif replace(verdict, errors=checks).needs_patience:
        remedy = _how_to_accept(plan, checks[0])
        yield (
            f"A process has {plan.patience_s:g} s to answer an incident. If yours waits longer on"
            f" purpose, raise --patience; if it need not answer, {remedy}."
        )
    if outcome.has_failed_check and plan.service and not outcome.untested:
        yield "If the program is a job that had not finished, omit --service and raise --timeout."
    if verdict.failure and not outcome.untested:
        yield from _advice_on_exit(plan, outcome)
    if (
        plan.strict
        and verdict.validity is Validity.VALID
        and _no_watched_key_changed(outcome.recording)
    ):
        remedy = "Let the load keep" if plan.load else "Pass --load with a command that keeps"
        remedy += " writing there"
        yield f"No watched key changed during the faults, so no event could be lost. {remedy}."
    if verdict.validity is Validity.VALID and not any(copy.kills for copy in outcome.processes):
        yield f"The program itself was never killed. To test a crash too, {_how_to_kill(plan)}."


def _how_to_kill(plan: Plan) -> str:
    if plan.steps is not None:
        # As early as possible, because the program may exit before a further step.
        taken = set(steps.timed(plan.steps))
        number = min(set(range(1, len(taken) + 2)) - taken)
        return f"add {KILL}@{number} to --steps"
    return f"run it with only --faults {KILL}" if KILL in plan.faults else "pass --restartable"


def _how_to_accept(plan: Plan, check: str) -> str:
    return f"pass --allow {check}{', and do not name it in --deny' if check in plan.denied else ''}"


def _advice_on_exit(plan: Plan, outcome: Outcome) -> Iterator[str]:
    if outcome.culprit is None or outcome.culprit.name not in plan.names:
        return
    if outcome.hung:
        yield "If it needs more time, raise --timeout."
    elif not outcome.call_count and not plan.kubernetes:
        yield f"To reach the cluster, {ports.advice(plan.ports, plan.size)}."
    elif plan.is_service and not plan.supervised and outcome.hits:
        yield "If it exits on purpose, for a supervisor to start it again, pass --supervised."
    elif plan.supervised and outcome.recording.healing is not None:
        yield "If it needs longer without faults before a start succeeds, raise --patience."


def _no_watched_key_changed(recording: Recording) -> bool:
    copies = (each for each in recording.processes if each.role is Role.PROGRAM)
    watched = {watch.span for copy in copies for call in copy.calls for watch in call.watches}
    began = min((fault.start for fault in recording.faults), default=0)
    changed = {each.key for each in recording.changes if each.time >= began} - {SCRATCH_KEY}
    return bool(watched) and not any(span.covers(key) for key in changed for span in watched)


def _notes(outcome: Outcome, validity: Validity, faults: Sequence[str]) -> list[str]:
    notes = list(outcome.notes)
    if validity is Validity.VALID:
        hit = set(outcome.all_hits)
        missed = {name: outcome.with_need(name) for name in outcome.missed if name not in hit}
        missed |= {n: f"{n} (needs {need})" for n, need in outcome.unfelt.items() if n not in hit}
        # Omit a combined fault such as "a+b" if "a" is listed already.
        if listed := [
            v for n, v in missed.items() if "+" not in n or n.split("+")[0] not in missed
        ]:
            notes.append(f"Nothing to hit while they lasted: {', '.join(listed)}.")
        tried = {step.name for step, _ in outcome.steps} | {*outcome.left_out, *outcome.unfelt}
        if untried := [name for name in faults if name not in tried | hit]:
            notes.append(f"The run ended before these faults came: {', '.join(untried)}.")
    for copy, end in outcome.restarted[:MAX_RESTARTS]:
        last = printable(last_words(copy.output, end.time + OUTPUT_LAG_NS), 200)
        note = f"At {end.time / NS_PER_S:.1f} s, {copy.name} {end.text}, and was started again."
        if last:
            note += f" Its last line was: {last}"
        notes.append(note)
    if more := len(outcome.restarted[MAX_RESTARTS:]):
        notes.append(f"The report has {count(more, 'more such exit')}.")
    if whole_from := outcome.recording.whole_from:
        notes.append(f"The report omits the calls of the first {whole_from / NS_PER_S:.0f} s.")
    for copy in outcome.processes:
        if dropped := copy.lines - len(copy.output):
            where = "the start of its output" if copy.logged_bytes > LOG_BYTES else "them"
            notes.append(
                f"The report omits {count(dropped, 'line')} of {copy.name}; {copy.log} has {where}."
            )
    return notes
