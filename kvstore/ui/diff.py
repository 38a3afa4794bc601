"""Compares two values line by line, as the page has formatted them."""

from __future__ import annotations

import asyncio
import difflib
from typing import Final

from kvstore.ui.arguments import Arguments, Json, text

CONTEXT: Final = 3
MAX_LINES: Final = 1000
"""Of each side between the first and the last difference: matching takes quadratic time."""


async def diff(arguments: Arguments) -> Json:
    """Return lines as [sign, text]. The sign is "-", "+", " ", or "@" for omitted lines."""
    old, new = (text(arguments.data(name)).split("\n") for name in ("old", "new"))
    return await asyncio.to_thread(_compare, old, new)


def _equal_lines(old: list[str], new: list[str]) -> int:
    differing = (i for i, (a, b) in enumerate(zip(old, new, strict=False)) if a != b)
    return next(differing, min(len(old), len(new)))


def _compare(old: list[str], new: list[str]) -> Json:
    start = max(_equal_lines(old, new) - CONTEXT, 0)
    old, new = old[start:], new[start:]
    end = max(_equal_lines(old[::-1], new[::-1]) - CONTEXT, 0)
    old, new = old[: len(old) - end], new[: len(new) - end]
    matcher = difflib.SequenceMatcher(None, old[:MAX_LINES], new[:MAX_LINES])
    lines: list[tuple[str, str]] = []
    for group in matcher.get_grouped_opcodes(CONTEXT):
        if lines or start or group[0][1]:
            lines.append(("@", f"line {start + group[0][3] + 1:,}"))
        for kind, old_from, old_to, new_from, new_to in group:
            lines += ((" " if kind == "equal" else "-", line) for line in old[old_from:old_to])
            if kind != "equal":
                lines += (("+", line) for line in new[new_from:new_to])
    return {"lines": lines, "complete": max(len(old), len(new)) <= MAX_LINES}
