"""A process opened a second watch on a range, and did not close the first watch in time. The
finding is an error if the program then has more watches on that range than it had at any point in
the control run.

A strict run counts the watches at its end. By then, a later fault may have removed the leaked
watch, so the run also counts as soon as the time to close the first watch is up. This early count
leaves out any watch that the program closes later by itself. It is not used if the program closes
similar watches in the control run, because the extra watches may then belong to waiting jobs.

Cancel the old watch before you start over, or each recovery adds a watch and repeats its events.
"""

from functools import partial
from typing import Final

from kvstore.testing.checks import counts
from kvstore.testing.checks.finding import Level
from kvstore.testing.checks.run import WATCHES

LEVEL: Final = Level.ERROR
find: Final = partial(counts.left_over, kind=WATCHES)
