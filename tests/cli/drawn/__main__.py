"""Compares further seeds: ``ETCDCTL_BIN=PATH python -m tests.cli.drawn serving --seed 7``."""

import argparse
import sys
import tempfile
from collections import Counter
from pathlib import Path

from tests.cli.drawn.comparison import STATES, compare, listed_difference


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("state", choices=STATES)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--lines", type=int, default=100)
    parser.add_argument("--secure", action="store_true", help="use TLS and log in")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        results = compare(
            Path(folder), options.state, options.seed, options.lines, secure=options.secure
        )
    different = [result for result in results if not result.is_equal]
    unlisted = [result for result in different if not listed_difference(result)]
    for result in unlisted:
        print(result)
    for text, count in Counter(filter(None, map(listed_difference, different))).most_common():
        print(f"{count:4} {text}")
    equal = len(results) - len(different)
    print(f"{equal} equal, {len(different) - len(unlisted)} listed, {len(unlisted)} unlisted")
    return 1 if unlisted else 0


if __name__ == "__main__":
    sys.exit(main())
