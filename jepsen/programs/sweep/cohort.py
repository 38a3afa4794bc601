"""Compares the copies that have met a fault in one stage with references in the same stage.

The references are new, and are read together with the copies. So whatever the program does after a
while, it does to both.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from jepsen.programs.compare.expected import Difference, Expected, How
from jepsen.programs.compare.state import Path
from jepsen.programs.samples import Action
from jepsen.programs.sweep.baseline import Baseline
from jepsen.programs.sweep.copies import WORD, SampleCopy
from jepsen.programs.sweep.parts import SHARED
from jepsen.programs.sweep.passwords import Passwords


@dataclass(slots=True, repr=False)
class Comparison:
    """The result at one moment.

    Attributes:
        wrong: the differences of each copy that has any.
        doubts: how the references differ from each other, or from the baseline.
    """

    wrong: dict[SampleCopy, list[Difference]] = field(default_factory=dict)
    doubts: list[Difference] = field(default_factory=list)
    random: set[tuple[str, Path]] = field(default_factory=set)
    unknown_conditions: set[str] = field(default_factory=set)
    judged: Sequence[SampleCopy] = ()


@dataclass(eq=False, slots=True, repr=False)
class Cohort:
    """The copies of one sample whose faults come in one `stage`. They then go on together."""

    baseline: Baseline
    stage: int
    references: list[SampleCopy] = field(default_factory=list)
    faulted: list[SampleCopy] = field(default_factory=list)

    @property
    def copies(self) -> list[SampleCopy]:
        return [*self.references, *self.faulted]

    @property
    def is_finished(self) -> bool:
        """Whether a deletion or a creation has followed the faults, or no stage is left."""
        stage = self.references[0].stage
        is_update = self.baseline.sample.stages[stage].action is Action.UPDATE
        return (stage > self.stage and not is_update) or stage + 1 == len(self.baseline.expected)

    @property
    def has_late_writes(self) -> bool:
        """Whether the program went on with its work after the baseline had ended this stage."""
        baseline, first = self.baseline, self.references[0]
        counts = baseline.count(self.references, first.stage)
        common = {write for write, copies in counts.items() if copies == len(self.references)}
        return bool(common.difference(baseline.writes[first.stage]) and baseline.differences(first))

    def has_equal_ages(self, now: float) -> bool:
        """Return whether each copy is old enough for any change that another has shown."""
        youngest_s = min(now - copy.acted_at for copy in self.copies)
        return all(copy.changed_at - copy.acted_at <= youngest_s for copy in self.copies)

    def drop_incomparable(self) -> None:
        """Drop the copies that came into the stage with other objects than the references.

        That depends on their age, and they may rightly end differently.
        """
        if self.stage:
            before = Expected([each.before for each in self.references], WORD)
            self.faulted = [
                copy
                for copy in self.faulted
                if all(each.how is How.DIFFERENT for each in before.differences(copy.before))
            ]

    def compare(self, more: Sequence[SampleCopy] = ()) -> Comparison:
        """`more` are further references, which were made after all faults."""
        baseline = self.baseline
        for copy in (each for each in self.references if not baseline.is_done(each)):
            if differences := baseline.differences(copy):
                # A program that has stopped working leaves all new copies alike.
                has_stopped = not any(each.made[each.stage] for each in self.references)
                return (
                    Comparison({copy: differences})
                    if has_stopped
                    else Comparison(doubts=differences)
                )
        judged, expected = self.faulted, self._expected([*self.references, *more])
        if more and any(each.name.kind == SHARED for each in expected.disagreements):
            # Through a shared object, a fault can hurt the references too.
            judged, expected = self.copies, self._expected(more)
        unsure, passwords = {each.name for each in expected.disagreements}, Passwords(expected)
        result = Comparison(doubts=expected.disagreements, random=expected.random, judged=judged)
        result.unknown_conditions = expected.unknown_conditions
        for copy in (each for each in judged if each.stage >= self.stage):
            found = (*expected.differences(copy.part), *passwords.differences(copy.part))
            if differences := [d for d in found if d.name not in unsure]:
                result.wrong[copy] = differences
        return result

    def _expected(self, references: Sequence[SampleCopy]) -> Expected:
        parts = [each.part for each in references]
        earlier = self.baseline.expected[references[0].stage]
        if not any(each.has_matched for each in references):
            # They have never had the baseline's values, so those depend on the process or the time.
            earlier = Expected([*earlier.references, *parts], WORD)
        expected = Expected(parts, WORD)
        expected.add_random_values(earlier)
        return expected
