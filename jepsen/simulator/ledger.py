"""The ledger of simulated time: what was simulated at which commit, and how much of it failed.

A tab-separated file (`jepsen/results/simulated.tsv`), one line for each command with ``--ledger``.
Virtual time counts up to the end of each run, or to its failure.
"""

from __future__ import annotations

import csv
import subprocess
from collections.abc import Iterable, Sequence
from dataclasses import astuple, dataclass, fields
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from jepsen.simulator.cli import RunResult

_KINDS: Final = {
    "faults": "Half a minute of faults",
    "days": "Days, mostly calm",
    "mistakes": "An operator's mistakes",
}


@dataclass(frozen=True, slots=True)
class Line:
    """A row of the ledger: the totals of one command."""

    date: str
    commit: str
    """The short commit hash, with ``-dirty`` appended if there were uncommitted changes."""
    kind: str
    """``faults``, ``days`` (`Plan.days`) or ``mistakes`` (`Plan.mistakes`)."""
    first_seed: int
    seeds: int
    members: str
    """The range of cluster sizes, such as "3-7". Removed members count."""
    virtual_hours: float
    findings: int
    """Seeds that failed."""
    processor_minutes: float = 0.0
    """Total CPU time."""


def summed(ran: Sequence[RunResult]) -> Line:
    """Return the ledger row for one or more runs of one command."""
    plan = ran[0].plan
    sizes = {run.outcome.members for run in ran}
    return Line(
        datetime.now(UTC).date().isoformat(),
        commit_of(Path(__file__).parents[2]),
        "mistakes" if plan.mistakes else "days" if plan.days else "faults",
        min(run.plan.seed for run in ran),
        len(ran),
        f"{min(sizes)}-{max(sizes)}",
        round(sum(run.outcome.virtual_s for run in ran) / 3600, 3),
        sum(bool(run.failure) for run in ran),
        round(sum(run.seconds for run in ran) / 60, 1),
    )


def commit_of(checkout: Path) -> str:
    """Return a checkout's commit, in the form of `Line.commit`."""
    if not (checkout / ".git").exists():
        return "unknown"  # installed, perhaps inside another project's repository

    def git(*arguments: str) -> str:
        return subprocess.check_output(
            ("git", *arguments), cwd=checkout, stderr=subprocess.DEVNULL, text=True
        ).strip()

    try:
        commit = git("rev-parse", "--short", "HEAD")
        # Ignore the results folder, which every run changes.
        changed = git("diff", "--name-only", "HEAD", "--", ":!jepsen/results")
    except OSError, subprocess.CalledProcessError:
        return "unknown"
    return f"{commit}-dirty" if changed else commit


def add(ledger: Path, line: Line) -> None:
    """Append a row to the ledger. Write the header first if the file is new."""
    is_new = not ledger.exists()
    with ledger.open("a", newline="") as file:
        writer = csv.writer(file, delimiter="\t", lineterminator="\n")
        if is_new:
            writer.writerow(field.name for field in fields(Line))
        writer.writerow(astuple(line))


def read(ledger: Path) -> list[Line]:
    with ledger.open(newline="") as file:
        return [
            Line(
                row["date"],
                row["commit"],
                row["kind"],
                int(row["first_seed"]),
                int(row["seeds"]),
                row["members"],
                float(row["virtual_hours"]),
                int(row["findings"]),
                float(row["processor_minutes"]),
            )
            for row in csv.DictReader(file, delimiter="\t")
        ]


def table(lines: Iterable[Line]) -> str:
    """Return a Markdown table of the totals for each kind of run."""
    lines = list(lines)
    short_days = sum(line.virtual_hours for line in lines if line.kind != "days") / 24
    long_days = sum(line.virtual_hours for line in lines if line.kind == "days") / 24
    rows = [
        f"{short_days:.1f} cluster-days in short runs under faults, and {long_days:.1f} in long"
        " runs that are mostly fault-free.",
        "",
        "| Runs | Seeds | Cluster-days | Seeds that failed | Processor minutes | Commits |",
        "|:--|--:|--:|--:|--:|:--|",
    ]
    for kind, text in _KINDS.items():
        own = [line for line in lines if line.kind == kind]
        seeds = sum(line.seeds for line in own)
        findings = sum(line.findings for line in own)
        hours = sum(line.virtual_hours for line in own)
        minutes = sum(line.processor_minutes for line in own)
        commits = ", ".join(dict.fromkeys(line.commit for line in own))
        cells = (text, seeds, f"{hours / 24:.1f}", findings, f"{minutes:.0f}", commits)
        rows.append(f"| {' | '.join(map(str, cells))} |")
    return "\n".join([*rows, ""])
