"""How often ``kvstore chaos --strict`` finds the bugs of libraries, and blames correct programs.

Both parts use the default faults, and need ``make tools``. They install other libraries on first
use. The program "patroni" also needs PostgreSQL.
"""

import argparse
import itertools
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from tests.clients.install import NODE_MODULES, PATRONI, TOOZ, Missing, require
from tests.detection.chaos_runs import Program, add_options, errors, measure, run_all, select
from tests.detection.services import recipes
from tests.detection.services.patroni_node import postgres_programs
from tests.harness.chaos import EXAMPLES, FAULT_OF, example

LIMIT_S = 120.0
"""The time for a verdict, of which a control run takes 30 s or more."""
EXAMPLE_S = 3600
"""An example's argument, so that it is still running when chaos stops it."""
LIBRARIES = EXAMPLES / "libraries"
SERVICES = Path(__file__).parent / "services"


@dataclass(frozen=True)
class Command:
    words: list[str]
    """The end of the command line of chaos."""
    library: Path | None = None
    """The folder to install first."""
    expected: tuple[str, ...] = ()
    """Each of these findings shows the bug. A correct program has none."""


def command_of(
    path: Path,
    *arguments: str,
    copies: int = 1,
    library: Path | None = None,
    expected: tuple[str, ...] = (),
) -> Command:
    command = [{".js": "node", ".py": "python", ".sh": "bash"}[path.suffix], str(path), *arguments]
    if library:  # Only the program gets the variable: chaos must keep its own packages.
        variable = "NODE_PATH" if library == NODE_MODULES else "PYTHONPATH"
        command = ["env", f"{variable}={library}", *command]
    return Command([f"--copies={copies}", "--", *command], library, expected)


BUGS = {
    path.stem: command_of(path, copies=copies, library=library, expected=tuple(expected))
    for path, copies, library, *expected in [
        (LIBRARIES / "etcd3_watch.js", 1, NODE_MODULES, "watch-gap"),
        (LIBRARIES / "etcd3_election.js", 3, NODE_MODULES, "write-without-lock", "watch-abandoned"),
        (LIBRARIES / "etcd3gw_watch.py", 1, TOOZ, "watch-abandoned"),
        (LIBRARIES / "tooz_lock.py", 2, TOOZ, "lock-kept"),
        (LIBRARIES / "tooz_group.py", 2, TOOZ, "key-not-restored"),
    ]
}
CORRECT = {
    "etcdctl_lock": command_of(SERVICES / "etcdctl.sh", "lock", copies=2),
    "etcdctl_elect": command_of(SERVICES / "etcdctl.sh", "elect", copies=2),
    "etcdctl_watch": command_of(SERVICES / "etcdctl.sh", "watch"),
    "patroni": command_of(SERVICES / "patroni_node.py", copies=2, library=PATRONI),
    **{
        name: command_of(SERVICES / "recipes.py", name, copies=3 if name == "semaphore" else 2)
        for name in recipes.SERVICES
    },
    **{f"{name}_fixed": Command([*example(name, "fixed"), str(EXAMPLE_S)]) for name in FAULT_OF},
}
COMMANDS = BUGS | CORRECT


def program(name: str) -> Program:
    command = COMMANDS[name]
    return Program(name, ["--strict", *command.words], errors(*command.expected), LIMIT_S)


def correct(programs: list[Program], options: argparse.Namespace) -> None:
    # Each run has its own seed, so that the programs meet as many schedules as possible.
    seeds = range(options.start, options.start + options.runs)
    runs = run_all(zip(itertools.cycle(programs), seeds), options)
    totals = Counter(run.program.name for run in runs)
    for level in ("warning", "error"):
        counts = Counter(
            (run.program.name, finding) for run in runs for finding in run.findings(level)
        )
        for (name, finding), count in sorted(counts.items()):
            print(f"{name}: {level} {finding} in {count} of {totals[name]}")
    failed, warnings = (sum(bool(run.findings(at)) for run in runs) for at in ("error", "warning"))
    others = sum(not run.is_expected for run in runs) - failed
    print(
        f"{len(runs)} runs of {len(totals)} programs: {failed} with an error, "
        f"{warnings} with a warning, {others} with another surprise"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parts = parser.add_subparsers(required=True)
    of_bugs = parts.add_parser("bugs", help="count the runs that find each library's bug")
    add_options(of_bugs, seeds=10, jobs=4)
    of_correct = parts.add_parser("correct", help="count the findings in correct programs")
    of_correct.add_argument("--runs", type=int, default=100, help="runs of all programs together")
    add_options(of_correct, jobs=4)
    for part, run, known in ((of_bugs, measure, BUGS), (of_correct, correct, CORRECT)):
        part.add_argument("names", nargs="*", default=list(known), help=", ".join(known))
        part.set_defaults(measure=run, known=known)
    options = parser.parse_args()
    select(parser, options.names, options.known)
    if "patroni" in options.names and not postgres_programs():
        sys.exit("patroni needs PostgreSQL: install it, set PG_BINDIR, or name other programs")
    for name in options.names:
        try:
            if library := COMMANDS[name].library:
                require(library)
        except (Missing, subprocess.TimeoutExpired) as error:
            sys.exit(f"cannot install the library of {name}: {error}")
    options.measure([program(name) for name in options.names], options)


if __name__ == "__main__":
    main()
