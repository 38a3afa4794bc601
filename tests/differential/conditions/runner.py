"""Runs drawn cases on each server, several at a time, and counts which servers recovered."""

import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Protocol


class Case(Protocol):
    @property
    def seed(self) -> int: ...


class Result(Protocol):
    @property
    def recovered(self) -> bool: ...


ROWS = {
    ("kvstore", "etcd"): "both",
    ("kvstore",): "only kvstore",
    ("etcd",): "only etcd",
    (): "neither",
}
"""The servers that recovered -> the row of the table."""


def row(outcomes: Mapping[str, Result]) -> str:
    return ROWS[tuple(server for server, outcome in outcomes.items() if outcome.recovered)]


def table(
    headings: tuple[str, str], judged: Iterable[Mapping[str, Result]], servers: Sequence[str]
) -> list[str]:
    counts = Counter(map(row, judged))
    rows = [(name, counts[name]) for who, name in ROWS.items() if {*who} <= {*servers}]
    return [f"{name:<14}{count:>10}" for name, count in (headings, *rows)]


def run_all[C: Case, R: Result](
    cases: Iterable[C],
    run_trial: Callable[[C, Sequence[str], Path], R],
    details: Callable[[C, Mapping[str, R]], str],
    *,
    servers: Mapping[str, Sequence[str]],
    folder: Path,
    jobs: int,
) -> dict[C, dict[str, R]]:
    """Print a line for each case, and return those that reached a verdict on all servers."""
    judged = {}
    # Each process reserves its own ports, so no run takes the ports of a stopped member.
    workers = ProcessPoolExecutor(jobs)
    try:
        trials = {
            case: {
                server: workers.submit(run_trial, case, program, folder / str(case.seed) / server)
                for server, program in servers.items()
            }
            for case in cases
        }
        for case, futures in trials.items():
            logs = folder / str(case.seed)
            try:
                outcomes = {server: future.result() for server, future in futures.items()}
            except Exception:
                print(f"{case}: no verdict, see {logs}\n{traceback.format_exc()}", flush=True)
                continue
            judged[case] = outcomes
            (logs / "steps.txt").write_text(details(case, outcomes) + "\n")
            verdicts = "; ".join(f"{server} {outcome}" for server, outcome in outcomes.items())
            print(f"{case}: {verdicts}", flush=True)
    finally:
        workers.shutdown(cancel_futures=True)
    return judged
