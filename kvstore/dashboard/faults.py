"""The page that breaks a local cluster: its faults, its probe and a timeline of both."""

from __future__ import annotations

import asyncio
import json
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvstore.client.settings import Settings
from kvstore.dashboard.arguments import Arguments, Json, Refused, text
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.monitor.commands import on_key, shell_word
from kvstore.dashboard.monitor.state import Problem
from kvstore.dashboard.probe import INTERVAL_S, PREFIX, Probe

OFFERED: Final = ("kill", "pause", "partition", "heal")
TIMELINE: Final = 50
_HEALABLE: Final = ("quorum", "unknown", "down", "not-serving", "link")


@dataclass(frozen=True, slots=True)
class Faults:
    """The interface for injecting faults into a running ``kvstore local``."""

    send: Callable[[str, list[object]], tuple[str, str]]
    """Blocks until a fault is injected. Returns the output and the error."""
    command: str
    """``kvstore fault`` with the flags that reach the same cluster."""


class Experiments:
    """The fault injection, probe and timeline that all open pages share."""

    def __init__(self, faults: Faults, settings: Settings, monitor: ClusterMonitor) -> None:
        self._faults, self._settings, self._monitor = faults, settings, monitor
        self._probe: Probe | None = None
        self._timeline: deque[Json] = deque(maxlen=TIMELINE)
        self._measuring: Json | None = None
        """The timeline entry (a fault or heal) that gets the probe's longest gap between writes."""
        self._term = 0

    async def state(self, _: Arguments) -> Json:
        """Return the active faults, the probe's counts and the timeline."""
        cluster = await self._monitor.state()
        if cluster.leader and cluster.term != self._term:
            name = next(member.name for member in cluster.members if member.id == cluster.leader)
            if self._term:
                self._record("election", f"{name} was elected in term {cluster.term}")
            self._term = cluster.term
        state: Json = json.loads(await self._send("state", []))
        self._measure()
        now = time.time()
        return state | {
            "prefix": PREFIX,
            "probe": self._probe.json() if self._probe else None,
            "timeline": [entry | {"age_s": now - entry["at"]} for entry in self._timeline],
        }

    async def inject(self, arguments: Arguments) -> Json:
        """Inject a fault at one member, or heal all."""
        name = text(arguments.data("name"))
        if name not in OFFERED:
            raise Refused(400, f"The field name must be one of {', '.join(OFFERED)}.")
        targets = [] if name == "heal" else [text(arguments.key("member"))]
        await self.state(arguments)  # records the leader's term before the fault
        self._measure(reset=True)
        kind, what = ("fault", f"{name} {targets[0]}") if targets else ("heal", "all faults")
        entry = self._record(kind, what)
        self._measuring = entry
        try:
            output = await self._send(name, [targets] if name == "partition" else list(targets))
        except Refused:
            entry["text"] += " (failed)"
            raise
        words = map(shell_word, [name, *targets])
        return {"output": output.strip(), "command": " ".join([self._faults.command, *words])}

    async def switch_probe(self, arguments: Arguments) -> Json:
        if not arguments.flag("on"):
            await self.close()
            return {
                "command": on_key("del", self._probe.prefix if self._probe else PREFIX, "--prefix")
            }
        if self._probe is None or not self._probe.running:
            self._probe, self._measuring = Probe(self._settings), None
        put = f"kvstore put {self._probe.prefix}$((n++)) probe"
        return {"command": f"n=0; while sleep {INTERVAL_S}; do {put}; done"}

    def advise(self, problems: list[Problem]) -> list[Problem]:
        """Merge the problems that healing may solve, because one command helps with all."""
        healable = [problem for problem in problems if problem.kind in _HEALABLE]
        if not healable:
            return problems
        what = ". ".join(problem.text.partition(". ")[0] for problem in healable)
        advice = f"{what}. If a fault is the cause, heal it. That also starts ended members."
        merged = Problem(healable[0].kind, advice, f"{self._faults.command} heal")
        return [merged, *(problem for problem in problems if problem not in healable)]

    async def close(self) -> None:
        if self._probe is not None:
            self._measure()
            await self._probe.stop()

    def _record(self, kind: str, description: str) -> Json:
        self._timeline.append({"kind": kind, "text": description, "at": time.time()})
        return self._timeline[-1]

    def _measure(self, *, reset: bool = False) -> None:
        if self._probe is not None and self._probe.running:
            gap_s = self._probe.longest_gap_s(reset=reset)
            if self._measuring is not None:
                self._measuring["gap_s"] = gap_s

    async def _send(self, name: str, arguments: list[object]) -> str:
        output, error = await asyncio.to_thread(self._faults.send, name, arguments)
        if error:
            raise Refused(409, error)
        return output
