"""Runs the trials of ``kvstore chaos -- COMMAND``, prints the verdict and writes the report."""

from __future__ import annotations

import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from jepsen.chaos.invocation import REPORT, Invocation, UsageError
from jepsen.chaos.program import shrink, trial
from jepsen.chaos.program.copies import LOG_BYTES, CannotStart
from jepsen.chaos.program.outcome import Outcome, judge, with_need
from jepsen.chaos.program.schedule import Step
from jepsen.chaos.progress import LinesOnly, Progress
from jepsen.report import glossary, html
from kvstore.testing.kube.programs import ControlPlaneError
from kvstore.testing.report import program
from kvstore.testing.report.key_history import KeyHistory, Notice
from kvstore.testing.report.program_run import ProgramRun, Shrunk
from kvstore.testing.report.records import Validity
from kvstore.testing.report.words import count, printable, without_ansi

LAST_LINES: Final = 10


def require_programs(command: Sequence[str], check: str | None) -> None:
    """Raise UsageError if the command or the check cannot run, before a cluster is started."""
    if not command:
        raise UsageError("there is no command after --")
    name = command[0]
    if "{copy}" not in name and shutil.which(name) is None:
        hint = ""
        if os.path.isfile(name):
            hint = f"; run chmod +x {name}" if "/" in name else f"; write ./{name}"
        elif " " in name or "=" in name:
            hint = f"; for a shell's syntax, write: -- sh -c {shlex.quote(' '.join(command))}"
        raise UsageError(f"there is no program {name!r} that can be run{hint}")
    if first := re.match(r"\s*([\w./-]+)(\s|$)", check or ""):
        asked = ["/bin/sh", "-c", 'command -v -- "$0"', first[1]]
        if subprocess.run(asked, capture_output=True, check=False).returncode:
            raise UsageError(f"--check: there is no program {first[1]!r}")


def execute(invocation: Invocation) -> Validity:
    """Raises NotStarted, UsageError, or KeyboardInterrupt with a text that says what was kept."""
    options, directory = invocation.options, invocation.directory
    plan = trial.Plan(
        command=invocation.command,
        check=options.check or "",
        copies=options.copies,
        loop=options.loop,
        kubernetes=options.kubernetes,
        seed=options.seed,
        faults=options.faults,
        named_faults=options.named_faults,
        steps=options.steps,
        seconds=options.seconds,
        fault_s=options.fault_seconds,
        pause_s=options.pause_seconds,
        timeout_s=options.timeout,
        size=options.size,
        user=options.user or "",
        cluster={"program": invocation.server, "flags": options.flags, "tls": options.tls},
        directory=directory,
    )
    try:
        with Progress(sys.stdout) as progress:
            progress.say(f"seed {plan.seed}, in {directory}")
            outcome = _run(plan, progress)
            progress.phase("writing the report")
            run = _report(invocation, outcome)
            _write(invocation, run)
            if options.shrink and run.validity is Validity.INVALID and outcome.hits:
                progress.say(run.sentence)
                shrunk = _shrink(invocation, plan, outcome, progress)
                run = replace(run, shrunk=shrunk, sentence=_with_fewest(run, outcome, shrunk))
                _write(invocation, run)
    except (CannotStart, ControlPlaneError) as error:
        raise UsageError(str(error)) from None
    except KeyboardInterrupt:
        raise KeyboardInterrupt(
            f"all processes have ended, and their logs are in {directory}"
        ) from None
    sys.stdout.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
    print(_summary(run, outcome, directory / REPORT))
    return run.validity


def _shrink(invocation: Invocation, plan: trial.Plan, first: Outcome, progress: Progress) -> Shrunk:
    numbers = itertools.count(1)

    def fails(steps: Sequence[Step]) -> bool:
        directory = plan.directory / "shrink" / str(number := next(numbers))
        directory.mkdir(parents=True, exist_ok=True)
        names = ", ".join(map(str, steps)) or "no fault"
        progress.phase(f"shrinking, run {number}: {names}")
        smaller = replace(plan, steps=[step.number for step in steps], directory=directory)
        failure = _run(smaller, LinesOnly(lambda _: None)).failure
        progress.say(f"  run {number}: {printable(failure.text) if failure else 'passed'}")
        return bool(failure and first.failure and failure.problem is first.failure.problem)

    fewest, failures = shrink.shrink([step for step, _ in first.hits], fails)
    chosen = ",".join(str(step.number) for step in fewest) or "none"
    command = invocation.repeat(steps=chosen, shrink=None)
    return Shrunk([str(step) for step in fewest], failures, shrink.CONFIRMATIONS, command)


