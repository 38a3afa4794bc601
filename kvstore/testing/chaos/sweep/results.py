"""The findings of a sweep, and its table of writes by faults."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from kvstore.cluster.recording import causes
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.testing.chaos.compare import findings
from kvstore.testing.chaos.compare.expected import Difference, How
from kvstore.testing.chaos.plan import Plan
from kvstore.testing.chaos.run import Run
from kvstore.testing.chaos.sweep.instances import (
    AIMED_FAULTS,
    CRASH,
    ERROR,
    LOST_RESPONSE,
    PLACEHOLDER,
    STALE_CACHE,
    Cell,
    Instance,
)
from kvstore.testing.chaos.sweep.parts import SHARED
from kvstore.testing.checks.finding import Finding, Found, Level
from kvstore.testing.report.coverage import Coverage, Result

_EFFECTS: Final = {
    ERROR: 'answered "{}" with 500',
    LOST_RESPONSE: 'applied "{}", but answered it with 504',
    STALE_CACHE: 'kept "{}" out of the program\'s cache for a while',
    CRASH: 'killed the program just before "{}"',
}
_WITH_PODS: Final = ("Pod", "Deployment", "StatefulSet", "DaemonSet", "Job")
_ADVICE: Final = {
    STALE_CACHE: "Expect a cache to miss your own writes. Use fixed names, or read past the cache.",
    CRASH: "Make each step safe to repeat, and decide it from what is stored, not from memory.",
}


def describe(instance: Instance, differences: Sequence[Difference], *, shows_values: bool) -> str:
    worst = _most_severe(differences)
    what = findings.sentence(findings.describe(worst, shows_values=shows_values))
    is_certain = _has_one_fault(instance) and worst.name.kind != SHARED
    guess = "" if is_certain else f" {findings.GUESS}"
    return instance.with_number(f"{what} {cause(instance)}{guess}")


def cause(instance: Instance) -> str:
    stages = instance.sample.stages
    aim = instance.aim
    fault = instance.fault
    if aim and aim.call:
        effect = _EFFECTS[aim.fault].format(instance.with_number(str(aim.write)))
        later = ""
        if instance.stage > aim.stage:
            later = f" It was then {stages[instance.stage].words}."
        return (
            f"When the {instance.title} was {stages[aim.stage].words}, {aim.fault} {effect}"
            f" (at {aim.call.start / NS_PER_S:.1f} s).{later}"
        )
    if instance.is_bystander:
        during = causes.name(fault) if fault else "the faults before the sweep"
        return f"The {instance.title} was at rest during {during}."
    if fault and not aim:
        stage = stages[instance.fault_stage].words
        return f"The {instance.title} was {stage} during the fault {causes.name(fault)}."
    return f"The {instance.title} got no fault, so one on the program or another instance did that."


def symptom(instance: Instance, differences: Sequence[Difference]) -> object:
    """Return a key that groups the instances that differ in the same way."""
    worst = _most_severe(differences)
    return instance.sample, worst.how, worst.name, worst.path


def found(run: Run, wrong: Mapping[Instance, Sequence[Difference]]) -> list[Found]:
    """Return one finding for each group of instances that differ in the same way."""
    by_symptom: dict[object, list[Instance]] = defaultdict(list)
    for instance, differences in wrong.items():
        by_symptom[symptom(instance, differences)].append(instance)
    results = []
    for instances in sorted(by_symptom.values(), key=lambda each: min(map(_rank, each))):
        instance = min(instances, key=_rank)
        worst = _most_severe(wrong[instance])
        aim = instance.aim
        fault = instance.fault
        calls = [aim.call] if aim and aim.call else []
        finding = Finding(
            level=Level.ERROR,
            who=(aim and aim.caller) or run.copies[0].name,
            time=calls[0].start if calls else fault.start if fault else run.now(),
            certain_at=run.now(),
            text=describe(instance, wrong[instance], shows_values=run.plan.shows_values),
            calls=calls,
            keys=[entry.key for entry in worst.actual or instance.state.entries[:1]],
            fault=fault,
        )
        advice = _ADVICE.get(CRASH if instance.is_bystander else fault.name if fault else "")
        results.append(
            Found(worst.how, advice or findings.ADVICE[worst.how], finding, len(instances))
        )
    return results


def notes(plan: Plan, wrong: Mapping[Instance, Sequence[Difference]]) -> Iterator[str]:
    """Yield notes on command-line options that may explain these differences."""
    in_status = (c for c, own in wrong.items() if all(d.path[:1] == (".status",) for d in own))
    has_pods = any(entry.kind in _WITH_PODS for each in in_status for entry in each.state.entries)
    if has_pods and not plan.nodes:
        yield (
            "No pod became ready. If the program repairs a status only then, name the field with"
            " --ignore, or for pods without volume claims pass --nodes 1."
        )
    yield from hidden_values(plan, wrong.values())


def hidden_values(plan: Plan, differences: Iterable[Sequence[Difference]]) -> Iterator[str]:
    """Yield a note if a finding has left out a value."""
    shown = map(_most_severe, differences)
    has_text = any(findings.describe(d) != findings.describe(d, shows_values=True) for d in shown)
    if has_text and not plan.shows_values:
        yield "To see the values that differ, pass --show-values."


def anonymous_note(writes: Iterable[str], *, is_tracked: bool) -> str:
    """Return the note that writes belonging to no instance are only partly tested."""
    compared = "compared only once all instances are deleted" if is_tracked else "not compared"
    return (
        "These writes name no instance, so faults hit them only by the clock:"
        f" {findings.first_few(sorted(writes))}. What they write is {compared}. While the"
        " instances exist, only --check can judge it."
    )


def untested_note(writes: Iterable[str]) -> str:
    """Return the note on writes that name no instance and did not occur in the baseline."""
    return (
        "Not compared, since these writes name no instance and came late:"
        f" {findings.first_few(sorted(writes))}. A test of them needs --seconds 120 --faults"
        f" {ERROR},{LOST_RESPONSE}, and a --check of their result."
    )


def in_remainder(run: Run, differences: Sequence[Difference]) -> Found:
    """Return the finding on objects that belong to no instance."""
    worst = _most_severe(differences)
    what = findings.sentence(findings.describe(worst, shows_values=run.plan.shows_values))
    finding = Finding(
        level=Level.ERROR,
        who=run.copies[0].name,
        time=run.now(),
        certain_at=run.now(),
        text=f"{what} That remains after all instances were deleted. Any fault may be the cause.",
        keys=[entry.key for entry in worst.actual],
    )
    return Found(worst.how, findings.ADVICE[worst.how], finding, len(differences))


def coverage(cells: Mapping[Cell, Result]) -> Coverage:
    """Return the table with the result of each fault at each write."""
    stages: dict[str, dict[str, dict[str, Result]]] = defaultdict(lambda: defaultdict(dict))
    samples = list(dict.fromkeys(cell.sample for cell in cells))
    # Errors come first: they hit every write, so they give the rows the program's order.
    for cell in sorted(
        cells, key=lambda c: (samples.index(c.sample), c.stage, AIMED_FAULTS.index(c.fault))
    ):
        manifest = cell.sample.manifest
        name = f"{manifest.namespace}/{manifest.name}-{PLACEHOLDER}".lstrip("/")
        rows = stages[f"{manifest.kind} {name} is {cell.sample.stages[cell.stage].words}"]
        row = str(cell.write)
        if cell.fault in rows[row]:  # another write has the same short name
            row += f" ({cell.write.resource})"
        rows[row][cell.fault] = cells[cell]
    return Coverage(
        [name for name in AIMED_FAULTS if any(cell.fault == name for cell in cells)], stages
    )


def _most_severe(differences: Sequence[Difference]) -> Difference:
    """Return the difference to report. A missing object comes first, as it explains a status."""
    return min(differences, key=lambda each: list(How).index(each.how))


def _has_one_fault(instance: Instance) -> bool:
    return instance.is_hit or (instance.is_bystander and instance.fault is not None)


def _rank(instance: Instance) -> tuple[bool, bool, int]:
    """Sort key for the best example. An idle instance wins: it shows that no write is to blame."""
    return not instance.is_bystander, not _has_one_fault(instance), instance.number
