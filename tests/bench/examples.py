"""How often default settings find each example's bug within a minute, and fail its twin.

The example "controller" runs only if it is named. It needs Kubernetes, and gets two minutes.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.jepsen.programs import FAULT_OF, chaos, example

LIMIT_S = 60.0


def run(name: str, twin: str, seed: int) -> tuple[int, float]:
    """Return the exit code, and the time of the whole command. Keep the files of a surprise."""
    directory, began = Path(tempfile.mkdtemp(prefix="chaos-")), time.monotonic()
    code, output = chaos(directory, f"--seed={seed}", *example(name, twin))
    seconds = time.monotonic() - began
    if code == (twin == "bug"):
        shutil.rmtree(directory)
    else:
        print(f"{name}_{twin}, seed {seed}: exit code {code}\n{output}", flush=True)
    return code, seconds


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
            if twin == "bug":
                times = [seconds for code, seconds in results if code == 1]
                limit_s = 2 * LIMIT_S if name == "controller" else LIMIT_S
                count = sum(seconds <= limit_s for seconds in times)
                told = f"found within {limit_s:g} s in {count} of {len(results)}"
                told += f", median {statistics.median(times):.0f} s" if times else ""
            else:
                told = f"passed in {sum(code == 0 for code, _ in results)} of {len(results)}"
            print(f"{name}_{twin}: {told}", flush=True)


if __name__ == "__main__":
    main()
