"""The findings of a sweep, and its table of writes by faults."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from jepsen.programs.compare import findings
from jepsen.programs.compare.expected import Difference, How
from jepsen.programs.plan import Plan
from jepsen.programs.run import Run
from jepsen.programs.sweep.copies import (
    AIMED,
    CRASH,
    ERROR,
    LOST_ANSWER,
    NUMBER,
    STALE_CACHE,
    Cell,
    SampleCopy,
)
from jepsen.programs.sweep.parts import SHARED
from kvstore.testing.checks.finding import Finding, Found, Level
from kvstore.testing.recording import causes
from kvstore.testing.recording.records import NS_PER_S
from kvstore.testing.report.coverage import Coverage, Result

_EFFECTS: Final = {
    ERROR: 'answered "{}" with 500',
    LOST_ANSWER: 'applied "{}", but answered it with 504',
    STALE_CACHE: 'kept "{}" out of the program\'s cache for a while',
    CRASH: 'killed the program just before "{}"',
}
_WITH_PODS: Final = ("Pod", "Deployment", "StatefulSet", "DaemonSet", "Job")
_ADVICE: Final = {
    STALE_CACHE: "Expect a cache to miss your own writes. Use fixed names, or read past the cache.",
    CRASH: "Make each step safe to repeat, and decide it from what is stored, not from memory.",
}


def words(copy: SampleCopy, differences: Sequence[Difference], *, shows_values: bool) -> str:
    """Say how a copy differs, and why."""
    gravest = _gravest(differences)
    what = findings.sentence(findings.words(gravest, shows_values=shows_values))
    is_certain = _has_one_fault(copy) and gravest.name.kind != SHARED
    guess = "" if is_certain else f" {findings.GUESS}"
    return copy.numbered(f"{what} {cause(copy)}{guess}")


def cause(copy: SampleCopy) -> str:
    """Say which fault a copy has met."""
    stages, aim, fault = copy.sample.stages, copy.aim, copy.fault
    if aim and aim.call:
        effect = _EFFECTS[aim.fault].format(copy.numbered(str(aim.write)))
        later = f" It was then {stages[copy.stage].words}." * (copy.stage > aim.stage)
        return (
            f"When the {copy.title} was {stages[aim.stage].words}, {aim.fault} {effect}"
            f" (at {aim.call.start / NS_PER_S:.1f} s).{later}"
        )
    if copy.is_bystander:
        during = causes.name(fault) if fault else "the faults before the sweep"
        return f"The {copy.title} was at rest during {during}."
    if fault and not aim:
        stage = stages[copy.fault_stage].words
        return f"The {copy.title} was {stage} during the fault {causes.name(fault)}."
    return f"The {copy.title} met no fault, so one on the program or on another copy did that."


def symptom(copy: SampleCopy, differences: Sequence[Difference]) -> object:
    """Return what is equal for copies that differ in the same way."""
    gravest = _gravest(differences)
    return copy.sample, gravest.how, gravest.name, gravest.path


def found(run: Run, wrong: Mapping[SampleCopy, Sequence[Difference]]) -> list[Found]:
    """Return one finding for each way to differ."""
    alike: dict[object, list[SampleCopy]] = defaultdict(list)
    for copy, differences in wrong.items():
        alike[symptom(copy, differences)].append(copy)
    results = []
    for copies in sorted(alike.values(), key=lambda each: min(map(_rank, each))):
        copy = min(copies, key=_rank)
        gravest, aim, fault = _gravest(wrong[copy]), copy.aim, copy.fault
        calls = [aim.call] if aim and aim.call else []
        finding = Finding(
            level=Level.ERROR,
            who=(aim and aim.caller) or run.copies[0].name,
            time=calls[0].start if calls else fault.start if fault else run.now(),
            certain_at=run.now(),
            text=words(copy, wrong[copy], shows_values=run.plan.shows_values),
            calls=calls,
            keys=[entry.key for entry in gravest.actual or copy.part.entries[:1]],
            fault=fault,
        )
        advice = _ADVICE.get(CRASH if copy.is_bystander else fault.name if fault else "")
        results.append(
            Found(gravest.how, advice or findings.ADVICE[gravest.how], finding, len(copies))
        )
    return results


def notes(plan: Plan, wrong: Mapping[SampleCopy, Sequence[Difference]]) -> Iterator[str]:
    """Yield the options that may explain these differences."""
    in_status = (c for c, own in wrong.items() if all(d.path[:1] == (".status",) for d in own))
    has_pods = any(entry.kind in _WITH_PODS for copy in in_status for entry in copy.part.entries)
    if has_pods and not plan.nodes:
        yield (
            "No pod became ready. If the program repairs a status only then, name the field with"
            " --ignore, or for pods without volume claims pass --nodes 1."
        )
    yield from hidden_values(plan, wrong.values())


def hidden_values(plan: Plan, differences: Iterable[Sequence[Difference]]) -> Iterator[str]:
    """Yield a note if a finding has left out a value."""
    shown = map(_gravest, differences)
    has_text = any(findings.words(d) != findings.words(d, shows_values=True) for d in shown)
    if has_text and not plan.shows_values:
        yield "To see the values that differ, pass --show-values."


def anonymous_note(writes: Iterable[str], *, is_tracked: bool) -> str:
    """Say how far the writes are tested that the baseline has seen, and that name no copy."""
    compared = "compared only once all copies are deleted" if is_tracked else "not compared"
    return (
        "These writes name no copy, so faults hit them only by the clock:"
        f" {findings.first_few(sorted(writes))}. What they write is {compared}. While the"
        " copies exist, only --check can judge it."
    )


def untested_note(writes: Iterable[str]) -> str:
    """Name the writes that the baseline has not seen, and that name no copy."""
    return (
        "Not compared, since these writes name no copy and came late:"
        f" {findings.first_few(sorted(writes))}. A test of them needs --seconds 120 --faults"
        f" {ERROR},{LOST_ANSWER}, and a --check of their result."
    )


def in_remainder(run: Run, differences: Sequence[Difference]) -> Found:
    """Return the finding on objects that belong to no copy."""
    gravest = _gravest(differences)
    what = findings.sentence(findings.words(gravest, shows_values=run.plan.shows_values))
    finding = Finding(
        level=Level.ERROR,
        who=run.copies[0].name,
        time=run.now(),
        certain_at=run.now(),
        text=f"{what} That remains after all copies were deleted, and any fault may be the cause.",
        keys=[entry.key for entry in gravest.actual],
    )
    return Found(gravest.how, findings.ADVICE[gravest.how], finding, len(differences))


def coverage(cells: Mapping[Cell, Result]) -> Coverage:
    """Return the table."""
    stages: dict[str, dict[str, dict[str, Result]]] = defaultdict(lambda: defaultdict(dict))
    samples = list(dict.fromkeys(cell.sample for cell in cells))
    # An error can hit every write, so its column has them in the program's order.
    for cell in sorted(
        cells, key=lambda c: (samples.index(c.sample), c.stage, AIMED.index(c.fault))
    ):
        manifest = cell.sample.manifest
        name = f"{manifest.namespace}/{manifest.name}-{NUMBER}".lstrip("/")
        rows = stages[f"{manifest.kind} {name} is {cell.sample.stages[cell.stage].words}"]
        is_ambiguous = cell.fault in rows[row := str(cell.write)]
        rows[row + f" ({cell.write.resource})" * is_ambiguous][cell.fault] = cells[cell]
    return Coverage([name for name in AIMED if any(cell.fault == name for cell in cells)], stages)


def _gravest(differences: Sequence[Difference]) -> Difference:
    """A missing object explains a different status, and not the other way round."""
    return min(differences, key=lambda each: list(How).index(each.how))


def _has_one_fault(copy: SampleCopy) -> bool:
    return copy.is_hit or (copy.is_bystander and copy.fault is not None)


def _rank(copy: SampleCopy) -> tuple[bool, bool, int]:
    """If a bystander differs in the same way, the writes of the other copies are innocent."""
    return not copy.is_bystander, not _has_one_fault(copy), copy.number
