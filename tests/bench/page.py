"""One HTML page of a bench: rate against latency for both servers, and the whole table."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from html import escape
from typing import Final

from tests.bench.workloads import Figure

WIDTH, HEIGHT, MARGIN = 460, 300, 46
COLOURS: Final = {"kvstore": "#1f7a4a", "etcd": "#3b6fb5"}
KINDS: Final = ("put", "get")

_STYLE: Final = """
:root { color-scheme: light dark; --fg: #1b1f24; --line: #d5d9e0; --bg: #fff }
@media (prefers-color-scheme: dark) { :root { --fg: #e4e7ec; --line: #333a44; --bg: #14171b } }
body { background: var(--bg); color: var(--fg); font: 16px/1.5 system-ui, sans-serif;
  max-width: 72em; margin: 0 auto; padding: 2em 1em }
svg { max-width: 100%; font-size: 12px } svg text { fill: var(--fg) } .grid { stroke: var(--line) }
table { border-collapse: collapse } td, th { border-bottom: 1px solid var(--line);
  padding: .3em .8em; text-align: right; white-space: nowrap }
td:first-child, th:first-child { text-align: left }
"""

Point = tuple[float, float, int]
"""Mean latency in ms, calls a second, calls outstanding."""


def points(figures: Mapping[str, Figure], kind: str) -> list[Point]:
    """Return the loads of one kind. With N calls outstanding all the time, each takes N / rate."""
    found = []
    for name, figure in figures.items():
        load = re.fullmatch(rf"{kind}, (\d+) outstanding", name)
        if load is not None and figure.value:
            outstanding = int(load[1])
            found.append((1000 * outstanding / figure.value, figure.value, outstanding))
    return sorted(found)


def chart(kind: str, servers: Mapping[str, Mapping[str, Figure]]) -> str:
    """Draw the loads of all servers on logarithmic axes."""
    lines = {server: points(figures, kind) for server, figures in servers.items()}
    every = [point for line in lines.values() for point in line]
    if not every:
        return ""
    x_from, x_to = _decades([point[0] for point in every])
    y_from, y_to = _decades([point[1] for point in every])

    def position(latency: float, rate: float) -> tuple[float, float]:
        x = (math.log10(latency) - x_from) / (x_to - x_from)
        y = (math.log10(rate) - y_from) / (y_to - y_from)
        return MARGIN + x * (WIDTH - 2 * MARGIN), HEIGHT - MARGIN - y * (HEIGHT - 2 * MARGIN)

    parts = []
    for power in range(x_from, x_to + 1):
        x, bottom = position(10**power, 10**y_from)
        parts.append(f'<path class="grid" d="M{x:.0f} {MARGIN}V{bottom:.0f}"/>')
        parts.append(f'<text x="{x:.0f}" y="{bottom + 16:.0f}">{10**power:g} ms</text>')
    for power in range(y_from, y_to + 1):
        left, y = position(10**x_from, 10**power)
        parts.append(f'<path class="grid" d="M{left:.0f} {y:.0f}H{WIDTH - MARGIN}"/>')
        parts.append(f'<text x="2" y="{y + 4:.0f}">{10**power:,}</text>')
    for server, line in lines.items():
        colour = COLOURS[server]
        positions = [position(latency, rate) for latency, rate, _ in line]
        way = " ".join(f"{x:.0f},{y:.0f}" for x, y in positions)
        parts.append(f'<polyline points="{way}" fill="none" stroke="{colour}" stroke-width="2"/>')
        for (x, y), (latency, rate, outstanding) in zip(positions, line, strict=True):
            title = f"{server}, {outstanding} outstanding: {rate:,.0f}/s, {latency:.2f} ms"
            parts.append(
                f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4" fill="{colour}"><title>{title}</title>'
                "</circle>"
            )
        if positions:
            x, y = positions[-1]
            parts.append(f'<text x="{x - 20:.0f}" y="{y - 9:.0f}">{server}</text>')
    label = f"{kind}s a second against their mean latency"
    return (
        f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}" role="img" aria-label="{label}">'
        f'<text x="{MARGIN}" y="20">{label}</text>{"".join(parts)}</svg>'
    )


def _decades(values: Sequence[float]) -> tuple[int, int]:
    low, high = math.floor(math.log10(min(values))), math.ceil(math.log10(max(values)))
    return low, max(high, low + 1)


def page(
    about: Mapping[str, object], servers: Mapping[str, Mapping[str, Figure]], rows: str
) -> str:
    """Return the page. `rows` is the table in Markdown."""
    lines = [line.strip("|").split("|") for line in rows.splitlines()]
    head, body = lines[0], lines[2:]
    cells = "".join(f"<th>{escape(cell.strip())}" for cell in head)
    table = "".join(
        "<tr>" + "".join(f"<td>{escape(cell.strip())}" for cell in line) for line in body
    )
    machine = ", ".join(f"{name} {value}" for name, value in about.items())
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>kvstore and etcd</title>
<style>{_STYLE}</style>
<h1>kvstore and etcd</h1>
<p>Three members each, in turn on the same machine: {escape(machine)}.</p>
{"".join(chart(kind, servers) for kind in KINDS)}
<table><tr>{cells}{table}</table>
</html>
"""
