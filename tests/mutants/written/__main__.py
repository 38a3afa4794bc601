"""`make mutants`: see `cli`."""

import sys

from jepsen.__main__ import run
from tests.mutants.written.cli import main

run(lambda: main(sys.argv[1:]))
