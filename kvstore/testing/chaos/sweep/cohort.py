"""Compares the instances that got a fault in one stage with references in the same stage.

The references are created for the cohort and read at the same time. So any delayed work of the
program affects both groups.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from kvstore.testing.chaos.compare.expected import Difference, Expected, How
from kvstore.testing.chaos.compare.state import Path
from kvstore.testing.chaos.samples import Action
from kvstore.testing.chaos.sweep.baseline import Baseline
from kvstore.testing.chaos.sweep.instances import WORD, Instance
from kvstore.testing.chaos.sweep.parts import SHARED
from kvstore.testing.chaos.sweep.passwords import Passwords


@dataclass(slots=True, repr=False)
class Comparison:
    """The result of comparing a cohort's instances with its references once.

    Attributes:
        wrong: the differences of each instance that has any.
        disagreements: how the references differ from each other, or from the baseline.
    """

    wrong: dict[Instance, list[Difference]] = field(default_factory=dict)
    disagreements: list[Difference] = field(default_factory=list)
    random: set[tuple[str, Path]] = field(default_factory=set)
    unknown_conditions: set[str] = field(default_factory=set)
    checked: Sequence[Instance] = ()

    @property
    def differs(self) -> bool:
        return bool(self.wrong or self.disagreements)


@dataclass(eq=False, slots=True, repr=False)
class Cohort:
    """The instances of one sample that get their faults in one `stage`, and advance together."""

    baseline: Baseline
    stage: int
    references: list[Instance] = field(default_factory=list)
    faulted: list[Instance] = field(default_factory=list)

    @property
    def instances(self) -> list[Instance]:
        return [*self.references, *self.faulted]

    @property
    def is_finished(self) -> bool:
        """Whether a deletion or a creation has followed the faults, or no stage is left."""
        stage = self.references[0].stage
        is_update = self.baseline.sample.stages[stage].action is Action.UPDATE
        return (stage > self.stage and not is_update) or stage + 1 == len(self.baseline.expected)

    @property
    def has_late_writes(self) -> bool:
        """Whether the references got writes that came too late for the baseline to record."""
        baseline = self.baseline
        first = self.references[0]
        counts = baseline.count(self.references, first.stage)
        common = {write for write, instances in counts.items() if instances == len(self.references)}
        return bool(common.difference(baseline.writes[first.stage]) and baseline.differences(first))

    def has_equal_ages(self, now: float) -> bool:
        """Return whether every instance is old enough for any change seen in the others."""
        youngest_s = min(now - each.acted_at for each in self.instances)
        return all(each.changed_at - each.acted_at <= youngest_s for each in self.instances)

    def drop_incomparable(self) -> None:
        """Drop the instances that entered the stage with other objects than the references.

        An instance's objects depend on its age, so these instances may rightly end differently.
        """
        if self.stage:
            before = Expected([each.previous_state for each in self.references], WORD)
            self.faulted = [
                instance
                for instance in self.faulted
                if all(
                    each.how is How.DIFFERENT
                    for each in before.differences(instance.previous_state)
                )
            ]

    def compare(self, more: Sequence[Instance] = ()) -> Comparison:
        """Compare the instances with the references, and with `more` created after all faults."""
        baseline = self.baseline
        for instance in (each for each in self.references if not baseline.is_done(each)):
            if differences := baseline.differences(instance):
                # If the program has stopped working, all new instances agree, but are wrong.
                has_stopped = not any(each.stage_writes[each.stage] for each in self.references)
                return (
                    Comparison({instance: differences})
                    if has_stopped
                    else Comparison(disagreements=differences)
                )
        checked = self.faulted
        expected = self._expected([*self.references, *more])
        if more and any(each.name.kind == SHARED for each in expected.disagreements):
            # Through a shared object, a fault can hurt the references too.
            checked = self.instances
            expected = self._expected(more)
        unstable = {each.name for each in expected.disagreements}
        passwords = Passwords(expected)
        result = Comparison(
            disagreements=expected.disagreements, random=expected.random, checked=checked
        )
        result.unknown_conditions = expected.unknown_conditions
        for instance in (each for each in checked if each.stage >= self.stage):
            diffs = (*expected.differences(instance.state), *passwords.differences(instance.state))
            if differences := [d for d in diffs if d.name not in unstable]:
                result.wrong[instance] = differences
        return result

    def _expected(self, references: Sequence[Instance]) -> Expected:
        parts = [each.state for each in references]
        earlier = self.baseline.expected[references[0].stage]
        if not any(each.has_matched for each in references):
            # No reference has matched the baseline, so its values depend on the process or time.
            earlier = Expected([*earlier.references, *parts], WORD)
        expected = Expected(parts, WORD)
        expected.add_random_values(earlier)
        return expected
