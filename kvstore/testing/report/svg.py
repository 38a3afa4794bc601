"""Draw the dense parts of a timeline as SVG.

A drawing stretches to the width of the page, so it contains no text. Horizontal positions are
shares of the run, from 0 to 1; vertical ones are pixels from the top.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kvstore.testing.report.page import text

WIDTH: Final = 1000


def drawing(label: str, height: int, *paths: str) -> str:
    """Return a drawing of these paths. Screen readers get the label."""
    return (
        f'<svg viewBox="0 0 {WIDTH} {height}" height="{height}" preserveAspectRatio="none"'
        f' role="img" aria-label="{text(label)}">{"".join(paths)}</svg>'
    )


def columns(counts: Mapping[str, Sequence[int]], most: int, height: int, least: float) -> str:
    """Stack the counts of equal intervals, the first style at the bottom.

    Args:
        counts: style -> count in each interval.
        most: the sum that fills the height.
        least: pixels for any count above zero, so that one error among thousands of calls shows.
    """
    steps: dict[str, list[str]] = {style: [] for style in counts}
    stacks = list(zip(*counts.values(), strict=True))
    wide = WIDTH / len(stacks)
    for number, stack in enumerate(stacks):
        highs = [max(least, height * n / most) if n else 0.0 for n in stack]
        scale, y = height / max(height, sum(highs)), float(height)
        for style, high in zip(counts, highs, strict=True):
            if high:
                top = y - high * scale
                steps[style].append(f"M{number * wide:g} {y:.1f}V{top:.1f}h{wide:g}V{y:.1f}z")
                y = top
    return "".join(_path(style, own) for style, own in steps.items())


def dots(style: str, points: Iterable[tuple[float, float]]) -> str:
    """Draw a dot at each (x, y)."""
    return _path(f"dots {style}", (f"M{x * WIDTH:.0f} {y:.0f}h.01" for x, y in points))


def lines(style: str, spans: Iterable[tuple[float, float, float]]) -> str:
    """Draw a horizontal line for each (left, right, y)."""
    steps = (f"M{a * WIDTH:.0f} {y:.0f}H{b * WIDTH + 0.1:.1f}" for a, b, y in spans)
    return _path(style, steps)


def _path(style: str, steps: Iterable[str]) -> str:
    drawn = "".join(dict.fromkeys(steps))
    return f'<path class="{style}" d="{drawn}"/>' if drawn else ""
