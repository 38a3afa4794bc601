"""Tells the user about a failure: the faults, a short timeline, the report and the replay."""

from __future__ import annotations

import os
import shlex
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import zip_longest
from pathlib import Path
from typing import Final

from kvstore.api.version import own_version
from kvstore.testing.report import causes, program
from kvstore.testing.report.key_history import KeyHistory
from kvstore.testing.report.program_log import Entry, Kind, Log, describe
from kvstore.testing.report.program_run import Call, Line, ProgramRun
from kvstore.testing.report.records import NS_PER_S, Validity
from kvstore.testing.report.words import count, printable, without_ansi
from kvstore.testing.simulation.trial import Outcome

REPLAY: Final = "KVSTORE_REPLAY"
MAX_ROWS: Final = 24
MAX_COLUMNS: Final = 200
REMEDY: Final = (
    "The usual causes are state that outlives a run (a global, a fixture or a file) and iterating"
    " over a set."
)


def explain(outcome: Outcome, name: str, notes: Sequence[str], *, shrunk_from: int) -> str:
    """Write the report of a failed run, and return the text for the terminal."""
    command, run = replay_command(outcome), outcome.run
    faults = [fault for fault in run.faults if fault.effect]
    how = f"with {count(len(faults), 'fault')}: {causes.listed(faults)}"
    sentence = f"Seed {outcome.plan.seed} fails {how if faults else 'without any fault'}."
    if shrunk_from > len(outcome.steps):
        sentence += f" Shrinking has left out {count(shrunk_from - len(outcome.steps), 'other')}."
    facts = {"seed": str(outcome.plan.seed), "kvstore": own_version(), "time": "virtual"}
    run = replace(run, validity=Validity.INVALID, sentence=sentence, notes=notes, facts=facts)
    run = replace(run, program=name, repeat=command)
    lines = ["", *notes, sentence, *_timeline(run), _write(run), f"replay: {command}"]
    return "\n".join(lines)


def _write(run: ProgramRun) -> str:
    try:
        path = Path(tempfile.mkdtemp(prefix="simulate-"), "report.html")
        path.write_text(program.render(run), encoding="utf-8")
    except OSError as error:
        return f"report: not written ({error})"
    return f"report: {path}"


def replay_command(outcome: Outcome) -> str:
    """Return the command that runs the present test with this plan alone."""
    variables = f"{REPLAY}={outcome.plan}:{outcome.digest}"
    if (hash_seed := os.environ.get("PYTHONHASHSEED", "")).isdecimal():
        variables += f" PYTHONHASHSEED={hash_seed}"
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" (")[0]
    return (
        f"{variables} pytest {shlex.quote(test)}" if test else f"set {variables}, and run it again"
    )


def _timeline(run: ProgramRun) -> Iterator[str]:
    log = Log(run, KeyHistory(run.processes, run.changes).notices)
    rows = log.outline(MAX_ROWS)
    width = max((len(entry.who) for entry in rows), default=0)
    for entry in rows:
        yield f"{entry.time / NS_PER_S:8.3f} s  {entry.who:{width}}  {_words(entry)}"


def _words(entry: Entry) -> str:
    what = entry.what
    if isinstance(what, Call):
        words = describe(what, opened=entry.kind is Kind.OPENED)
    else:
        words = without_ansi(what.text) if isinstance(what, Line) else what
    return printable(words, MAX_COLUMNS)


def difference(first: Outcome, second: Outcome) -> str:
    """Return the first call or exit in which two runs of one plan differ."""

    def rows(outcome: Outcome) -> list[str]:
        entries = (e for e in Log(outcome.run).entries if not isinstance(e.what, Line))
        return [f"{e.time / NS_PER_S:.6f} s {e.who} {_words(e)}" for e in entries]

    for one, other in zip_longest(rows(first), rows(second), fillvalue="nothing"):
        if one != other:
            return f" First difference:\n  {one}\n  {other}"
    return ""
