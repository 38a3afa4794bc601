"""The verdicts of a test of the server, as text."""

import textwrap
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from jepsen.history import Record
from jepsen.report import glossary, headline
from jepsen.report.headline import Similar
from jepsen.verdict import Finding, Verdict, worst
from kvstore.cluster.recording.records import Validity
from kvstore.text.words import count, printable

_PREFIXES: Final = {
    Validity.VALID: "",
    Validity.INVALID: "NOT TRUE: ",
    Validity.UNKNOWN: "unknown whether ",
}


def summary(
    verdicts: Sequence[Verdict],
    records: Sequence[Record] | None = None,
    notes: Sequence[str] = (),
    *,
    brief: bool = False,
    narrow: Callable[[Finding], str] = lambda finding: "",
) -> str:
    """Return the checks with their findings, `notes`, the headline, and last the overall verdict.

    Args:
        brief: leave out the checks that passed.
        narrow: returns a shorter command that looks for a finding.
    """
    lines = []
    groups = headline.fold(verdicts)
    for verdict in verdicts:
        if brief and verdict.validity is Validity.VALID:
            continue
        meaning = glossary.CHECKS.get(verdict.checker, "")
        meaning = meaning and f"  {_PREFIXES[verdict.validity]}{meaning}"
        note = f"  ({verdict.summary})" if verdict.summary else ""
        checked = f"{verdict.checked or '-':>8} checked"
        lines.append(f"{verdict.checker:14} {verdict.validity:8} {checked}{meaning}{note}")
        for group in groups:
            is_own = group.checker == verdict.checker and group.findings[0] in verdict.findings
            if is_own and not group.may_follow:
                lines += _group(group, records or (), narrow)
    notes = [_consequences(groups), *notes, headline.skipped(records or ())]
    lines = ["", *lines, ""] if lines else [""]
    lines += [textwrap.fill(note, 100, break_on_hyphens=False) for note in notes if note]
    lines += [headline.sentence(verdicts, records), worst(verdicts).upper()]
    return printable("\n".join(lines)) + "\n"


def _consequences(groups: Sequence[Similar]) -> str:
    """Count the findings that may only follow from another, which the report alone shows."""
    following = [group for group in groups if group.may_follow]
    if not following:
        return ""
    findings = count(sum(len(group.findings) for group in following), "finding")
    checks = ", ".join(dict.fromkeys(group.checker for group in following))
    return f"Not shown: {findings} of {checks}, which {headline.MAY_FOLLOW}."


def _group(
    group: Similar, records: Sequence[Record], narrow: Callable[[Finding], str]
) -> Iterator[str]:
    first, *others = group.findings
    more = f" (and {len(others)} similar)" if others else ""
    yield f"    {headline.explain(first)}{more}"
    details = [*first.text.splitlines()[1:], group.describe(records) if records else ""]
    if command := narrow(first):
        details.append(f"narrow: {command}")
    yield from (f"        {line}" for line in details if line)
