"""Runs drawn repair procedures on kvstore and on etcd, and compares which of them recovers.

    python -m tests.bench.repairs --seed 1000 --count 50

The exit code is 1 if kvstore lost a write, or stayed down although a quorum ran. Otherwise it is 2
if a run reached no verdict, as when its cluster did not start.
"""

from __future__ import annotations

import argparse
import random
import shlex
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import pytest

from kvstore.system import needs_linux
from tests.bench.options import positive
from tests.bench.repairs.outcome import Outcome, Quorum
from tests.bench.repairs.procedure import CHANGES, Procedure, draw
from tests.bench.repairs.trial import run_trial
from tests.bench.servers import BUILD, etcd_version, programs
from tests.upgrade.versions import unpack

Outcomes = Mapping[str, Outcome]
"""Server -> its outcome of one procedure."""
ROWS = {
    ("kvstore", "etcd"): "both",
    ("kvstore",): "only kvstore",
    ("etcd",): "only etcd",
    (): "neither",
}
"""The servers that recovered -> the row of the table."""


def row(outcomes: Outcomes) -> str:
    return ROWS[tuple(server for server, outcome in outcomes.items() if outcome.recovered)]


def is_suspicious(outcomes: Outcomes) -> bool:
    """Return whether kvstore has failed, or is down where that may be a failure."""
    ours = outcomes.get("kvstore")
    if ours is None:
        return False
    is_disputed = not ours.recovered and ours.quorum is Quorum.DISPUTED
    return ours.failed or is_disputed or row(outcomes) == "only etcd"


def details(procedure: Procedure, outcomes: Outcomes) -> str:
    """Return the steps with each server's results, and the members' final states."""
    lines = [str(procedure)]
    for server, outcome in outcomes.items():
        lines.append(f"  {server}: {outcome}")
        steps = zip(procedure.steps, outcome.steps, strict=True)
        lines += [f"    {step!s:<58} {result}" for step, result in steps]
        lines += [f"    {member}" for member in outcome.members]
    return "\n".join(lines)


def summary(judged: Mapping[Procedure, Outcomes], servers: Sequence[str]) -> str:
    """Return the table, and for each server how much the draw has tested."""
    rows = Counter(map(row, judged.values()))
    lines = [f"{'recovered':<14}procedures"]
    lines += [f"{name:<14}{rows[name]:>10}" for who, name in ROWS.items() if {*who} <= {*servers}]
    for server in servers:
        outcomes = [each[server] for each in judged.values()]
        changes = [
            result
            for procedure, outcome in zip(judged, outcomes, strict=True)
            for step, result in zip(procedure.steps, outcome.steps, strict=True)
            if step.action in CHANGES
        ]
        lines.append(
            f"{server}: {sum(result.endswith(': ok') for result in changes)} of {len(changes)}"
            f" changes acknowledged; down with a quorum:"
            f" {sum(each.failed and not each.recovered for each in outcomes)};"
            f" waited for a first start: {sum(each.advice_worked for each in outcomes)};"
            f" lost a write: {sum(bool(each.missing) for each in outcomes)}"
        )
    return "\n".join(lines)


def run_all(
    seeds: range, servers: Mapping[str, Sequence[str]], folder: Path, jobs: int
) -> dict[Procedure, Outcomes]:
    """Print a line for each procedure, and return those that reached a verdict on all servers."""
    judged = {}
    # Each process reserves its own ports, so no run takes the ports of a stopped member.
    workers = ProcessPoolExecutor(jobs)
    try:
        trials = {
            procedure: {
                server: workers.submit(
                    run_trial, procedure, program, folder / str(procedure.seed) / server
                )
                for server, program in servers.items()
            }
            for procedure in map(draw, seeds)
        }
        for procedure, futures in trials.items():
            logs = folder / str(procedure.seed)
            try:
                outcomes = {server: future.result() for server, future in futures.items()}
            except Exception:
                print(f"{procedure}: no verdict, see {logs}\n{traceback.format_exc()}", flush=True)
                continue
            judged[procedure] = outcomes
            (logs / "steps.txt").write_text(details(procedure, outcomes) + "\n")
            verdicts = "; ".join(f"{server} {outcome}" for server, outcome in outcomes.items())
            print(f"seed {procedure.seed}: {verdicts}", flush=True)
    finally:
        workers.shutdown(cancel_futures=True)
    return judged


def release_program(release: str, folder: Path) -> tuple[str, ...]:
    """Unpack a release or commit, and return the command that starts its server."""
    try:
        version = unpack(release, folder.absolute())
    except pytest.skip.Exception as error:
        raise SystemExit(f"--release: {error}") from None
    variables = (f"{name}={value}" for name, value in version.environment.items())
    return ("env", *variables, version.python, *version.program)


def repeat_command(seed: int, options: argparse.Namespace) -> str:
    words = ["python", "-m", "tests.bench.repairs", f"--seed={seed}", "--count=1"]
    chosen = {name: getattr(options, name) for name in ("release", "program", "only")}
    return shlex.join(words + [f"--{name}={value}" for name, value in chosen.items() if value])


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="repairs", description=__doc__.splitlines()[0])
    fresh_seed = random.randrange(10**6)
    parser.add_argument("--seed", type=int, default=fresh_seed, help="the first; default: random")
    parser.add_argument("--count", type=positive(int), default=50, help="default %(default)s")
    parser.add_argument(
        "--jobs", type=positive(int), default=4, help="clusters at a time; default %(default)s"
    )
    parser.add_argument("--only", choices=["kvstore", "etcd"], help="run one server alone")
    ours = parser.add_mutually_exclusive_group()
    ours.add_argument("--release", help="run this release or commit instead of the working tree")
    ours.add_argument("--program", help="run this command instead, such as 'kvstore server'")
    options = parser.parse_args(arguments)
    if options.only == "etcd" and (options.release or options.program):
        parser.error("--release and --program replace kvstore, which --only=etcd leaves out")
    if why := needs_linux("a failing disk"):
        parser.error(why)
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    servers = programs(options.only)
    BUILD.mkdir(exist_ok=True)
    folder = Path(tempfile.mkdtemp(dir=BUILD, prefix="repairs-"))
    if options.release:
        servers["kvstore"] = release_program(options.release, folder / "release")
    if options.program:
        servers["kvstore"] = tuple(shlex.split(options.program))
    seeds = range(options.seed, options.seed + options.count)
    etcd = f", etcd {etcd_version(servers['etcd'])}" if "etcd" in servers else ""
    print(f"Seeds {seeds[0]} to {seeds[-1]}{etcd}. Steps and logs are in {folder}.", flush=True)
    judged = run_all(seeds, servers, folder, options.jobs)
    for procedure, outcomes in judged.items():
        if is_suspicious(outcomes):
            print(f"\n{details(procedure, outcomes)}")
            print(f"  repeat: {repeat_command(procedure.seed, options)}")
            print(f"  logs: {folder / str(procedure.seed)}")
    print(f"\n{summary(judged, list(servers))}")
    if unjudged := len(seeds) - len(judged):
        print(f"no verdict: {unjudged}")
    if any(each["kvstore"].failed for each in judged.values() if "kvstore" in each):
        return 1
    return 2 if unjudged else 0


if __name__ == "__main__":
    sys.exit(main())
