"""Draws lasting conditions for kvstore and for etcd, and compares which of them serves.

    python -m tests.differential.conditions --seed 1000 --count 40

Each seed draws a condition that lasts, such as slow disks, and an event under it. `verdict` defines
when a server serves. The exit code is 1 if kvstore lost a write, or if only etcd served. Otherwise
it is 2 if a run reached no verdict, as when its cluster did not start.
"""

import argparse
import compileall
import random
import shlex
import sys
import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import pytest

from tests.bench.options import positive
from tests.bench.servers import BUILD, etcd_version, programs
from tests.differential.conditions import report, scenario, slow_disk
from tests.differential.conditions.runner import run_all
from tests.differential.conditions.trial import run_trial
from tests.upgrade.versions import unpack

JOBS = 10
"""Clusters under a condition mostly wait, so many of them can run at a time."""


def release_program(release: str, folder: Path) -> tuple[str, ...]:
    """Unpack a release or commit, and return the command that starts its server."""
    try:
        version = unpack(release, folder.absolute())
    except pytest.skip.Exception as error:
        raise SystemExit(f"--release: {error}") from None
    # With PYTHONDONTWRITEBYTECODE, each start would otherwise compile the server again.
    compileall.compile_dir(folder, quiet=1)
    variables = (f"{name}={value}" for name, value in version.environment.items())
    return ("env", *variables, version.python, *version.program)


def repeat_command(seed: int, options: argparse.Namespace) -> str:
    words = ["python", "-m", "tests.differential.conditions", f"--seed={seed}", "--count=1"]
    chosen = {name: getattr(options, name) for name in ("release", "program", "only")}
    return shlex.join(words + [f"--{name}={value}" for name, value in chosen.items() if value])


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="conditions", description=__doc__.splitlines()[0])
    fresh_seed = random.randrange(10**6)
    parser.add_argument("--seed", type=int, default=fresh_seed, help="the first; default: random")
    parser.add_argument("--count", type=positive(int), default=50, help="default %(default)s")
    parser.add_argument("--seeds", type=int, nargs="+", help="replaces --seed and --count")
    parser.add_argument("--jobs", type=positive(int), default=JOBS, help="clusters at a time")
    parser.add_argument("--only", choices=["kvstore", "etcd"], help="run one server alone")
    ours = parser.add_mutually_exclusive_group()
    ours.add_argument("--release", help="run this release or commit instead of the working tree")
    ours.add_argument("--program", help="run this command instead, such as 'kvstore server'")
    options = parser.parse_args(arguments)
    if options.only == "etcd" and (options.release or options.program):
        parser.error("--release and --program replace kvstore, which --only=etcd leaves out")
    if why := slow_disk.why_unavailable():
        parser.error(why)
    return options


def main(arguments: Sequence[str] | None = None) -> int:
    options = parse(arguments)
    servers = programs(options.only)
    BUILD.mkdir(exist_ok=True)
    folder = Path(tempfile.mkdtemp(dir=BUILD, prefix="conditions-"))
    if options.release:
        servers["kvstore"] = release_program(options.release, folder / "release")
    if options.program:
        servers["kvstore"] = tuple(shlex.split(options.program))
    seeds = sorted(set(options.seeds or range(options.seed, options.seed + options.count)))
    named = " ".join(map(str, seeds)) if options.seeds else f"{seeds[0]} to {seeds[-1]}"
    etcd = f", etcd {etcd_version(servers['etcd'])}" if "etcd" in servers else ""
    print(f"Seeds {named}{etcd}. Steps and logs are in {folder}.", flush=True)
    cases = map(scenario.draw, seeds)
    trial = partial(run_trial, start_lock=folder / "start.lock")
    judged = run_all(
        cases, trial, report.details, servers=servers, folder=folder, jobs=options.jobs
    )
    for case, outcomes in judged.items():
        if report.is_suspicious(outcomes):
            print(f"\n{report.details(case, outcomes)}")
            print(f"  repeat: {repeat_command(case.seed, options)}")
            print(f"  logs: {folder / str(case.seed)}")
    print(f"\n{report.summary(judged, list(servers))}")
    if unjudged := len(seeds) - len(judged):
        print(f"no verdict: {unjudged}")
    if any(map(report.has_failed, judged.values())):
        return 1
    return 2 if unjudged else 0


if __name__ == "__main__":
    sys.exit(main())
