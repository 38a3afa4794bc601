"""A process opened a second watch on a range, and did not close the first watch in time. The
finding is an error if the program then has more watches on that range than it had at any point in
the control run.

A strict run counts the watches at its end, and also when the time to close the first one is up,
since a later fault can remove a leak. That earlier count leaves out the watches that the program
closes later. It applies only if the control run closes no similar watch.

Cancel the old watch before you start over, or each recovery adds a watch and repeats its events.
"""

from functools import partial
from typing import Final

from kvstore.testing.checks import counts
from kvstore.testing.checks.finding import Level
from kvstore.testing.checks.run import WATCHES

LEVEL: Final = Level.ERROR
find: Final = partial(counts.left_over, kind=WATCHES)
