"""Learns the program's fault-free behaviour by taking reference instances through all stages."""

import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kvstore.testing.chaos.compare import findings
from kvstore.testing.chaos.compare.expected import Difference, Expected
from kvstore.testing.chaos.outcome import Untested
from kvstore.testing.chaos.samples import Action, Sample
from kvstore.testing.chaos.sweep.instances import WORD, Instance, Write
from kvstore.testing.chaos.sweep.parts import SHARED
from kvstore.testing.chaos.sweep.remainder import Remainder
from kvstore.testing.chaos.sweep.workload import MATCHED_SETTLE_S, Workload

REFERENCES: Final = 3
_SETTLE_FACTOR: Final = 1.5
"""The settle time, as a multiple of the longest pause seen in the program's work."""


class Baseline:
    """The program's writes and resulting states for one sample, without faults.

    Attributes:
        expected, writes: for each stage, the final state and the writes that most references got.
        fixed_words: the words in written objects' names that are not random.
    """

    def __init__(self, references: Sequence[Instance]) -> None:
        self.references = references
        self.sample = references[0].sample
        self.expected: list[Expected] = []
        self.writes: list[list[Write]] = []
        self.fixed_words: set[str] = set()
        self._required: list[set[Write]] = []

    @property
    def has_foreign_objects(self) -> bool:
        """Whether Kubernetes creates objects for an instance, of a kind the program deletes."""
        return any(e.is_foreign for each in self.expected for e in each.references[0].entries)

    @property
    def differs_from_first_pass(self) -> bool:
        """Whether the references' state differs from their first pass through this stage."""
        first = self._first_pass_of(stage := len(self.expected))
        return first < stage and any(
            self.expected[first].differences(each.state, with_unknown=True)
            for each in self.references
        )

    @property
    def repeats_first_pass(self) -> bool:
        """Whether the references have repeated this stage's earlier state and writes."""
        first = self._first_pass_of(stage := len(self.expected))
        if first == stage or self.differs_from_first_pass:
            return False
        writes = (each.writes(stage, self.fixed_words) for each in self.references)
        return all(map(self._required[first].issubset, writes))

    def end_stage(self) -> None:
        """Record the references' states and writes for the stage that has just ended."""
        self.expected.append(Expected([each.state for each in self.references], WORD))
        stages = range(len(self.expected))
        words = Counter[str]()
        for instance in self.references:
            words.update(
                {*WORD.findall(" ".join(w.name for s in stages for w in instance.stage_writes[s]))}
            )
        self.fixed_words = {word for word, n in words.items() if n > 1}
        counts = [self.count(self.references, stage) for stage in stages]
        self.writes = [[write for write, n in each.items() if n > 1] for each in counts]
        self._required = [
            {w for w, n in each.items() if n == len(self.references) and w.ordinal == 1}
            for each in counts
        ]

    def count(self, instances: Sequence[Instance], stage: int) -> Counter[Write]:
        """Count, for each write of a stage, the instances for which the program made it."""
        return Counter(
            write for each in instances for write in each.writes(stage, self.fixed_words)
        )

    def targets(self, stage: int) -> list[Write]:
        """Return a stage's writes to inject faults at, except repeats of its first pass."""
        first = self._first_pass_of(stage)
        return [w for w in self.writes[stage] if first == stage or w not in self.writes[first]]

    def _first_pass_of(self, stage: int) -> int:
        actions = [each.action for each in self.sample.stages]
        return stage if actions[stage] is Action.UPDATE else actions.index(actions[stage])

    def differences(self, instance: Instance) -> list[Difference]:
        """Return how an instance differs from the expected final state of its stage."""
        return self.expected[instance.stage].differences(instance.state, with_unknown=True)

    def is_done(self, instance: Instance) -> bool:
        """Return whether the program has done the work of an instance's stage."""
        required = self._required[instance.stage]
        return instance.has_matched or required.issubset(
            instance.writes(instance.stage, self.fixed_words)
        )


