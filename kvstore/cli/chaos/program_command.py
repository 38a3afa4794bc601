"""Runs the trials of ``kvstore chaos -- COMMAND``, prints the verdict and writes the report."""

import itertools
import math
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from kvstore.cli.chaos.invocation import REPORT, Invocation, UsageError
from kvstore.cli.chaos.program_options import TIMEOUT_S
from kvstore.cluster.kubernetes.programs import ControlPlaneError
from kvstore.cluster.processes import placeholders
from kvstore.cluster.recording import file
from kvstore.cluster.recording.records import NS_PER_S, Validity
from kvstore.nemesis import interrupts
from kvstore.nemesis.progress import LinesOnly, Progress
from kvstore.nemesis.steps import Step, spell
from kvstore.testing.chaos import notes, series, shrink, trial
from kvstore.testing.chaos.compare.expected import How
from kvstore.testing.chaos.control import Control
from kvstore.testing.chaos.copies import CannotStart
from kvstore.testing.chaos.outcome import Outcome, judge
from kvstore.testing.chaos.output import last_lines
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.references import Comparison
from kvstore.testing.checks import patience
from kvstore.testing.checks.spans import NEVER
from kvstore.testing.checks.verdict import Verdict
from kvstore.testing.report import coverage, junit, program
from kvstore.testing.report.program_run import ProgramRun, Shrunk, by_anchor
from kvstore.text.words import printable

LAST_LINES: Final = 10
MAX_NAME: Final = 200
"""The longest name of the test in the JUnit file, which is the program's command."""
MAX_SPELLED: Final = 60
"""Most steps listed in the printed command that repeats a run. A longer run gets only its seed."""
LONGER: Final = 10
"""The factor by which the printed command raises --timeout for a program that still ran."""


def require_programs(command: Sequence[str], **shell_commands: str | None) -> None:
    """Raise UsageError if the command, or an option's shell command, cannot run."""
    if not command:
        raise UsageError("there is no command after --")
    name = command[0]
    if "copy" not in placeholders.names_in(name) and shutil.which(name) is None:
        hint = ""
        if os.path.isfile(name):
            hint = f"; run chmod +x {name}" if "/" in name else f"; write ./{name}"
        elif " " in name or "=" in name:
            hint = f"; for a shell's syntax, write: -- sh -c {shlex.quote(' '.join(command))}"
        raise UsageError(f"there is no program {name!r} that can be run{hint}")
    for option, text in shell_commands.items():
        if first := re.match(r"\s*([\w./-]+)(\s|$)", text or ""):
            lookup = ["/bin/sh", "-c", 'command -v -- "$0"', first[1]]
            if subprocess.run(lookup, capture_output=True, check=False).returncode:
                raise UsageError(f"--{option}: there is no program {first[1]!r}")


def plan_of(invocation: Invocation) -> Plan:
    options = invocation.options
    return Plan(
        command=invocation.command,
        check=options.check or "",
        load=options.load or "",
        setup=options.setup or "",
        ready=options.ready or "",
        service=options.service,
        supervised=options.supervised,
        ports=options.ports,
        compare=options.compare,
        ignored=options.ignore or (),
        shows_values=options.show_values,
        copies=options.copies,
        loop=options.loop,
        kubernetes=options.kubernetes,
        nodes=options.nodes,
        manifests=options.apply or (),
        updates=options.update or (),
        strict=options.strict,
        allowed=options.allow or (),
        denied=options.denied,
        patience_s=options.patience or patience.default_s(kubernetes=options.kubernetes),
        seed=options.seed,
        faults=options.faults,
        named_faults=options.named_faults,
        first=options.first,
        owed=options.owed,
        steps=options.steps,
        seconds=options.seconds,
        has_seconds=options.has_seconds,
        fault_s=options.fault_seconds,
        pause_s=options.pause_seconds,
        timeout_s=options.timeout or TIMEOUT_S,
        may_take_s=options.timeout or 0.0,
        size=options.size,
        user=options.user or "",
        cluster={
            "program": invocation.server,
            "flags": options.flags,
            "tls": options.tls,
            "import_file": getattr(options, "import"),
        },
        directory=invocation.directory,
    )


