"""Give each bug of a draw one default run of `kvstore chaos`, and record the verdicts."""

import argparse
import datetime
import re
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Event, Lock
from typing import NamedTuple

from tests.harness.process_groups import end
from tests.mutants.planted.draw import INVENTED, SIZES
from tests.mutants.planted.registry import Bug, bugs
from tests.mutants.planted.server import program
from tests.mutants.programs import ROOT, write_wrapper

CHAOS = (sys.executable, "-u", "-m", "kvstore", "chaos")
VERDICTS = {0: "valid", 1: "invalid", 3: "unknown"}
FOUND = " FOUND "
"""Marks the line in which chaos reports a finding before the end of its run."""
HANGS_S = 1800
CLEANUP_S = 120
"""How long an interrupted run may take to end its members."""
POLL_S = 0.2

_HEADLINE = re.compile(r"^(?:Valid|Invalid|Unknown)\b.*", re.MULTILINE)
_appending = Lock()


class Outcome(NamedTuple):
    verdict: str
    seconds: int
    """Until the first finding, or else until the end."""
    finding: str


def chaos_arguments(bug: Bug, wrapper: Path, seed: int, folder: Path) -> list[str]:
    arguments = [f"--binary={wrapper}", f"--seed={seed}", f"--out={folder}"]
    if bug.users:
        arguments.append("--user=app:secret")
    if bug.tls:
        arguments.append("--tls")
    return arguments


def run(command: Sequence[str], output: Path, cancelled: Event) -> Outcome:
    """Run chaos until its end or its first finding, and keep what it prints in `output`."""
    began = time.monotonic()
    with output.open("w") as file:
        process = subprocess.Popen(command, stdout=file, stderr=file, process_group=0)
    try:
        while process.poll() is None and not _first_finding(output):
            if cancelled.wait(POLL_S) or time.monotonic() - began > HANGS_S:
                break
        seconds, code = round(time.monotonic() - began), process.poll()
        if code is None:
            _interrupt(process)
    finally:
        end(process)
    if finding := _first_finding(output):
        return Outcome("invalid", seconds, finding)
    printed = output.read_text(errors="replace")
    # A traceback also ends with exit code 1, so only a run with a report has a verdict.
    if "\nreport: " not in printed or code not in VERDICTS:
        return Outcome("no verdict", seconds, printed.strip().rpartition("\n")[2])
    return Outcome(VERDICTS[code], seconds, _headline(printed))


def _interrupt(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGINT)
    try:
        process.wait(CLEANUP_S)
    except subprocess.TimeoutExpired:
        print(f"process {process.pid} ignores SIGINT", file=sys.stderr)


def _first_finding(output: Path) -> str:
    whole_lines = output.read_text(errors="replace").split("\n")[:-1]
    return next((line for line in whole_lines if FOUND in line), "")


def _headline(printed: str) -> str:
    """Return the line with the verdict, followed by the first finding of the summary."""
    summary = printed.rpartition("writing the report")[2]
    findings = re.findall(r"^    (\S.*)", summary, re.MULTILINE)
    return " ".join(_HEADLINE.findall(summary)[-1:] + findings[:1])


def measure(bug: Bug, options: argparse.Namespace, cancelled: Event) -> Outcome:
    """Run chaos on one bug, then print its row and append it to results.tsv."""
    wrapper = write_wrapper(options.out / f"{bug.name}.sh", program(bug.name))
    folder = options.out / f"{bug.name}-{options.seed}"
    command = [*CHAOS, *chaos_arguments(bug, wrapper, options.seed, folder)]
    if options.seconds:
        command.append(f"--seconds={options.seconds}")
    outcome = run(command, options.out / f"{bug.name}.txt", cancelled)
    if cancelled.is_set():
        return outcome
    row = {
        "date": datetime.date.today().isoformat(),
        "commit": options.commit,
        "draw": bug.draw,
        "name": bug.name,
        "seed": options.seed,
        "verdict": outcome.verdict,
        "seconds": outcome.seconds,
        "finding": " ".join(outcome.finding.split()) or "-",
    }
    with _appending, (options.out / "results.tsv").open("a") as table:
        if not table.tell():
            print(*row, sep="\t", file=table)
        print(*row.values(), sep="\t", file=table)
        print(*row.values(), sep="\t", flush=True)
    return outcome


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser("python -m tests.mutants.planted", description=__doc__)
    parser.add_argument("--draw", type=int, choices=[*SIZES, INVENTED], required=True)
    parser.add_argument("--jobs", type=int, default=1, help="runs at the same time")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**7), help="of every run")
    parser.add_argument("--only", action="append", metavar="NAME", help="may be repeated")
    parser.add_argument("--out", type=Path, required=True, metavar="DIR")
    parser.add_argument("--seconds", type=int, help="shorten the runs, to try this command")
    options = parser.parse_args(arguments)
    of_draw = {name: each for name, each in bugs().items() if each.draw == options.draw}
    if unknown := [name for name in options.only or () if name not in of_draw]:
        parser.error(f"not in draw {options.draw}: {', '.join(unknown)}")
    options.out = options.out.resolve()
    options.out.mkdir(parents=True, exist_ok=True)
    describe = ["git", "rev-parse", "--short=8", "HEAD"]
    options.commit = subprocess.check_output(describe, cwd=ROOT, text=True).strip()
    # In the background of a shell SIGINT is ignored, and the runs would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    pool, cancelled = ThreadPoolExecutor(options.jobs), Event()
    try:
        names = options.only or of_draw
        runs = [pool.submit(measure, of_draw[name], options, cancelled) for name in names]
        verdicts = [each.result().verdict for each in runs]
    finally:
        cancelled.set()  # Ctrl-C does not reach the runs, which have their own process groups
        pool.shutdown(cancel_futures=True)
    print(f"invalid: {verdicts.count('invalid')} of {len(verdicts)}")
