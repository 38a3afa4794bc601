"""Summarise a run in one sentence, and group similar findings, for the report and the terminal."""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from jepsen.checkers.excuses import skipped_rules
from jepsen.history import Op, Outcome, Record
from jepsen.report.circumstances import describe, time_of
from jepsen.report.harm import harm_of
from jepsen.verdict import Finding, Verdict, worst
from kvstore.cluster.recording.records import Fault, Validity
from kvstore.nemesis.catalogue import SERVER_MIX
from kvstore.text.words import count, duration, printable

MAX_SENTENCE: Final = 300
_CAUSES: Final = ("two leaders", "term went back", "vote forgotten", "members differ")
"""Kinds of findings that explain other damage to the data, the deepest cause first."""
_CLEAREST: Final = ("durability", "linearizable", "revisions", "logs", "set", "lease", "recovery")
"""Checkers whose findings need the least explanation, best first."""
_BY_MESSAGE: Final = ("logs", "hashes", "episodes", "calls")
"""Checkers with few kinds of findings, in which another message is probably another bug."""
MAY_FOLLOW: Final = "may follow from the difference between members"
_PLAIN_KINDS: Final = {"against real time": "outdated answer"}
"""Words for the kinds of findings that only a reader of the checkers would understand."""


@dataclass(frozen=True, slots=True)
class Similar:
    """The findings of one checker and kind, the clearest first."""

    checker: str
    kind: str
    findings: Sequence[Finding]
    consequences: int = 0
    """How many findings overlap a time in which members differed. They come last."""

    @property
    def may_follow(self) -> bool:
        """Whether all findings may be mere consequences."""
        return self.consequences == len(self.findings)

    def describe(self, records: Sequence[Record]) -> str:
        """Return the time of the first finding, and what came before it."""
        caveat = f"; it {MAY_FOLLOW}" if self.may_follow else ""
        return describe(self.findings[0], records) + caveat


def fold(verdicts: Sequence[Verdict]) -> list[Similar]:
    """Group the findings: the most harmful first, and those that may follow from another last."""
    pairs = [(verdict, finding) for verdict in verdicts for finding in verdict.findings]
    damaged = [(f.since, f.until or math.inf) for _, f in pairs if f.since is not None]

    def may_follow(finding: Finding) -> bool:
        began = min((op.start for op in finding.ops), default=math.inf)
        ended = time_of(finding) or 0
        return any(since < ended and began < until for since, until in damaged)

    groups: dict[tuple[str, str, str], list[Finding]] = {}
    for verdict, finding in sorted(pairs, key=lambda pair: (may_follow(pair[1]), _rank(*pair))):
        message = finding.text.partition("\n")[0] if verdict.checker in _BY_MESSAGE else ""
        cause = re.sub(r"\w*\d\w*", "", message)
        groups.setdefault((verdict.checker, finding.kind, cause), []).append(finding)
    return [
        Similar(checker, kind, found, sum(map(may_follow, found)))
        for (checker, kind, _), found in groups.items()
    ]


def _rank(verdict: Verdict, finding: Finding) -> tuple[int, ...]:
    """Order findings by their harm, and those of equal harm by how much they explain."""
    stale = _stale_read(finding)
    return (
        verdict.validity is not Validity.INVALID,
        harm_of(finding.kind),
        (*_CAUSES, finding.kind).index(finding.kind),
        stale is None,
        (*_CLEAREST, verdict.checker).index(verdict.checker),
        -stale.late_ns if stale else 0,
        len(finding.ops),
        time_of(finding) or 0,
    )