def execute(invocation: Invocation) -> Validity:
    """Test the program. Raises NotStarted, UsageError."""
    options = invocation.options
    directory = invocation.directory
    plan = plan_of(invocation)
    run_trial: series.RunTrial = trial.run
    if plan.compare and not plan.sweeps:
        run_trial = Comparison(plan, trial.run).trial
    if not plan.sweeps:
        run_trial = Control(run_trial).trial
    began = time.monotonic()
    try:
        with Progress(sys.stdout) as progress:
            progress.say(f"seed {plan.seed}, in {directory}")
            deciding, outcome, verdict, sentence = series.test(plan, run_trial, progress)
            progress.phase("writing the report")
            run = _report(invocation, deciding, outcome, verdict, sentence)
            _write(invocation, run, outcome, began)
            _save(run, directory, progress)
            if options.shrink and run.validity is Validity.INVALID and outcome.hits:
                progress.say(run.sentence)
                run = _shrink(invocation, plan, run_trial, outcome, verdict, run, progress)
                _write(invocation, run, outcome, began)
    except (CannotStart, ControlPlaneError) as error:
        raise UsageError(str(error)) from None
    print(_summary(run, outcome, directory / REPORT))
    return run.validity


def _shrink(
    invocation: Invocation,
    plan: Plan,
    run_trial: series.RunTrial,
    first: Outcome,
    verdict: Verdict,
    run: ProgramRun,
    progress: Progress,
) -> ProgramRun:
    """Return the report with the fewest faults that fail, or after an interrupt with a note."""
    failing = [step for step, _ in first.hits]
    numbers = itertools.count(1)
    changes = dict[str, object](shrink=None)
    if plan.strict and not plan.check and not verdict.failed_check:
        # With fewer faults, a strict run would stop the program before it can fail.
        plan = replace(plan, may_take_s=max(plan.may_take_s, first.recording.end / NS_PER_S))
        changes["timeout"] = round(max(plan.may_take_s, plan.timeout_s))

    def fails(steps: Sequence[Step]) -> bool:
        if interrupts.received():
            raise interrupts.Interrupted
        directory = plan.directory / "shrink" / str(number := next(numbers))
        directory.mkdir(parents=True, exist_ok=True)
        names = ", ".join(map(str, steps)) or "no fault"
        progress.phase(f"shrinking, run {number}: {names}")
        smaller = replace(plan, steps=steps, directory=directory)
        outcome = run_trial(smaller, LinesOnly(lambda _: None))
        if outcome.interrupted:
            raise interrupts.Interrupted
        rerun, _ = judge(smaller, outcome)
        invalid = rerun.validity is Validity.INVALID
        progress.say(f"  run {number}: {printable(_problem(rerun)) if invalid else 'passed'}")
        is_same = invalid and _failure_kind(outcome) == _failure_kind(first)
        if verdict.failed_check:
            is_same = verdict.failed_check in rerun.errors
        if is_same:
            failing[:] = steps
        return is_same

    blamed = [found.first.fault for found in verdict.found]
    suspects = [step for step, fault in first.hits if fault in blamed]
    try:
        fewest, failures = shrink.shrink(tuple(failing), fails, suspects)
    except interrupts.Interrupted:
        so_far = f"The fewest faults that had failed by then are --steps={spell(failing)}."
        return replace(run, notes=[*run.notes, f"Shrinking was interrupted. {so_far}"])
    command = invocation.repeat(steps=spell(fewest), **changes)
    shrunk = Shrunk([str(step) for step in fewest], failures, shrink.CONFIRMATIONS, command)
    return replace(run, shrunk=shrunk, sentence=_with_fewest(run, verdict, shrunk))


def _failure_kind(outcome: Outcome) -> tuple[bool, ...]:
    """Tell an exit, a hang and a failed check apart."""
    return () if outcome.culprit is None else (outcome.has_failed_check, outcome.hung)


def _problem(verdict: Verdict) -> str:
    if verdict.failed_check in set(How):
        return "the state differs from that without faults"
    return verdict.failure or f"the checks found {verdict.failed_check}"


def _with_fewest(run: ProgramRun, verdict: Verdict, shrunk: Shrunk) -> str:
    """Return the verdict's sentence, naming the minimal faults if they reproduced the failure."""
    if not shrunk.failures:
        return run.sentence
    faults = f"with only {', '.join(shrunk.faults)}" if shrunk.faults else "without any fault"
    failure_rate = f"It failed in {shrunk.failures} of {shrunk.runs} runs {faults}."
    return printable(f"Invalid: {_problem(verdict)}. {failure_rate}")