def _with_fewest(run: ProgramRun, outcome: Outcome, shrunk: Shrunk) -> str:
    """Return the verdict with the faults that shrinking has left, if they failed again."""
    if not shrunk.failures or outcome.failure is None:
        return run.sentence
    faults = f"with only {', '.join(shrunk.faults)}" if shrunk.faults else "without any fault"
    again = f"It failed in {shrunk.failures} of {shrunk.runs} runs {faults}."
    return printable(f"Invalid: {outcome.failure.text}. {again}")


def _run(plan: trial.Plan, progress: Progress) -> Outcome:
    """Run a trial. Then delete the members' data, 65 MB each, and keep their logs."""
    try:
        return trial.run(plan, progress)
    finally:
        for data in plan.directory.glob("members/*/"):
            shutil.rmtree(data, ignore_errors=True)


def _report(invocation: Invocation, outcome: Outcome) -> ProgramRun:
    options = invocation.options
    whole = options.steps is None
    validity, sentence = judge(outcome, options.named_faults if whole else ())
    processes = outcome.recorded()
    late = [n for n in KeyHistory(processes, outcome.changes).notices if n.late]
    notes = _notes(outcome, validity, options.faults if whole else ())
    if late and validity is Validity.INVALID:  # whichever copy has failed, this is a lead
        sentence += f" {_late(late, outcome)}"
    elif late:
        notes.insert(0, _late(late, outcome))
    return ProgramRun(
        validity=validity,
        sentence=printable(sentence, 2000),
        program=shlex.join(invocation.command),
        repeat=invocation.repeat(shrink=None),
        processes=processes,
        changes=list(outcome.changes),
        faults=[fault for _, fault in outcome.steps],
        samples=outcome.samples,
        healing=outcome.healing,
        notes=notes,
        facts=invocation.facts(),
        left_out=outcome.left_out,
        explain=glossary.fault,
    )


def _late(writes: Sequence[Notice], outcome: Outcome) -> str:
    """Return the last write after a lease's end, and the fault that held its writer up, if any."""
    last = writes[-1]
    during = [f for _, f in outcome.hits if last.who in f.targets and f.start <= last.time <= f.end]
    under = "".join(f", under {fault.name}" for fault in during[-1:])
    more = f" The report lists {len(writes) - 1:,} more like it." if writes[1:] else ""
    return f"At {last.time / 1e9:.1f} s{under}, {last.who} {last.text}.{more}"


def _write(invocation: Invocation, run: ProgramRun) -> None:
    """Write the report, which may be passed on, without the password of --user."""
    if user := invocation.options.user:
        hidden = f"{user.partition(':')[0]}:PASSWORD"

        def hide(command: str) -> str:
            return shlex.join(word.replace(user, hidden) for word in shlex.split(command))

        shrunk = run.shrunk and replace(run.shrunk, command=hide(run.shrunk.command))
        run = replace(run, program=hide(run.program), repeat=hide(run.repeat), shrunk=shrunk)
    html.write(invocation.directory / REPORT, program.render(run))


def _notes(outcome: Outcome, validity: Validity, faults: Sequence[str]) -> list[str]:
    notes = list(outcome.notes)
    if validity is Validity.VALID:
        hit = {fault.name for _, fault in outcome.steps if fault.effect}
        unfelt = [
            f"{name} (needs {need})" for name, need in outcome.unfelt.items() if name not in hit
        ]
        if missed := dict.fromkeys([*map(with_need, outcome.missed), *unfelt]):
            notes.append(f"Nothing to hit while they lasted: {', '.join(missed)}.")
        tried = {step.name for step, _ in outcome.steps} | {*outcome.left_out, *outcome.unfelt}
        if untried := [name for name in faults if name not in tried]:
            notes.append(f"The run ended before these faults came: {', '.join(untried)}.")
    if dropped := outcome.dropped_calls:
        notes.append(f"The report omits the first {count(dropped, 'call')}.")
    for copy in outcome.processes:
        if dropped := copy.lines - len(copy.output):
            where = "the start of its output" if copy.logged_bytes > LOG_BYTES else "them"
            notes.append(
                f"The report omits {count(dropped, 'line')} of {copy.name}; {copy.log} has {where}."
            )
    return notes


def _summary(run: ProgramRun, outcome: Outcome, report: Path) -> str:
    lines = [""]
    if outcome.failure and (copy := outcome.failure.copy) and copy.output:
        lines.append(f"last lines of {copy.log}:")
        last = list(copy.output)[-LAST_LINES:]
        lines += [*(f"  {printable(without_ansi(line.text), 300)}" for line in last), ""]
    lines += [
        run.sentence,
        *map(printable, run.notes),
        f"report: {report}",
        f"repeat: {run.repeat}",
    ]
    if (shrunk := run.shrunk) is not None:
        faults = ", ".join(shrunk.faults) or "none, so the program fails without faults too"
        lines.append(f"fewest faults: {faults}; failed in {shrunk.failures} of {shrunk.runs} runs")
        lines.append(f"repeat those: {shrunk.command}")
    return "\n".join(lines)
