"""``python -m tests.bench.chaos.fixes``: see `runner`."""

import sys

from tests.bench.chaos.fixes.runner import main

main(sys.argv[1:])
