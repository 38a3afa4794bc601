"""The page that breaks a local cluster: its faults, its probe and a timeline of both."""

import asyncio
import json
import math
from dataclasses import asdict
from itertools import pairwise
from time import monotonic
from typing import Final

from kvstore.client.settings import Settings
from kvstore.dashboard.arguments import Arguments, Json, Refused, text
from kvstore.dashboard.catalogue import Command, Faults, Form
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.monitor.commands import on_key, shell_word
from kvstore.dashboard.monitor.state import Problem
from kvstore.dashboard.observer import as_observer
from kvstore.dashboard.probe import INTERVAL_S, PREFIX, Probe

_ROOT: Final = "root"
_HEALABLE: Final = ("quorum", "unknown", "down", "not-serving", "link")


class Experiments:
    """The fault injection and probe that all open pages share."""

    def __init__(self, faults: Faults, settings: Settings, monitor: ClusterMonitor) -> None:
        self._faults = faults
        self._settings = settings
        self._monitor = monitor
        self._probe: Probe | None = None
        self._gaps: dict[float, Json] = {}
        """The longest write gap after the fault or heal at each time. It outlives its probe."""

    async def catalogue(self, _: Arguments) -> Json:
        """Return the form of each fault."""
        return {"forms": [asdict(form) for form in self._faults.forms.values()]}

    async def state(self, _: Arguments) -> Json:
        """Return the active faults, the probe's counts and the timeline."""
        cluster = await self._monitor.state()
        state = await self._local_state()
        timeline = state["timeline"]
        refuses_login = any(member.login_error for member in cluster.members)
        return state | {
            "prefix": PREFIX,
            # With TLS, the cluster has root's certificate, so the password may be unnecessary.
            "needs_password": refuses_login and not self._settings.user,
            "takes_password": refuses_login or self._settings.user not in ("", _ROOT),
            "probe": self._probe_json(timeline),
            "timeline": self._with_gaps(timeline),
        }

    async def _local_state(self) -> Json:
        output, error = await asyncio.to_thread(self._faults.send, Command("state"), "")
        if error:
            raise Refused(409, error)
        state: Json = json.loads(output)
        return state

    def _probe_json(self, timeline: list[Json]) -> Json | None:
        if (probe := self._probe) is None:
            return None
        faults = [entry["monotonic"] for entry in timeline if entry["kind"] == "fault"]
        since = max(filter(probe.ran_at, faults), default=0)
        return probe.json() | {
            "longest_gap_s": probe.longest_gap_s(since),
            "ended_in_gap": probe.ended_in_gap(),
            "saw_fault": since > 0,
        }

    def _with_gaps(self, timeline: list[Json]) -> list[Json]:
        """Give each fault and heal that a probe has seen the longest gap until the next one."""
        kinds = {each["monotonic"]: each["kind"] for each in timeline if each["kind"] != "election"}
        self._gaps = {at: self._gaps[at] for at in kinds if at in self._gaps}
        for since, until in pairwise([*kinds, math.inf]):
            if self._probe is not None and self._probe.ran_at(since):
                # An outage may outlast its heal, but what follows the next fault belongs to that.
                cut_at = until if kinds.get(until) == "fault" else math.inf
                self._gaps[since] = {
                    "gap_s": self._probe.longest_gap_s(since, until, cut_at),
                    "ended_in_gap": self._probe.ended_in_gap(until, cut_at),
                }
        now = monotonic()
        return [
            entry
            | {"age_s": now - entry["monotonic"]}
            | self._gaps.get(entry["monotonic"], {"gap_s": None})
            for entry in timeline
        ]

    async def inject(self, arguments: Arguments) -> Json:
        """Inject a fault, or heal all."""
        name = text(arguments.data("name"))
        form = self._faults.forms.get(name)
        if form is None and name != "heal":
            names = ", ".join([*self._faults.forms, "heal"])
            raise Refused(400, f"The field name must be one of {names}.")
        command = self._read_form(form, arguments) if form else Command(name)
        password = self._root_password(arguments) if form is None or form.as_root else ""
        if form:
            _require_possible(form, await self.state(arguments), password)
        words = " ".join(map(shell_word, [name, *command.words]))
        output, error = await asyncio.to_thread(self._faults.send, command, password)
        if error:
            raise Refused(409, error)
        if password:  # the command then asks for the password
            words = words.replace(name, f"{name} --user={_ROOT}", 1)
        return {"output": output.strip(), "command": f"{self._faults.command} {words}"}

    def _read_form(self, form: Form, arguments: Arguments) -> Command:
        values = arguments.texts("values")
        if member := text(arguments.data("member")):  # the short body of the one-click buttons
            if not form.fields or not form.fields[0].takes_members:
                raise Refused(400, f"The fault {form.name} takes no member.")
            values[form.fields[0].name] = member
        try:
            command = self._faults.parse(form.name, values, text(arguments.data("duration")))
        except ValueError as error:
            raise Refused(400, str(error)) from None
        if form.discards and not arguments.flag("confirmed"):
            loss = f"{form.name} discards {form.discards}"
            raise Refused(428, f"{loss}. Nothing has changed: confirm the loss first.")
        return command

    def _root_password(self, arguments: Arguments) -> str:
        own = self._settings.password if self._settings.user == _ROOT else ""
        return text(arguments.data("password")) or own

    async def switch_probe(self, arguments: Arguments) -> Json:
        if not arguments.flag("on"):
            await self.close()
            return {
                "command": on_key("del", self._probe.prefix if self._probe else PREFIX, "--prefix")
            }
        if self._probe is None or not self._probe.running:
            self._probe = Probe(self._settings, as_observer(self._settings))
        put = f"kvstore put {self._probe.prefix}$((n++)) probe"
        return {"command": f"n=0; while sleep {INTERVAL_S}; do {put}; done"}

    async def advise(self, problems: list[Problem]) -> list[Problem]:
        """Advise healing where it may help. Merge those problems, as one command solves all."""
        heal = f"{self._faults.command} heal"
        if any(problem.kind == "nospace" for problem in problems) and await self._is_active(
            "nospace"
        ):
            cause = "Alarm NOSPACE: the injected fault nospace makes the cluster refuse puts."
            injected = Problem("nospace", f"{cause} Heal it.", heal)
            problems = [injected if each.kind == "nospace" else each for each in problems]
        healable = [problem for problem in problems if problem.kind in _HEALABLE]
        if not healable:
            return problems
        what = ". ".join(problem.text.partition(". ")[0] for problem in healable)
        advice = f"{what}. If a fault is the cause, heal it. That also starts ended members."
        merged = Problem(healable[0].kind, advice, heal)
        return [merged, *(problem for problem in problems if problem not in healable)]

    async def _is_active(self, name: str) -> bool:
        try:
            return any(fault["name"] == name for fault in (await self._local_state())["faults"])
        except Refused:
            return False

    async def close(self) -> None:
        if self._probe is not None:
            await self._probe.stop()


def _require_possible(form: Form, state: Json, password: str) -> None:
    """Refuse a fault here if the cluster's own refusal would give advice for a terminal."""
    if form.needs_proxies and not state["links"]:
        loss = ", which deletes its keys because it is ephemeral," * state.get("ephemeral", False)
        raise Refused(
            409,
            f"{form.name} needs proxies, and this cluster has none. Stop the cluster{loss} and run:"
            f" {state['start_command']}",
        )
    if form.as_root and state["needs_password"] and not password:
        raise Refused(403, f"Authentication is enabled, so {form.name} needs root's password.")
