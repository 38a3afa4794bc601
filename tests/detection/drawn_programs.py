"""Counts the errors that the checks report in drawn correct programs. Each is a false one.

It also counts the programs whose verdict is unknown, because they drop a job after an error.

The checks were tuned on other draws of the same styles, so this is not an independent measure.
"""

import argparse
import contextlib
import io
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.testing.checks import correct_programs


def errors(draw, strict):
    with contextlib.redirect_stdout(io.StringIO()):
        return correct_programs.errors(draw, strict=strict)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--start", type=int, default=2000, help="the first draw")
    parser.add_argument("--draws", type=int, default=500)
    parser.add_argument("--jobs", type=int, default=2)
    parser.add_argument("--no-strict", dest="strict", action="store_false")
    options = parser.parse_args()
    draws, blamed = range(options.start, options.start + options.draws), 0
    unknown = 0
    with ProcessPoolExecutor(options.jobs) as processes:
        results = processes.map(partial(errors, strict=options.strict), draws)
        for draw, found in zip(draws, results, strict=True):
            unknown += found is None
            blamed += bool(found)
            for line in found or ():
                styles = [style.__name__ for style in correct_programs.styles(draw)]
                print(f"draw {draw} ({', '.join(styles)}): {line.strip()}", flush=True)
    print(f"{blamed} of {len(draws)} correct programs got an error, and {unknown} are unknown")
    sys.exit(not draws or blamed > 0)


if __name__ == "__main__":
    main()
