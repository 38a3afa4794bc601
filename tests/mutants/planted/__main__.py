"""``python -m tests.mutants.planted``: see `runner`."""

import sys

from tests.mutants.planted.runner import main

main(sys.argv[1:])
