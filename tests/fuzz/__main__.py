"""`make fuzz`: see `cli`."""

import sys

from jepsen.__main__ import run
from tests.fuzz.cli import main

run(lambda: main(sys.argv[1:]))
