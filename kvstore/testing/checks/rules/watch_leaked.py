"""A process opened a second watch on a range, and still had the first one after the patience. The
finding is an error if the program ends with more watches on that range than it ever has in a run
without faults.

Cancel the old watch before you start over, or each recovery adds a watch and repeats its events.
"""

from functools import partial
from typing import Final

from kvstore.testing.checks import control
from kvstore.testing.checks.finding import Level
from kvstore.testing.checks.run import WATCHES

LEVEL: Final = Level.ERROR
find: Final = partial(control.left_over, kind=WATCHES)
