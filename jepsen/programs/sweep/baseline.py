"""Learns what the program does without faults, from a few references that live a whole life."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from jepsen.programs.compare import findings
from jepsen.programs.compare.expected import Difference, Expected
from jepsen.programs.outcome import Untested
from jepsen.programs.samples import Action, Sample
from jepsen.programs.sweep.copies import WORD, SampleCopy, Write
from jepsen.programs.sweep.parts import SHARED
from jepsen.programs.sweep.remainder import Remainder
from jepsen.programs.sweep.workload import MATCHED_S, Workload

REFERENCES: Final = 3
_MARGIN: Final = 1.5
"""A copy is at rest after so many times the longest pause that the program has made in its work."""


class Baseline:
    """That of one sample.

    Attributes:
        expected, writes: for each stage, its last state and the writes of most references.
        fixed: the words that are not random in the names of writes.
    """

    def __init__(self, references: Sequence[SampleCopy]) -> None:
        self.references, self.sample = references, references[0].sample
        self.expected: list[Expected] = []
        self.writes: list[list[Write]] = []
        self.fixed: set[str] = set()
        self._required: list[set[Write]] = []

    @property
    def has_foreign_objects(self) -> bool:
        """Whether Kubernetes makes objects for a copy, of a resource that the program deletes."""
        return any(e.is_foreign for each in self.expected for e in each.references[0].entries)

    @property
    def differs_from_first_life(self) -> bool:
        """Whether the references had another state when they last were in this stage."""
        first = self._in_first_life(stage := len(self.expected))
        return first < stage and any(
            self.expected[first].differences(copy.part, with_unknown=True)
            for copy in self.references
        )

    @property
    def repeats_first_life(self) -> bool:
        """Whether the references have reached a state in which they were at rest before."""
        first = self._in_first_life(stage := len(self.expected))
        if first == stage or self.differs_from_first_life:
            return False
        made = (copy.writes(stage, self.fixed) for copy in self.references)
        return all(map(self._required[first].issubset, made))

    def end_stage(self) -> None:
        """Keep what the references have done in their present stage."""
        self.expected.append(Expected([each.part for each in self.references], WORD))
        stages = range(len(self.expected))
        words = Counter[str]()
        for copy in self.references:
            words.update({*WORD.findall(" ".join(w.name for s in stages for w in copy.made[s]))})
        self.fixed = {word for word, copies in words.items() if copies > 1}
        counts = [self.count(self.references, stage) for stage in stages]
        self.writes = [[write for write, copies in each.items() if copies > 1] for each in counts]
        self._required = [
            {w for w, copies in each.items() if copies == len(self.references) and w.ordinal == 1}
            for each in counts
        ]

    def count(self, copies: Sequence[SampleCopy], stage: int) -> Counter[Write]:
        """Count the copies that have got each write."""
        return Counter(write for copy in copies for write in copy.writes(stage, self.fixed))

    def targets(self, stage: int) -> list[Write]:
        """Return the writes to hit. A name's second life repeats most of those of its first."""
        first = self._in_first_life(stage)
        return [w for w in self.writes[stage] if first == stage or w not in self.writes[first]]

    def _in_first_life(self, stage: int) -> int:
        actions = [each.action for each in self.sample.stages]
        return stage if actions[stage] is Action.UPDATE else actions.index(actions[stage])

    def differences(self, copy: SampleCopy) -> list[Difference]:
        """Return how a copy differs from the last state of its stage."""
        return self.expected[copy.stage].differences(copy.part, with_unknown=True)

    def is_done(self, copy: SampleCopy) -> bool:
        """Return whether the program has done the work of a copy's stage."""
        required = self._required[copy.stage]
        return copy.has_matched or required.issubset(copy.writes(copy.stage, self.fixed))


