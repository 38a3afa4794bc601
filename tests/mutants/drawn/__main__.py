"""Draws mutants of the core, and tries each against the short tests of its own package."""

import argparse
import math
import os
import random
import sys
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from multiprocessing import get_context
from pathlib import Path

from tests.mutants.drawn.mutants import Mutant, mutants_of
from tests.mutants.drawn.trials import TrialError, try_mutants

SERVER = ("node", "mvcc", "lease", "watch", "auth", "members", "identity", "storage/wal")
CORE = [Path("raft"), *(Path("kvstore/server", name) for name in SERVER)]


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants.drawn", description=__doc__)
    add = parser.add_argument
    add("paths", nargs="*", type=Path, default=CORE, help="files or folders (default: the core)")
    add("--count", type=int, default=200, help="how many to draw, or 0 for all (default: 200)")
    add("--seed", type=int, default=random.randrange(10**6), help="default: a new one")
    add("--tests", nargs="+", metavar="FILE", help="run these instead of the package's tests")
    add("--seconds", type=float, default=math.inf, help="give up on a mutant after this CPU time")
    add("--caught", type=Path, metavar="FILE", help="skip the mutants in FILE; add those caught")
    add("--jobs", type=int, default=os.cpu_count(), help="packages to try at a time")
    return parser


def _files(paths: list[Path]) -> list[Path]:
    files = set()
    for given in paths:
        path = Path(os.path.relpath(given))
        found = list(path.rglob("*.py")) if path.is_dir() else [path]
        if not found or not found[0].is_file() or found[0].suffix != ".py" or ".." in path.parts:
            raise TrialError(f"{given} is not a Python file or a package of this repository")
        if path.is_relative_to("tests"):
            raise TrialError(f"{given} holds tests; name the source files to change")
        files.update(found)
    return sorted(files)


def _own_tests(source: Path) -> str:
    """Return the nearest folder of tests that is named after a package around `source`."""
    for package in source.parents[:-1]:
        folder = Path("tests", *(part for part in package.parts if part != "kvstore"))
        if folder.is_dir():
            return str(folder)
    raise TrialError(f"{source} has no folder of tests; name its tests with --tests")


def _draw(options: argparse.Namespace) -> list[Mutant]:
    everything = [mutant for file in _files(options.paths) for mutant in mutants_of(file)]
    if not everything:
        raise TrialError("these files have no function to mutate")
    count = min(options.count or len(everything), len(everything))
    print(f"Drew {count} of {len(everything)} mutants with --seed {options.seed}.", flush=True)
    positions = random.Random(options.seed).sample(range(len(everything)), count)
    return [everything[position] for position in sorted(positions)]


def _run(options: argparse.Namespace) -> None:
    drawn = _draw(options)
    lines = options.caught.read_text().splitlines() if options.caught else []
    known = {line.rpartition("\t")[0] for line in lines}
    groups = defaultdict(list)
    for mutant in drawn:
        if mutant.key not in known:
            groups[tuple(options.tests or [_own_tests(mutant.path)])].append(mutant)

    def survivors_of(tests: tuple[str, ...]) -> int:
        # pytest can collect only once in a process.
        with ProcessPoolExecutor(1, get_context("spawn")) as process:
            arguments = (groups[tests], tests, options.seconds, options.caught)
            return process.submit(try_mutants, *arguments).result()

    # Unlike a pool of processes, this one begins no further package after Ctrl-C.
    with ThreadPoolExecutor(options.jobs) as pool:
        largest_first = sorted(groups, key=lambda tests: -len(groups[tests]))
        caught = len(drawn) - sum(pool.map(survivors_of, largest_first))
    print(f"Caught {caught} of {len(drawn)} mutants ({caught / len(drawn):.1%}).")


def main() -> None:
    parser = _parser()
    options = parser.parse_args()
    if options.count < 0 or options.jobs < 1:
        parser.error("--count must be 0 or more, and --jobs 1 or more")
    try:
        if options.caught:
            options.caught.touch()
        _run(options)
    except (TrialError, OSError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