def _report(
    invocation: Invocation, plan: Plan, outcome: Outcome, verdict: Verdict, sentence: str
) -> ProgramRun:
    named = notes.named_keys(outcome, verdict)
    return ProgramRun(
        recording=outcome.recording,
        validity=verdict.validity,
        sentence=printable(sentence, 2000),
        choices=_choices(invocation, plan, outcome, verdict),
        program=shlex.join(invocation.command),
        repeat=invocation.repeat(shrink=None, **_steps_option(plan, outcome)),
        found=verdict.found,
        coverage=outcome.coverage,
        keys=named.keys if named else (),
        shows_values=plan.shows_values,
        notes=notes.of(plan, outcome, verdict, named),
        facts=invocation.facts(),
        left_out=outcome.left_out,
        explain=lambda name: outcome.catalogue[name].meaning,
    )


def _choices(
    invocation: Invocation, plan: Plan, outcome: Outcome, verdict: Verdict
) -> dict[str, str]:
    """Return the commands that decide what the run has left open."""
    if outcome.overdue and verdict.validity is Validity.UNKNOWN and not outcome.interrupted:
        longer = invocation.repeat(timeout=math.ceil(LONGER * max(plan.timeout_s, TIMEOUT_S)))
        choices = {"If it needs more time": longer}
        if plan.load or not plan.compare:  # else it has exited in the references
            choices["If it is a service"] = invocation.repeat(service=True, loop=None)
        return choices
    if (doubt := verdict.doubt) is None:
        return {}
    options = invocation.options
    denied = ",".join(dict.fromkeys([*(options.deny or ()), *doubt.checks]))
    allowed = ",".join(dict.fromkeys([*(options.allow or ()), *doubt.checks]))
    losses = (each.first.certain_at for each in verdict.found if each.first.doubt)
    until_loss = _steps_option(plan, outcome, until=min(losses, default=NEVER))
    return {
        "To fail on that": invocation.repeat(deny=denied, shrink=None, **until_loss),
        "To accept that": invocation.repeat(allow=allowed, **_steps_option(plan, outcome)),
    }


def _steps_option(plan: Plan, outcome: Outcome, until: int = NEVER) -> dict[str, str]:
    """Return the --steps that repeat the faults up to a time, or nothing if the seed must do."""
    steps = [step for step, fault in outcome.steps if fault.start <= until]
    lists_steps = 0 < len(steps) <= MAX_SPELLED and not (plan.sweeps or outcome.further)
    return {"steps": spell(steps)} if lists_steps else {}


def _save(run: ProgramRun, directory: Path, progress: Progress) -> None:
    """Save the recording. A full disk is only reported, so that the verdict is still printed."""
    try:
        file.save(run.recording, directory)
    except OSError as error:
        progress.say(f"{file.FILE_NAME} is not complete: {error}")


def _write(invocation: Invocation, run: ProgramRun, outcome: Outcome, began: float) -> None:
    """Write the report and the JUnit file. Mask the password of --user, since both get shared."""
    if invocation.options.user:
        hide = invocation.without_password
        shrunk = run.shrunk and replace(run.shrunk, command=hide(run.shrunk.command))
        run = replace(run, program=hide(run.program), repeat=hide(run.repeat), shrunk=shrunk)
        run = replace(run, choices={purpose: hide(each) for purpose, each in run.choices.items()})
    report = invocation.directory / REPORT
    details = invocation.masked(_summary(run, outcome, report).strip())
    case = junit.Case(printable(run.program, MAX_NAME), run.validity, run.sentence, details)
    junit.write(invocation.directory, [case], time.monotonic() - began)
    report.write_text(program.render(run), encoding="utf-8")


def _summary(run: ProgramRun, outcome: Outcome, report: Path) -> str:
    lines = [""]
    if (copy := outcome.culprit) and copy.output:
        lines.append(f"last lines of {copy.log}:")
        output = copy.last_output() if outcome.has_failed_check else copy.output
        last = last_lines(output, LAST_LINES)
        lines += [*(f"  {printable(line, 300)}" for line in last), ""]
    if run.coverage:
        lines += [*coverage.lines(run.coverage), ""]
    for anchor, found in by_anchor(run.found).items():
        lines += [
            printable(str(found)),
            f"  calls: {report}#{anchor}",
            f"  fix: {found.advice}",
        ]
    if run.found:
        lines.append("")
    lines.append(printable(run.sentence))
    lines += [
        *(f"{purpose}: {command}" for purpose, command in run.choices.items()),
        *map(printable, run.notes),
        f"report: {report}",
        f"repeat: {run.repeat}",
    ]
    if (shrunk := run.shrunk) is not None:
        faults = ", ".join(shrunk.faults) or "none, so the program fails without faults too"
        lines.append(f"fewest faults: {faults}; failed in {shrunk.failures} of {shrunk.runs} runs")
        lines.append(f"repeat those: {shrunk.command}")
    return "\n".join(lines)
