"""A process opened a second watch on a range, and did not close the first watch in time. The
finding is an error if the program then has more watches on that range than it had at any point in
the control run.

A strict run counts the program's watches at the end of the run. But a later fault may have closed
the leaked watch by then. So the run also counts early, as soon as the time to close the first watch
is up.

The early count leaves out any watch that the program later closes by itself. The check skips the
early count if the program closes similar watches in the control run, because the extra watches may
then belong to jobs that are still waiting.

Cancel the old watch before you open a new one. Otherwise, each recovery adds a watch, and the
program gets each event once more.
"""

from functools import partial
from typing import Final

from kvstore.testing.checks import counts
from kvstore.testing.checks.finding import Level
from kvstore.testing.checks.run import WATCHES

LEVEL: Final = Level.ERROR
find: Final = partial(counts.left_over, kind=WATCHES)
