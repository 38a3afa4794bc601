"""Compares drawn requests by drawn callers with the etcd that ETCD_BIN names, for many seeds."""

import argparse
import tempfile
from pathlib import Path

from tests.differential.access.requests import RPCS
from tests.differential.access.sequence import run_seed
from tests.differential.access.sides import Difference, Totals


def main():
    parser = argparse.ArgumentParser("python -m tests.differential.access", description=__doc__)
    parser.add_argument("--seeds", type=int, default=10, help="how many")
    parser.add_argument("--start", type=int, default=0, help="the first one")
    parser.add_argument("--rounds", type=int, default=3, help="each has about 670 drawn requests")
    arguments = parser.parse_args()
    totals, differing = Totals(), []
    for seed in range(arguments.start, arguments.start + arguments.seeds):
        with tempfile.TemporaryDirectory() as folder:
            try:
                run_seed(seed, arguments.rounds, Path(folder), totals)
            except Difference as difference:
                differing.append(seed)
                print(f"seed {seed} differs: {difference}")
        print(f"after seed {seed}: {totals.drawn} drawn, {totals.compared} compared", flush=True)
    print("  served   denied")
    for name in RPCS:
        print(f"{totals.served[name]:8} {totals.denied[name]:8} {name}")
    print("known differences:")
    for name, count in totals.known.most_common():
        print(f"{count:8} {name}")
    print(f"seeds that differ: {differing or 'none'}")
    return 1 if differing or not totals.compared else 0


if __name__ == "__main__":
    raise SystemExit(main())
