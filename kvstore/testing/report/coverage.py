"""The table of results for each kind of call under each fault, as text and as HTML."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from kvstore.testing.report import page
from kvstore.text.words import printable


class Result(StrEnum):
    PASSED = "passed"
    FAILED = "FAILED"
    NOT_REACHED = "not reached"


_STYLES: Final = {Result.PASSED: "valid", Result.FAILED: "invalid", Result.NOT_REACHED: "unknown"}
_IMPOSSIBLE: Final = "-"


@dataclass(frozen=True, slots=True)
class Coverage:
    """Results as `stages[heading][write][fault]`. A fault that cannot hit a write has no entry."""

    faults: Sequence[str]
    stages: Mapping[str, Mapping[str, Mapping[str, Result]]]

    def count(self, *results: Result) -> int:
        """Return the number of cells with one of these results."""
        rows = (row for writes in self.stages.values() for row in writes.values())
        return sum(each in results for row in rows for each in row.values())


def lines(coverage: Coverage) -> list[str]:
    rows = [["", *coverage.faults]]
    for heading, writes in coverage.stages.items():
        rows.append([printable(heading), *[""] * len(coverage.faults)])
        for write, row in writes.items():
            results = (row.get(fault, _IMPOSSIBLE) for fault in coverage.faults)
            rows.append([f"  {printable(write)}", *results])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows]


def render(coverage: Coverage) -> str:
    """Return the table as HTML."""

    def badge(result: Result | None) -> str:
        return f'<span class="badge {_STYLES[result]}">{result}</span>' if result else _IMPOSSIBLE

    rows = []
    for heading, writes in coverage.stages.items():
        rows.append([f"<b>{page.text(heading)}</b>", *[""] * len(coverage.faults)])
        for write, row in writes.items():
            rows.append([page.text(write), *(badge(row.get(fault)) for fault in coverage.faults)])
    return page.table({"Call": "prose", **dict.fromkeys(coverage.faults, "")}, rows)
