"""A process opened a second watch on a range, and did not close the first watch in time. The
finding is an error if the program ends with more watches on that range than it had at any point in
the control run.

Cancel the old watch before you start over, or each recovery adds a watch and repeats its events.
"""

from functools import partial
from typing import Final

from kvstore.testing.checks import control
from kvstore.testing.checks.finding import Level
from kvstore.testing.checks.run import WATCHES

LEVEL: Final = Level.ERROR
find: Final = partial(control.left_over, kind=WATCHES)
