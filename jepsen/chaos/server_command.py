"""``kvstore chaos`` without a command: test the server with the built-in workloads."""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from typing import Final

from jepsen.chaos import judging
from jepsen.chaos.invocation import REPORT, Invocation, facts
from jepsen.chaos.progress import Progress
from jepsen.chaos.runner import HISTORY, Plan, Result, run
from jepsen.mutants.registry import Chaos, Mutant, mutants
from jepsen.report import glossary, html
from jepsen.verdict import Verdict
from kvstore.testing import unshare
from kvstore.testing.recording.records import Validity

TERMS: Final = """\
the summary has one line for each check:
  valid     everything observed agrees with the guarantees
  invalid   a guarantee was broken; the findings follow, and the report has their operations
  unknown   too few operations, or the check ran out of budget; this does not mean valid
  checked   number of operations (or members, snapshots) that the check has judged

a check passes if:
""" + "".join(f"  {name:14}{meaning}\n" for name, meaning in glossary.CHECKS.items())


def execute(invocation: Invocation) -> Validity:
    """Run, print the verdict and write the report.

    Raises NotStarted, or KeyboardInterrupt with a text that says what was kept.
    """
    options, directory = invocation.options, invocation.directory
    plan = Plan(
        options.seed,
        workloads=options.workloads,
        faults=options.faults,
        size=options.size,
        seconds=options.seconds,
        fault_s=options.fault_seconds,
        pause_s=options.pause_seconds,
        clients=options.clients,
        rate=options.rate,
        flags=options.flags,
        network=options.network,
        directory=directory,
        program=invocation.server,
    )
    if plan.network == "namespaces":
        unshare.enter()
    command, report = invocation.repeat(), directory / REPORT
    try:
        with Progress(sys.stdout) as progress:
            progress.say(f"seed {plan.seed}, in {directory}")
            result = run(plan, progress=progress)
            progress.phase("writing the report")
            html.write(report, page(result, command))
    except KeyboardInterrupt:
        written = directory / HISTORY
        how = f"history so far: {written}" if written.exists() else "clients had done nothing yet"
        raise KeyboardInterrupt(how) from None
    sys.stdout.write(summary(result))
    if options.mutant:
        outcome = mutant_outcome(result.verdicts, mutants()[options.mutant])
        print(f"mutant {options.mutant}: {outcome}")
    print(f"report: {report}")
    print(f"repeat: {command}")
    print(f"judge again: python -m jepsen check {shlex.quote(str(directory))}")
    return result.validity


def mutant_outcome(verdicts: Sequence[Verdict], mutant: Mutant) -> str:
    """Say whether a run exposed the mutant. Any invalid run did."""
    invalid = [verdict for verdict in verdicts if verdict.validity is Validity.INVALID]
    if not invalid:
        return "NOT found; jepsen/results/README.md says what finds it"
    found = f"found by {', '.join(dict.fromkeys(verdict.checker for verdict in invalid))}"
    kinds = {f"{v.checker}: {finding.kind}" for v in invalid for finding in v.findings}
    # Other mutants list findings of the simulation or of power cuts, which chaos never reports.
    if isinstance(mutant.hunt, Chaos) and kinds.isdisjoint(mutant.told_by):
        return f"{found}, but not by a usual finding such as '{mutant.told_by[0]}'"
    return found


def page(result: Result, command: str) -> str:
    """Return the report of a run as HTML."""
    plan = result.plan
    rate = f"{plan.rate:g} operations per second each"
    own = {"network": plan.network, "clients": f"{plan.clients} for each workload, {rate}"}
    return html.render(
        result.records,
        result.verdicts,
        title=f"Chaos, seed {plan.seed}",
        command=command,
        facts=facts(plan.seed, plan.size, plan.program, plan.flags) | own,
        left_out=result.left_out,
    )


def summary(result: Result) -> str:
    """Return the verdicts as text."""
    return judging.summary(result.verdicts, result.records)
