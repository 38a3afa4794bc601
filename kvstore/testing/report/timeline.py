"""Lay out named lanes on one time axis, with the faults as bands behind all of them.

Positions are percentages and labels are HTML, so text keeps its size at every page width.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.recording.records import NS_PER_S, Explain, Fault, Sample, aim, reigns
from kvstore.testing.report.page import text

MAX_MARKS: Final = 10
"""The most ticks on the time axis. A narrow page hides every second tick."""


@dataclass(frozen=True, slots=True)
class Timeline:
    """The time from `start` to `end`. All times are nanoseconds since the run began."""

    start: int
    end: int

    def share(self, time: float) -> float:
        """Return the position of a moment, from 0 to 1."""
        return min(1.0, max(0.0, (time - self.start) / max(1, self.end - self.start)))

    def bar(self, style: str, start: float, end: float, title: str, label: str = "") -> str:
        """Return a bar with a tooltip. It shows its label only if that fits."""
        label_html = f"<span>{text(label, 60)}</span>" if label else ""
        position = self._position(start, end)
        return f'<div class="bar {style}" {position} title="{text(title, 400)}">{label_html}</div>'

    def mark(self, style: str, time: float, title: str, anchor: str) -> str:
        """Return a marker at `time`, which has a tooltip and links to `anchor`."""
        tip = text(title, 400)
        link = f'href="#{text(anchor)}" title="{tip}" aria-label="{tip}"'
        return f'<a class="mark {style}" style="left:{self.share(time):.2%}" {link}></a>'

    def draw(
        self,
        lanes: Iterable[str],
        faults: Sequence[Fault],
        samples: Sequence[Sample],
        explain: Explain,
        *,
        healing: int | None = None,
        wrong: int | None = None,
        findings: Iterable[tuple[str, int]] = (),
    ) -> str:
        """Return the timeline as HTML: the faults, the leader, and then `lanes`.

        Args:
            healing: when the faults were over, if the run got that far.
            wrong: a moment to mark with a line through all lanes.
            findings: more such moments, each with its style.
        """
        if healing is not None and self.end - healing < NS_PER_S // 10:
            healing = None  # the run ended with its last fault
        behind = [f"<i {self._position(f.start, f.end)}></i>" for f in faults if f.effect]
        behind += [
            f'<i class="{style}" {self._position(time, time)}></i>'
            for style, time in (("healing", healing), ("wrong", wrong))
            if time is not None
        ]
        behind += [f'<i class="line {style}" {self._position(t, t)}></i>' for style, t in findings]
        parts = [self._axis(), *self._faults(faults, explain)]
        if healing is not None:
            title = f"All faults are over at {healing / NS_PER_S:.1f} s, and the cluster recovers"
            parts.append(lane("healing", self.bar("healing", healing, self.end, title, "healing")))
        parts += [*self._leaders(samples), *lanes, self._axis()]
        bands = f'<div class="behind">{"".join(behind)}</div>'
        return f'<div class="timeline">{bands}{"".join(parts)}</div>'

    def _position(self, start: float, end: float) -> str:
        left = self.share(start)
        right = self.share(max(start, end))
        return f'style="left:{left:.2%};width:{right - left:.2%}"'

    def _axis(self) -> str:
        length = (self.end - self.start) / NS_PER_S
        power = 10.0 ** math.floor(math.log10(length / MAX_MARKS))
        step = next(power * f for f in (1, 2, 5, 10, 20) if length / (power * f) < MAX_MARKS)
        marks = "".join(
            f'<span style="left:{n * step / length:.2%}">{n * step:g} s</span>'
            for n in range(int(length / step) + 1)
        )
        return f'<div class="lane axis"><div></div><div class="track">{marks}</div></div>'

    def _faults(self, faults: Sequence[Fault], explain: Explain) -> list[str]:
        if not faults:
            return [caption("No faults were injected", {})]
        bars: dict[str, list[str]] = {}
        for fault in faults:
            when = f"{fault.start / NS_PER_S:.1f} to {fault.end / NS_PER_S:.1f} s"
            title = f"{fault.name} {aim(fault)}, {when}\n{explain(fault.name)}"
            style = "fault" if fault.effect else "missed"
            bar = self.bar(style, fault.start, fault.end, title, " ".join(fault.targets))
            bars.setdefault(fault.name, []).append(bar)
        missed = not all(fault.effect for fault in faults)
        legend = {"fault": "hit", "missed": "hit nothing"} if missed else {}
        return [caption("Faults", legend), *(lane(text(n), "".join(b)) for n, b in bars.items())]

    def _leaders(self, samples: Sequence[Sample]) -> list[str]:
        bars: dict[str, list[str]] = {}
        for reign in reigns(samples):
            start = reign.start * NS_PER_S
            end = reign.end * NS_PER_S
            title = f"{reign.member} leads term {reign.term}"
            bar = self.bar("leader", start, end, title, f"term {reign.term}")
            bars.setdefault(reign.member, []).append(bar)
        lanes = [lane(text(member), "".join(bars[member])) for member in sorted(bars)]
        return [caption("Leader", {}), *lanes] if lanes else []


def lane(name_markup: str, markup: str) -> str:
    """Return a row of the timeline: its name, and bars or a drawing."""
    name = f'<div class="name">{name_markup}</div>'
    return f'<div class="lane">{name}<div class="track">{markup}</div></div>'


def caption(title: str, key: Mapping[str, str]) -> str:
    """Return a heading for the lanes below it. `key` is the legend: CSS class -> meaning."""
    entries = "".join(f'<span><i class="{style}"></i>{text(key[style])}</span>' for style in key)
    return f'<div class="caption"><b>{text(title)}</b>{entries}</div>'


def scale(marks: Mapping[str, float]) -> str:
    """Return vertical axis labels for a lane's name cell. `marks` maps labels to pixel offsets."""
    return "".join(f'<span class="scale" style="top:{marks[m]:.0f}px">{m}</span>' for m in marks)
