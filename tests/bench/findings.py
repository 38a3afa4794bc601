"""How often ``kvstore chaos --strict`` finds the bugs of libraries, and blames correct programs.

Both parts use the default faults, and need ``make tools``. They install other libraries on first
use. The program "patroni" also needs PostgreSQL.
"""

from __future__ import annotations

import argparse
import itertools
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

from tests.bench.services import recipes
from tests.bench.services.patroni_node import postgres_programs
from tests.clients.install import NODE_MODULES, PATRONI, TOOZ, Missing, require
from tests.jepsen.commands import EXAMPLES, FAULT_OF, chaos, example

LIMIT_S = 90.0
EXAMPLE_S = 3600
"""An example's argument, so that it is still running when chaos stops it."""
LIBRARIES = EXAMPLES / "libraries"
SERVICES = Path(__file__).parent / "services"
FINDING = re.compile(r"^(error|warning) ([a-z-]+): ", re.MULTILINE)


@dataclass(frozen=True)
class Program:
    words: list[str]
    """The end of the command line of chaos."""
    library: Path | None = None
    """The folder to install first."""
    expected: tuple[str, ...] = ()
    """Each of these findings shows the bug. A correct program has none."""


@dataclass(frozen=True)
class Run:
    name: str
    seed: int
    code: int | None
    """None if chaos hung."""
    seconds: float
    output: str
    directory: Path

    def findings(self, *levels: str) -> set[str]:
        return {name for level, name in FINDING.findall(self.output) if level in levels}


def program(
    path: Path,
    *arguments: str,
    copies: int = 1,
    library: Path | None = None,
    expected: tuple[str, ...] = (),
) -> Program:
    command = [{".js": "node", ".py": "python", ".sh": "bash"}[path.suffix], str(path), *arguments]
    if library:  # Only the program gets the variable: chaos must keep its own packages.
        variable = "NODE_PATH" if library == NODE_MODULES else "PYTHONPATH"
        command = ["env", f"{variable}={library}", *command]
    return Program([f"--copies={copies}", "--", *command], library, expected)


BUGS = {
    path.stem: program(path, copies=copies, library=library, expected=tuple(expected))
    for path, copies, library, *expected in [
        (LIBRARIES / "etcd3_watch.js", 1, NODE_MODULES, "watch-gap"),
        (LIBRARIES / "etcd3_election.js", 3, NODE_MODULES, "write-without-lock", "watch-abandoned"),
        (LIBRARIES / "etcd3gw_watch.py", 1, TOOZ, "watch-abandoned"),
        (LIBRARIES / "tooz_lock.py", 2, TOOZ, "lock-kept"),
        (LIBRARIES / "tooz_group.py", 2, TOOZ, "key-not-restored"),
    ]
}
CORRECT = {
    "etcdctl_lock": program(SERVICES / "etcdctl.sh", "lock", copies=2),
    "etcdctl_elect": program(SERVICES / "etcdctl.sh", "elect", copies=2),
    "etcdctl_watch": program(SERVICES / "etcdctl.sh", "watch"),
    "patroni": program(SERVICES / "patroni_node.py", copies=2, library=PATRONI),
    **{
        name: program(SERVICES / "recipes.py", name, copies=3 if name == "semaphore" else 2)
        for name in recipes.SERVICES
    },
    **{f"{name}_fixed": Program([*example(name, "fixed"), str(EXAMPLE_S)]) for name in FAULT_OF},
}
PROGRAMS = BUGS | CORRECT


def run_once(name: str, seed: int, parent: Path | None) -> Run:
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-{seed}-", dir=parent))
    began = time.monotonic()
    try:
        code, output = chaos(directory, "--strict", f"--seed={seed}", *PROGRAMS[name].words)
    except subprocess.TimeoutExpired as hang:
        code, output = None, (hang.output or b"").decode(errors="replace")
    (directory / "terminal.txt").write_text(output)
    return Run(name, seed, code, time.monotonic() - began, output, directory)


