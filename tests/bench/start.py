"""CPU time of a member's start and of ``kvstore get``: ``python -m tests.bench.start [TREE ...]``.

Each TREE is a checkout of this project, such as a release to compare with; this one comes last.
They alternate, and a ratio is the median of the rounds' ratios to the first.
"""

from __future__ import annotations

import argparse
import compileall
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.bench.options import positive
from tests.bench.servers import alternating, machine
from tests.harness.cluster import Cluster


def measure(tree: Path) -> tuple[float, float]:
    """Return the CPU seconds of a new member up to its first put, and of one ``kvstore get``."""
    command = ("env", f"PYTHONPATH={tree}", sys.executable, "-P", "-m", "kvstore")
    with (
        tempfile.TemporaryDirectory() as directory,
        Cluster(1, Path(directory), program=(*command, "server")) as cluster,
    ):
        cluster.start()
        cluster.client(0).put(b"key", b"value")
        threads = Path(f"/proc/{cluster.members[0].process.pid}/task").glob("*/schedstat")
        start_s = sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9
        before = _children_s()
        get = (*command, "get", f"--endpoints={cluster.endpoints[0]}", "key")
        assert subprocess.check_output(get) == b"key\nvalue\n"
        return start_s, _children_s() - before


def _children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> None:
    parser = argparse.ArgumentParser(prog="start", description=__doc__.splitlines()[0])
    parser.add_argument("trees", nargs="*", type=Path, metavar="TREE")
    parser.add_argument("--rounds", type=positive(int), default=15, help="default %(default)s")
    options = parser.parse_args()
    trees = [tree.resolve() for tree in (*options.trees, Path(__file__).parents[2])]
    samples: dict[Path, list[tuple[float, float]]] = {tree: [] for tree in trees}
    for tree in trees:
        for package in ("kvstore", "raft"):
            compileall.compile_dir(tree / package, quiet=1)
    for round_ in range(options.rounds):
        for tree in alternating(trees, round_):
            samples[tree].append(measure(tree))
    print(f"{machine()}\n\n| Tree | start | ratio | get | ratio |\n|:--|--:|--:|--:|--:|")
    for tree, own in samples.items():
        cells = [tree.name]
        for column in range(2):
            pairs = [(a[column], b[column]) for a, b in zip(own, samples[trees[0]], strict=True)]
            cells.append(f"{statistics.median(a for a, _ in pairs) * 1000:.0f} ms")
            cells.append(f"{statistics.median(a / b for a, b in pairs):.2f}")
        print(f"| {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
