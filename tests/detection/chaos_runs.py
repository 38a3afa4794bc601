"""Runs ``kvstore chaos`` on programs with many seeds, and counts the expected verdicts."""

import argparse
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from tests.harness.chaos import BIN, ENVIRONMENT, start
from tests.kube.control_plane import without_controllers

HANG_S = 900.0
STOP_S = 60.0
FINDING = re.compile(r"^\s*(error|warning) ([a-z-]+): ", re.MULTILINE)


@dataclass(frozen=True)
class Program:
    name: str
    arguments: Sequence[str]
    """The end of chaos's command line. "{directory}" stands for the run's directory."""
    symptoms: Sequence[str] = ()
    """Any of these texts in the output shows the bug. A correct program has none."""
    limit_s: float = HANG_S
    """The time within which the bug must be found."""
    variables: dict[str, str] = field(default_factory=dict)
    has_controller_manager: bool = True


@dataclass(frozen=True)
class Run:
    program: Program
    seed: int
    code: int | None
    """None if chaos hung."""
    seconds: float
    output: str
    directory: Path

    def findings(self, level: str) -> set[str]:
        return {name for found, name in FINDING.findall(self.output) if found == level}

    @property
    def is_expected(self) -> bool:
        if not self.program.symptoms:
            return self.code == 0
        # A program that cannot even start also gives exit code 1.
        shows_bug = any(text in self.output for text in self.program.symptoms)
        return self.code == 1 and shows_bug and self.seconds <= self.program.limit_s


def errors(*kinds: str) -> list[str]:
    """Return the symptoms for these kinds of finding."""
    return [f"error {kind}: " for kind in kinds]


def add_options(parser: argparse.ArgumentParser, *, jobs: int, seeds: int = 0) -> None:
    if seeds:
        parser.add_argument("--seeds", type=int, default=seeds, help="runs of each program")
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--jobs", type=int, default=jobs)
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep every run's files there")


def select(parser: argparse.ArgumentParser, names: list[str], known: Iterable[str]) -> list[str]:
    """Return `names`, or all known names if there are none. Exits if one is unknown."""
    if unknown := [name for name in names if name not in known]:
        parser.error(f"unknown: {', '.join(unknown)}; choose from {', '.join(known)}")
    return names or list(known)


def run_once(program: Program, seed: int, parent: Path | None) -> Run:
    directory = Path(tempfile.mkdtemp(prefix=f"{program.name}-{seed}-", dir=parent)).absolute()
    variables, began = ENVIRONMENT | program.variables, time.monotonic()
    if not program.has_controller_manager:
        variables |= without_controllers(assets := directory / "assets")
        variables["PATH"] = os.pathsep.join([str(BIN), str(assets), variables["PATH"]])
    out = directory if program.has_controller_manager else directory / "out"
    arguments = [each.replace("{directory}", str(directory)) for each in program.arguments]
    with start(out, f"--seed={seed}", *arguments, env=variables) as process:
        try:
            output, code = process.communicate(timeout=HANG_S)[0], process.returncode
        except subprocess.TimeoutExpired as hang:
            output, code = (hang.output or b"").decode(errors="replace"), None
            process.terminate()
            with suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=STOP_S)
            process.kill()
    (directory / "terminal.txt").write_text(output)
    return Run(program, seed, code, time.monotonic() - began, output, directory)


def run_all(plan: Iterable[tuple[Program, int]], options: argparse.Namespace) -> list[Run]:
    """Run each (program, seed), and print its result. An unexpected run's files are kept."""
    if options.keep:
        options.keep.mkdir(parents=True, exist_ok=True)
    runs, threads = [], ThreadPoolExecutor(options.jobs)
    try:
        for future in as_completed([threads.submit(run_once, *at, options.keep) for at in plan]):
            runs.append(run := future.result())
            findings = sorted({" ".join(finding) for finding in FINDING.findall(run.output)})
            ending = "hung" if run.code is None else f"exit code {run.code}"
            line = f"{run.program.name}, seed {run.seed}: {ending}, {run.seconds:.0f} s, "
            line += ", ".join(findings) or "no finding"
            if not run.is_expected:
                line += f"; a surprise, kept in {run.directory}\n{run.output}"
            elif not options.keep:
                shutil.rmtree(run.directory)
            print(line, flush=True)
    finally:
        threads.shutdown(cancel_futures=True)  # Ctrl-C must not start the remaining runs.
    return runs


def measure(programs: Sequence[Program], options: argparse.Namespace) -> None:
    """Run every program with every seed, and print how often each ended as expected."""
    seeds = range(options.start, options.start + options.seeds)
    # Seed by seed, so that an interrupted benchmark has tried every program.
    runs = run_all([(program, seed) for seed in seeds for program in programs], options)
    for program in programs:
        times = [run.seconds for run in runs if run.program is program and run.is_expected]
        result = f"found within {program.limit_s:g} s" if program.symptoms else "passed"
        line = f"{program.name}: {result} in {len(times)} of {len(seeds)}"
        if times:
            line += f", median {statistics.median(times):.0f} s, longest {max(times):.0f} s"
        print(line)
    print(f"all: median {statistics.median(run.seconds for run in runs):.0f} s to the verdict")