def found(run: Run) -> bool:
    """Whether an expected finding has failed the run in time."""
    shown = run.findings("error").intersection(PROGRAMS[run.name].expected)
    return bool(shown) and run.code == 1 and run.seconds <= LIMIT_S


def passed(run: Run) -> bool:
    return run.code == 0 and not run.findings("error")


def run_all(
    plan: list[tuple[str, int]], good: Callable[[Run], bool], options: argparse.Namespace
) -> list[Run]:
    """Run each (name, seed), and print its result. The files of a surprise are always kept."""
    runs = []
    threads = ThreadPoolExecutor(options.jobs)
    try:
        for future in as_completed([threads.submit(run_once, *at, options.keep) for at in plan]):
            runs.append(run := future.result())
            findings = sorted({" ".join(finding) for finding in FINDING.findall(run.output)})
            ending = "hung" if run.code is None else f"exit code {run.code}"
            line = f"{run.name}, seed {run.seed}: {ending}, {run.seconds:.0f} s, "
            line += ", ".join(findings) or "no finding"
            if not good(run):
                line += f"; a surprise, kept in {run.directory}\n{run.output}"
            elif not options.keep:
                shutil.rmtree(run.directory)
            print(line, flush=True)
    finally:
        threads.shutdown(cancel_futures=True)  # Ctrl-C must not start the remaining runs.
    return runs


def bugs(names: list[str], options: argparse.Namespace) -> None:
    seeds = range(options.start, options.start + options.seeds)
    runs = run_all([(name, seed) for seed in seeds for name in names], found, options)
    for name in names:
        times = [run.seconds for run in runs if run.name == name and found(run)]
        median = f", median {statistics.median(times):.0f} s" if times else ""
        print(f"{name}: found within {LIMIT_S:g} s in {len(times)} of {len(seeds)}{median}")
    print(f"all: median {statistics.median(run.seconds for run in runs):.0f} s to the verdict")


def correct(names: list[str], options: argparse.Namespace) -> None:
    # Each run has its own seed, so that the programs meet as many schedules as possible.
    seeds = range(options.start, options.start + options.runs)
    runs = run_all(list(zip(itertools.cycle(names), seeds)), passed, options)
    totals = Counter(run.name for run in runs)
    for level in ("warning", "error"):
        counts = Counter((run.name, finding) for run in runs for finding in run.findings(level))
        for (name, finding), count in sorted(counts.items()):
            print(f"{name}: {level} {finding} in {count} of {totals[name]}")
    errors, warnings = (sum(bool(run.findings(at)) for run in runs) for at in ("error", "warning"))
    others = sum(not passed(run) for run in runs) - errors
    print(
        f"{len(runs)} runs of {len(totals)} programs: {errors} with an error, "
        f"{warnings} with a warning, {others} with another surprise"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parts = parser.add_subparsers(required=True)
    of_bugs = parts.add_parser("bugs", help="count the runs that find each library's bug")
    of_bugs.add_argument("--seeds", type=int, default=10, help="runs of each program")
    of_correct = parts.add_parser("correct", help="count the findings in correct programs")
    of_correct.add_argument("--runs", type=int, default=100, help="runs of all programs together")
    for part, measure, known in ((of_bugs, bugs, BUGS), (of_correct, correct, CORRECT)):
        part.add_argument("names", nargs="*", default=list(known), help=", ".join(known))
        part.add_argument("--start", type=int, default=1, help="the first seed")
        part.add_argument("--jobs", type=int, default=4)
        part.add_argument("--keep", type=Path, metavar="DIR", help="keep every run's files there")
        part.set_defaults(measure=measure, known=known)
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in options.known]:
        parser.error(f"unknown: {', '.join(unknown)}; choose from {', '.join(options.known)}")
    if "patroni" in options.names and not postgres_programs():
        sys.exit("patroni needs PostgreSQL: install it, set PG_BINDIR, or name other programs")
    for name in options.names:
        try:
            if library := PROGRAMS[name].library:
                require(library)
        except (Missing, subprocess.TimeoutExpired) as error:
            sys.exit(f"cannot install the library of {name}: {error}")
    if options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
    options.measure(options.names, options)


if __name__ == "__main__":
    main()