async def learn(
    work: Workload, samples: Sequence[Sample]
) -> tuple[list[Baseline], Remainder | None]:
    """Return the baselines, and the `Remainder` unless a finalizer blocked a deletion."""
    baselines = [Baseline([work.instances.add(s) for _ in range(REFERENCES)]) for s in samples]
    await _create(work, baselines, work.run.plan.timeout_s)
    work.writes.anonymous.clear()  # these writes came from the program's start-up
    await _update_and_delete(work, baselines)
    empty = [work.remainder]
    deleted = [each for each in baselines if not _is_terminating(each.references)]
    await _run_stage(work, deleted)
    full = [work.remainder]
    await _run_stage(work, deleted)
    empty.append(work.remainder)
    for sample in (each.sample for each in baselines if each not in deleted):
        work.run.outcome.notes.append(
            f"An instance of the {sample.title} kept a finalizer after its deletion, even without"
            " faults, so no name was used again."
        )
    if deleted != baselines:
        return baselines, None
    if Remainder(full, empty).tracked:
        # A larger set of new references reveals state that is kept on purpose, such as a pool.
        others = [Baseline([work.instances.add(s) for _ in range(REFERENCES + 1)]) for s in samples]
        await _create(work, others, work.long_settle_s)
        full.append(work.remainder)
        await _update_and_delete(work, others)
        empty.append(work.remainder)
    return baselines, Remainder(full, empty)


def disagreement(instance: Instance, difference: Difference, *, shows_values: bool) -> str:
    return (
        f"instances of the {instance.sample.title} end differently without any fault:"
        f" in one that was {instance.sample.stages[instance.stage].words},"
        f" {findings.describe(difference, shows_values=shows_values)}. Name what may differ with"
        " --ignore, or if the instances compete with each other, pass --load"
    )


async def _create(work: Workload, baselines: Sequence[Baseline], first_write_s: float) -> None:
    instances = _references(baselines)
    await work.advance(*instances)
    await work.until(lambda: any(each.stage_writes[0] for each in instances), first_write_s)
    await _end_stage(work, baselines)


async def _update_and_delete(work: Workload, baselines: Sequence[Baseline]) -> None:
    while updated := [
        b for b in baselines if b.sample.stages[len(b.expected)].action is Action.UPDATE
    ]:
        await _run_stage(work, updated)
    await _run_stage(work, baselines)


async def _run_stage(work: Workload, baselines: Sequence[Baseline]) -> None:
    await work.advance(*_references(baselines))
    await _end_stage(work, baselines)


async def _end_stage(work: Workload, baselines: Sequence[Baseline]) -> None:
    instances = _references(baselines)
    plan = work.run.plan
    began = time.monotonic()
    unchanged_s = 0.0
    while True:
        await work.next_state()
        last_s, unchanged_s = unchanged_s, work.unchanged_s(instances)
        if unchanged_s < last_s and last_s > work.settle_s:
            work.settle_s = min(_SETTLE_FACTOR * last_s, work.long_settle_s)
        settle_times = (_settle_s(work, each) for each in baselines)
        if unchanged_s >= MATCHED_SETTLE_S and all(unchanged_s >= s for s in settle_times):
            break
        if work.is_overdue(began) and unchanged_s < work.long_settle_s:
            raise work.unsettled_error(instances)
    for baseline in baselines:
        for each in Expected([each.state for each in baseline.references], WORD).disagreements:
            if each.name.kind != SHARED:
                raise Untested(
                    disagreement(baseline.references[0], each, shows_values=plan.shows_values)
                )
            work.parts.unstable.update(entry.name for entry in (*each.expected, *each.actual))
        for instance in baseline.references:
            stable = [
                each for each in instance.state.entries if each.name not in work.parts.unstable
            ]
            instance.state = replace(instance.state, entries=stable)
        baseline.end_stage()


def _settle_s(work: Workload, baseline: Baseline) -> float:
    """Return how long the references must stay unchanged: longer while they still differ."""
    expected = Expected([each.state for each in baseline.references], WORD)
    disagree = any(each.name.kind != SHARED for each in expected.disagreements)
    if disagree or _is_terminating(baseline.references):
        return work.run.plan.patience_s
    if baseline.differs_from_first_pass:  # Kubernetes may still be cleaning up
        return work.long_settle_s
    # We do not track when ownerless objects change, so writes to them need the full settle time.
    if baseline.repeats_first_pass and not work.writes.anonymous:
        return MATCHED_SETTLE_S
    return work.settle_s if expected.differ_only_by_chance else work.long_settle_s


def _references(baselines: Sequence[Baseline]) -> list[Instance]:
    return [instance for each in baselines for instance in each.references]


def _is_terminating(instances: Sequence[Instance]) -> bool:
    return any(entry.is_terminating for each in instances for entry in each.state.entries)
