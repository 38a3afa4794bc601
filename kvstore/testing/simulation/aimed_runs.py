"""The further runs of a test's first seed, which aim faults at each kind of call.

They follow the rule of ``kvstore chaos``. The first has no fault, and
only shows the kinds. So all have explicit steps, and replay like any other run.
"""

from collections.abc import Collection, Iterator
from typing import Final

from kvstore.nemesis.ledger import Ledger, Steps
from kvstore.testing.checks.giving_up import gives_up
from kvstore.testing.simulation.trial import Outcome, Plan, Test
from kvstore.text.words import count

MIN_RUNS: Final = 8
MAX_RUNS: Final = 40
SHARE: Final = 0.25
"""The limit on the runs is this share of the test's seeds, between `MIN_RUNS` and `MAX_RUNS`."""


class AimedRuns:
    """The runs of one test.

    Attributes:
        in_doubt: the first run with a loss that the checks cannot judge.
    """

    def __init__(self, test: Test, seed: int, faults: Collection[str]) -> None:
        self._test = test
        self._seed = seed
        self._ledger = Ledger(faults)
        self._tried: set[Steps] = set()
        self.in_doubt: Outcome | None = None

    def first_failure(self, seeds: float) -> Outcome | None:
        limit = min(max(MIN_RUNS, SHARE * seeds), MAX_RUNS)
        steps: Steps | None = ()
        while steps is not None and len(self._tried) < limit:
            self._tried.add(steps)
            outcome = self._test.run(Plan(self._seed, frozenset(steps)), kinds=self._ledger.kinds)
            if outcome.error is not None and not _gave_up(outcome):
                return outcome
            if outcome.verdict.doubt and not self.in_doubt:
                self.in_doubt = outcome
            assert outcome.aimer is not None
            self._ledger.add(outcome.aimer, outcome.recording.faults, steps)
            steps = next((each for each in self._candidates() if each not in self._tried), None)
        return None

    def _candidates(self) -> Iterator[Steps]:
        yield from self._ledger.unhit(only_armed=True)
        yield from (cell.alone for cell in self._ledger.unjudged())
        yield self._ledger.at_last_calls()

    def summary(self) -> str:
        runs = count(len(self._tried), "more run")
        text = f"aimed faults: {runs} of seed {self._seed}. {self._ledger.summary()}"
        if left := [cell for cell in self._ledger.unjudged() if cell.alone not in self._tried]:
            text += f" With more seeds, {count(len(left), 'other fault')} would come alone too."
        return text


def _gave_up(outcome: Outcome) -> bool:
    failed = (each for each in outcome.recording.processes if any(e.failed for e in each.exits))
    return any(gives_up(each.calls) for each in failed)
