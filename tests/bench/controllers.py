"""How often ``kvstore chaos --kubernetes`` finds six kinds of bug, and blames correct controllers.

It uses the default faults and ``--strict``, and needs Kubernetes and ``make tools``. The programs
are in `operators`. A run has no controller manager, which would only take CPU time.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kvstore.testing.kube.programs import KUBECTL, SCHEDULER
from kvstore.testing.kube.programs import require as require_program
from tests.clients.install import KOPF, KUBERNETES, require
from tests.jepsen.commands import ENVIRONMENT, chaos
from tests.kube.control_plane import without_controllers

LIMIT_S = 120.0
OPERATORS = Path(__file__).parent / "operators"
OPTIONS = {
    "election_raises": ["--copies=2"],
    "two_leaders": ["--copies=2"],
    "counter": ["--copies=2"],
    "two_writes": ["--restartable"],
    "generated_name": [f"--apply={OPERATORS / 'widgets.yaml'}"],
    "stale_cache": [],
}


def words(name: str, twin: str) -> list[str]:
    """Return the end of the command line. `twin` is "bug" or "fixed"."""
    if name == "scheduler":
        script = str(OPERATORS / "scheduler.sh")
        options = ["--copies=2", "--nodes=3", "--timeout=60", f"--check={script} check"]
        return [*options, "--", script, require_program(SCHEDULER)]
    libraries = f"PYTHONPATH={KUBERNETES}{os.pathsep}{KOPF}"
    return [*OPTIONS[name], "--", "env", libraries, "python", str(OPERATORS / f"{name}.py"), twin]


def run(name: str, twin: str, seed: int) -> float | None:
    """Return the time of the whole command, or None after a surprise, whose files are kept."""
    directory, began = Path(tempfile.mkdtemp(prefix="chaos-")), time.monotonic()
    variables = ENVIRONMENT | without_controllers(directory / "assets")
    folders = (Path(ENVIRONMENT["PATH"].split(os.pathsep)[0]), directory / "assets")
    variables["PATH"] = os.pathsep.join([*map(str, folders), variables["PATH"]])
    options = ("--kubernetes", "--strict", f"--seed={seed}", *words(name, twin))
    code, output = chaos(directory / "out", *options, env=variables)
    seconds = time.monotonic() - began
    print(f"{name} {twin}, seed {seed}: exit code {code} after {seconds:.0f} s", flush=True)
    # A program that cannot even start also gives exit code 1.
    if (code == 1 and "  violation: " in output) if twin == "bug" else code == 0:
        shutil.rmtree(directory)
        return seconds
    print(output, flush=True)
    return None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("twin", choices=("bug", "fixed"))
    parser.add_argument("names", nargs="*", help=f"{', '.join(OPTIONS)}; if fixed, also scheduler")
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--jobs", type=int, default=3)
    options = parser.parse_args()
    require_program(KUBECTL)
    require(KOPF)
    names = options.names or [*OPTIONS, *["scheduler"] * (options.twin == "fixed")]
    seeds = range(options.start, options.start + options.seeds)
    with ThreadPoolExecutor(options.jobs) as threads:
        runs = {n: [threads.submit(run, n, options.twin, seed) for seed in seeds] for n in names}
    for name, futures in runs.items():
        times = [seconds for future in futures if (seconds := future.result()) is not None]
        told = f"passed in {len(times)}"
        if options.twin == "bug":
            told = f"found within {LIMIT_S:g} s in {sum(each <= LIMIT_S for each in times)}"
        median = f", median {statistics.median(times):.0f} s" if times else ""
        print(f"{name}: {told} of {len(futures)}{median}")


if __name__ == "__main__":
    main()