async def learn(
    work: Workload, samples: Sequence[Sample]
) -> tuple[list[Baseline], Remainder | None]:
    """Raises Over, Untested. There is no remainder if a reference cannot be deleted."""
    baselines = [Baseline([work.copies.add(s) for _ in range(REFERENCES)]) for s in samples]
    await _create(work, baselines, work.run.plan.timeout_s)
    work.writes.anonymous.clear()  # those of the program's start
    await _update_and_delete(work, baselines)
    empty = [work.remainder]
    deleted = [each for each in baselines if not _is_terminating(each.references)]
    await _live_stage(work, deleted)
    full = [work.remainder]
    await _live_stage(work, deleted)
    empty.append(work.remainder)
    for sample in (each.sample for each in baselines if each not in deleted):
        work.run.outcome.notes.append(
            f"A copy of the {sample.title} kept a finalizer after its deletion, even without"
            " faults, so no name was used again."
        )
    if deleted != baselines:
        return baselines, None
    if Remainder(full, empty).tracked:
        # Only new names, and more of them, show what the program keeps on purpose, such as a pool.
        others = [Baseline([work.copies.add(s) for _ in range(REFERENCES + 1)]) for s in samples]
        await _create(work, others, work.quiet_s)
        full.append(work.remainder)
        await _update_and_delete(work, others)
        empty.append(work.remainder)
    return baselines, Remainder(full, empty)


def disagreement(copy: SampleCopy, difference: Difference, *, shows_values: bool) -> str:
    """Say that references differ from each other, as a clause."""
    return (
        f"copies of the {copy.sample.title} end differently without any fault: in one that was"
        f" {copy.sample.stages[copy.stage].words},"
        f" {findings.words(difference, shows_values=shows_values)}. Name what may differ with"
        " --ignore, or if the copies compete with each other, pass --load"
    )


async def _create(work: Workload, baselines: Sequence[Baseline], first_write_s: float) -> None:
    copies = [copy for each in baselines for copy in each.references]
    await work.advance(*copies)
    await work.until(lambda: any(copy.made[0] for copy in copies), first_write_s)
    await _end_stage(work, baselines)


async def _update_and_delete(work: Workload, baselines: Sequence[Baseline]) -> None:
    while updated := [
        b for b in baselines if b.sample.stages[len(b.expected)].action is Action.UPDATE
    ]:
        await _live_stage(work, updated)
    await _live_stage(work, baselines)


async def _live_stage(work: Workload, baselines: Sequence[Baseline]) -> None:
    await work.advance(*(copy for each in baselines for copy in each.references))
    await _end_stage(work, baselines)


async def _end_stage(work: Workload, baselines: Sequence[Baseline]) -> None:
    copies, plan = [copy for each in baselines for copy in each.references], work.run.plan
    began, rested_s = time.monotonic(), 0.0
    while True:
        await work.next_state()
        last_s, rested_s = rested_s, work.rested_s(copies)
        if rested_s < last_s and last_s > work.rest_s:
            work.rest_s = min(_MARGIN * last_s, work.quiet_s)
        if rested_s >= MATCHED_S and all(rested_s >= _rest_s(work, each) for each in baselines):
            break
        if work.is_overdue(began) and rested_s < work.quiet_s:
            raise work.restless(copies)
    for baseline in baselines:
        for each in Expected([copy.part for copy in baseline.references], WORD).disagreements:
            if each.name.kind != SHARED:
                raise Untested(
                    disagreement(baseline.references[0], each, shows_values=plan.shows_values)
                )
            work.parts.unstable.update(entry.name for entry in (*each.expected, *each.actual))
        for copy in baseline.references:
            stable = [each for each in copy.part.entries if each.name not in work.parts.unstable]
            copy.part = replace(copy.part, entries=stable)
        baseline.end_stage()


def _rest_s(work: Workload, baseline: Baseline) -> float:
    """References that differ may be at different points of slow work."""
    expected = Expected([copy.part for copy in baseline.references], WORD)
    disagree = any(each.name.kind != SHARED for each in expected.disagreements)
    if disagree or _is_terminating(baseline.references):
        return work.run.plan.patience_s
    if baseline.differs_from_first_life:  # Kubernetes may still be cleaning up after that one
        return work.quiet_s
    # A remainder has no rest of its own, and needs that of the copies.
    if baseline.repeats_first_life and not work.writes.anonymous:
        return MATCHED_S
    return work.rest_s if expected.differ_only_by_chance else work.quiet_s


def _is_terminating(copies: Sequence[SampleCopy]) -> bool:
    return any(entry.is_terminating for copy in copies for entry in copy.part.entries)
