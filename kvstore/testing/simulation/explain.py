"""Tells the user about a failure: the faults, a short timeline, the report and the replay."""

import json
import os
import shlex
from collections import Counter
from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

from kvstore.api.version import own_version
from kvstore.cluster.recording import causes, file
from kvstore.cluster.recording.records import NS_PER_S, Validity
from kvstore.cluster.recording.run import Line
from kvstore.nemesis.catalogue import SIMULATED
from kvstore.testing.checks.control import DOUBT
from kvstore.testing.checks.finding import Found
from kvstore.testing.report import program
from kvstore.testing.report.program_log import Log
from kvstore.testing.report.program_run import ProgramRun
from kvstore.testing.simulation import evidence, settings, timeline
from kvstore.testing.simulation.trial import Outcome
from kvstore.text.words import count, printable

REPLAY: Final = "KVSTORE_REPLAY"
LEFTOVER_STATE_ADVICE: Final = (
    "Earlier seeds have passed, and may have left state in a global or in a fixture such as"
    " tmp_path. tempfile.mkdtemp() gives each seed a directory of its own."
)
_SQLITE_ADVICE: Final = (
    "SQLite waits for a lock in real time, which cannot be simulated: its holder never gets to run."
    " Do not wait for anything inside a transaction, or retry with timeout=0 and a sleep."
)
NONDETERMINISM_ADVICE: Final = (
    "The usual causes are state that outlives a run (a global, a fixture or a file) and iterating"
    " over a set."
)


def explain(outcome: Outcome, name: str, notes: Sequence[str], *, shrunk_from: int) -> str:
    """Write the report of a failed run, and return the text for the terminal."""
    faults = [fault for fault in outcome.recording.faults if fault.effect]
    how = f"with {count(len(faults), 'fault')}: {causes.listed(faults)}"
    sentence = f"Seed {outcome.plan.seed} fails {how if faults else 'without any fault'}."
    if shrunk_from > len(outcome.steps):
        sentence += f" Shrinking has left out {count(shrunk_from - len(outcome.steps), 'other')}."
    if getattr(outcome.error, "sqlite_errorname", "") == "SQLITE_BUSY":
        notes = [*notes, _SQLITE_ADVICE]
    if outcome.verdict.failed_check and outcome.verdict.needs_patience:
        notes = [*notes, "If the process waits longer on purpose, raise patience_s."]
    if outcome.broken:
        sentence = f"At revision {outcome.broken[1]}, {outcome.broken[0]} does not hold. {sentence}"
    report = _write(outcome, name, Validity.INVALID, sentence, notes)
    findings = [line for found in outcome.verdict.found for line in _finding(found, report)]
    lines = ["", *notes, sentence, *timeline.lines(outcome), *findings, f"report: {report}"]
    return "\n".join([*lines, f"replay: {replay_command(outcome)}"])


def finding(outcome: Outcome, name: str, check: str, seeds: int) -> list[str]:
    """Write the report of a passing seed, and return terminal lines for the finding of `check`."""
    report = _write(outcome, name, Validity.VALID, f"Seed {outcome.plan.seed} passes.", ())
    found = (each for each in outcome.verdict.found if each.check == check)
    where = f"  in {count(seeds, 'seed')}, such as: {replay_command(outcome)}"
    return [*(line for each in found for line in _finding(each, report)), where]


def doubt(outcome: Outcome, name: str, checks: Sequence[str], seeds: int) -> str:
    """Write the report of a seed with a loss that only the user can judge, and return the text."""
    sentence = f"Unknown: no seed failed, but {printable(outcome.verdict.reason)}. {DOUBT}"
    choices = [
        f"To fail on that, add deny={json.dumps(checks)}.",
        f"To accept that, add allow={json.dumps(checks)}.",
    ]
    report = _write(outcome, name, Validity.UNKNOWN, sentence, choices)
    findings = [line for found in outcome.verdict.found for line in _finding(found, report)]
    where = f"in {count(seeds, 'seed')}, such as: {replay_command(outcome)}"
    return "\n".join([sentence, *choices, *findings, where])


def hits(outcome: Outcome) -> str:
    """Say whether the faults of a replay still reach the program."""
    if not outcome.faults_asked:
        return "The test asked for no fault."
    touching = outcome.verdict.touching
    planned = outcome.steps if outcome.plan.steps is None else outcome.plan.steps
    missed = Counter(step.name for step in planned)
    missed -= Counter(fault.name for fault in touching)
    if not touching:
        return "No fault touched the program, so it proves nothing."
    touched = f"These faults touched the program: {causes.listed(touching)}."
    if not missed:
        return touched
    return f"{touched} But {' and '.join(sorted(missed))} did not, so the pass may prove nothing."


def _finding(found: Found, report: str) -> list[str]:
    return [printable(str(found)), f"  calls: {report}#{found.check}", f"  fix: {found.advice}"]


def _write(
    outcome: Outcome, name: str, validity: Validity, sentence: str, notes: Sequence[str]
) -> str:
    """Write the HTML report. Return its path, or the reason why writing failed."""
    run = ProgramRun(
        recording=outcome.recording,
        validity=validity,
        sentence=sentence,
        program=name,
        repeat=replay_command(outcome),
        found=outcome.verdict.found,
        keys=evidence.keys(outcome, outcome.verdict.history) if outcome.error else (),
        notes=notes,
        facts={"seed": str(outcome.plan.seed), "kvstore": own_version(), "time": "virtual"},
        explain=lambda kind: SIMULATED[kind].meaning,
    )
    try:
        path = settings.current().new_folder() / "report.html"
        path.write_text(program.render(run), encoding="utf-8")
        file.save(outcome.recording, path.parent)
    except OSError as error:
        return f"not written ({error})"
    return str(path)


def replay_command(outcome: Outcome) -> str:
    """Return the command that runs the present test with this plan alone."""
    variables = f"{REPLAY}={outcome.drawn}:{outcome.digest}"
    if (hash_seed := os.environ.get("PYTHONHASHSEED", "")).isdecimal():
        variables += f" PYTHONHASHSEED={hash_seed}"
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" (")[0]
    return (
        f"{variables} pytest {shlex.quote(test)}" if test else f"set {variables}, and run it again"
    )


def difference(first: Outcome, second: Outcome) -> str:
    """Return the first call or exit in which two runs of one plan differ."""

    def rows(outcome: Outcome) -> list[str]:
        entries = (e for e in Log(outcome.recording).entries if not isinstance(e.what, Line))
        return [f"{e.time / NS_PER_S:.6f} s {e.who} {timeline.words(e)}" for e in entries]

    for one, other in zip_longest(rows(first), rows(second), fillvalue="nothing"):
        if one != other:
            return f" First difference:\n  {one}\n  {other}"
    return ""
