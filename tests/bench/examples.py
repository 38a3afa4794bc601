"""How often default settings find each example's bug within a minute, and fail its twin.

The example "controller" runs only if it is named. It gets two minutes, and needs Kubernetes and
``make tools``.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.clients.install import KUBERNETES
from tests.jepsen.commands import ENVIRONMENT, FAULT_OF, SYMPTOMS, chaos, example

LIMIT_S = 60.0


def run(name: str, twin: str, seed: int) -> float | None:
    """Return the time of the whole command, or None after a surprise, whose files are kept."""
    variables = ENVIRONMENT | ({"PYTHONPATH": str(KUBERNETES)} if name == "controller" else {})
    directory, began = Path(tempfile.mkdtemp(prefix="chaos-")), time.monotonic()
    code, output = chaos(directory, f"--seed={seed}", *example(name, twin), env=variables)
    seconds = time.monotonic() - began
    # A program that cannot even start also gives exit code 1.
    if (code == 1 and SYMPTOMS[name] in output) if twin == "bug" else code == 0:
        shutil.rmtree(directory)
        return seconds
    print(f"{name}_{twin}, seed {seed}: exit code {code}\n{output}", flush=True)
    return None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=list(FAULT_OF))
    parser.add_argument("--seeds", type=int, default=10)
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--jobs", type=int, default=4)
    parser.add_argument("--only", choices=("fixed", "bug"))
    options = parser.parse_args()
    seeds = range(options.start, options.start + options.seeds)
    with ThreadPoolExecutor(options.jobs) as threads:
        runs = {
            (name, twin): [threads.submit(run, name, twin, seed) for seed in seeds]
            for twin in ([options.only] if options.only else ("fixed", "bug"))
            for name in options.names
        }
        for (name, twin), futures in runs.items():
            results = [future.result() for future in futures]
            times = [seconds for seconds in results if seconds is not None]
            if twin == "bug":
                limit_s = 2 * LIMIT_S if name == "controller" else LIMIT_S
                count = sum(seconds <= limit_s for seconds in times)
                told = f"found within {limit_s:g} s in {count} of {len(results)}"
                told += f", median {statistics.median(times):.0f} s" if times else ""
            else:
                told = f"passed in {len(times)} of {len(results)}"
            print(f"{name}_{twin}: {told}", flush=True)


if __name__ == "__main__":
    main()