def sentence(verdicts: Sequence[Verdict], records: Sequence[Record] | None = None) -> str:
    """Return the run's verdict and its main reason as one sentence."""
    validity = worst(verdicts)
    if validity is Validity.VALID:
        work = all_tried(verdicts, records)
        during = f" in {work}" if work else ""
        return f"Valid: every check passed{during}."
    if validity is Validity.UNKNOWN:
        undecided = [verdict for verdict in verdicts if verdict.validity is Validity.UNKNOWN]
        why = "; ".join(v.note or f"the check {v.checker} could not decide" for v in undecided[:2])
        why = printable(why, MAX_SENTENCE) or "nothing was checked"
        return f"Unknown: no check failed, but the run is not conclusive ({why})."
    if groups := fold(verdicts):
        return f"Invalid: {explain(groups[0].findings[0])}."
    failed = ", ".join(v.checker for v in verdicts if v.validity is Validity.INVALID)
    return f"Invalid: these checks failed: {failed}."


def skipped(records: Sequence[Record]) -> str:
    """Return a sentence that names the rules that were not applied, or "" if all were."""
    rules = "; ".join(skipped_rules(records))
    return rules and f"Not checked, because etcd does not promise them: {rules}."


def all_tried(verdicts: Sequence[Verdict], records: Sequence[Record] | None) -> str:
    """Describe the episodes and the rounds of a run, as a phrase; "" if neither is known."""
    decided = (verdict for verdict in verdicts if verdict.validity is not Validity.UNKNOWN)
    episodes = [v.note for v in decided if v.checker == "episodes" and v.note]
    has_rounds = records is not None and (records or not episodes)
    rounds = [tried(records or ())] if has_rounds else []
    return " at rest, and in ".join([*episodes, *rounds])


def tried(records: Sequence[Record]) -> str:
    """Describe how many operations and effective faults the run had, as a phrase."""
    operations = count(sum(isinstance(record, Op) for record in records), "operation")
    names = [record.name for record in records if isinstance(record, Fault) and record.effect]
    if not names:
        return f"{operations} without any fault"
    used = len(set(names))
    total = len({*SERVER_MIX, *names})
    kinds = f"all {total} kinds" if used == total else f"{count(used, 'kind')}, out of {total}"
    return f"{operations} under {count(len(names), 'fault')} of {kinds}"


def explain(finding: Finding) -> str:
    """Return a finding as a clause on one line."""
    first_line = finding.text.partition("\n")[0].rstrip(".:")
    if stale := _stale_read(finding):
        clause = stale.clause
    elif finding.cycle:
        clause = f"{first_line} ({finding.kind})"
    else:
        where = f" on {finding.wrong.member}" if finding.wrong and finding.wrong.member else ""
        clause = f"{_PLAIN_KINDS.get(finding.kind, finding.kind)}{where}: {first_line}"
    return printable(clause, MAX_SENTENCE)


class _StaleRead(NamedTuple):
    clause: str
    late_ns: int


def _stale_read(finding: Finding) -> _StaleRead | None:
    """Recognize a read of a register that missed what an earlier response showed."""
    read = finding.wrong
    if read is None or read.f != "read" or not (got := _state(read)):
        return None
    newer = [
        (op, state[0])
        for op in finding.ops
        if op.key == read.key and op.end < read.start and (state := _state(op))
        if state[1] > got[1] and state[0] != got[0]
    ]
    if not newer:
        return None
    op, value = min(newer, key=lambda pair: pair[0].end)
    returned = "found no value" if got[0] is None else f"returned the old value {got[0]}"
    known = f"{value} was acknowledged"
    if op.f == "read":
        known = f"a read on {op.member} had returned {value}"
    late = read.start - op.end
    return _StaleRead(f"a read on {read.member} {returned}, {duration(late)} after {known}", late)


def _state(op: Op) -> tuple[Any, int] | None:
    """Return the value and mod_revision of a register, if the operation shows them."""
    if op.workload != "register" or op.outcome is not Outcome.OK:
        return None
    if op.f == "read":
        return (op.result[0], op.result[1]) if isinstance(op.result, list) else None
    if op.f == "cas":
        return (op.value[1], op.revision) if op.result else None
    return op.value, op.revision
