"""``kvstore chaos`` without a command: test the server with the built-in workloads."""

from __future__ import annotations

import os
import platform
import shlex
import subprocess
import sys
from collections.abc import Sequence
from typing import Final

from jepsen.chaos import judging
from jepsen.chaos.invocation import REPORT, Invocation
from jepsen.chaos.runner import HISTORY, Plan, Result, run
from jepsen.mutants.registry import Mutant, mutants
from jepsen.report import html
from jepsen.verdict import Validity
from kvstore.testing import unshare
from kvstore.version import own_version

TERMS: Final = """\
the summary has one line for each check:
  valid     everything observed agrees with the promises
  invalid   a promise was broken; the findings follow, and the report has their operations
  unknown   too few operations, or the check ran out of budget; this does not mean valid
  checked   number of operations (or members, snapshots) that the check has judged

checks of every run:
  recovery    every member served again after all faults were healed
  hashes      members at the same revision have the same contents
  logs        no member crashed or ended by itself
  faults      checks made by faults themselves: restored snapshots, damaged members
  worth       enough operations succeeded, and the faults had an effect
  monotonic   revisions never went back
  durability  every acknowledged write is on every member at the end
each workload adds a check of its own name; register adds two: linearizable (searches for an
order) and revisions (checks the order that the cluster claims)
"""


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
    try:
        print(f"seed {plan.seed}, in {directory}", flush=True)
        result = run(plan, say=lambda line: print(line, flush=True))
    except KeyboardInterrupt:
        written = directory / HISTORY
        how = f"history so far: {written}" if written.exists() else "clients had done nothing yet"
        raise KeyboardInterrupt(how) from None
    sys.stdout.write(summary(result))
    if options.mutant:
        print(f"mutant {options.mutant}: {_found(result, mutants()[options.mutant])}")
    command, report = invocation.repeat(), directory / REPORT
    html.write(report, page(result, command))
    print(f"report: {report}")
    print(f"repeat: {command}")
    print(f"judge again: python -m jepsen check {shlex.quote(str(directory))}")
    return result.validity


def _found(result: Result, mutant: Mutant) -> str:
    """Say whether the run found the mutant's fault."""
    said = {
        f"{verdict.checker}: {finding.kind}"
        for verdict in result.verdicts
        for finding in verdict.findings
        if verdict.validity is Validity.INVALID
    }
    if said & set(mutant.told_by):
        return "found"
    other = f" (only: {', '.join(sorted(said))})" if said else ""
    return f"NOT found{other}; jepsen/results/README.md says what finds it"


def page(result: Result, command: str) -> str:
    """Return the report of a run as HTML."""
    plan = result.plan
    facts = {
        "seed": str(plan.seed),
        "members": f"{plan.size} × {shlex.join(plan.program)} {shlex.join(plan.flags)}",
        "server": _version(plan.program),
        "network": plan.network,
        "clients": f"{plan.clients} for each workload, {plan.rate:g} operations per second each",
        "kvstore": own_version(),
        "Python": platform.python_version(),
        "system": platform.platform(),
        "cores": str(os.cpu_count()),
    }
    return html.render(
        result.records,
        result.verdicts,
        title=f"Chaos, seed {plan.seed}",
        command=command,
        facts=facts,
        left_out=result.left_out,
    )


def _version(program: Sequence[str]) -> str:
    """Return the first lines that the program prints for ``--version``."""
    try:
        told = subprocess.run(
            [*program, "--version"], capture_output=True, text=True, timeout=30, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"unknown ({error})"
    return "; ".join(told.stdout.split("\n")[:2]).rstrip("; ") or "unknown"


def summary(result: Result) -> str:
    """Return the verdicts as text."""
    return judging.summary(result.verdicts)
