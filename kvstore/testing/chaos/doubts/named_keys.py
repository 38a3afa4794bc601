"""Shows the writes of the keys that a failed program has named, and the faults that hit them."""

import re
from collections.abc import Iterator, Sequence
from enum import IntEnum, auto
from typing import Final, NamedTuple

from kvstore.cluster.recording import sentences
from kvstore.cluster.recording.calls import STREAMS, Call
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Role
from kvstore.testing.chaos.doubts.cases import Effects
from kvstore.testing.checks.run import Run
from kvstore.text.words import count, printable, quoted

MAX_KEYS: Final = 2
MAX_FAULTS: Final = 3
"""How many of the calls that faults hit are shown for a key that has too many calls to show all."""
_ALL_UP_TO: Final = 8


class _Harm(IntEnum):
    """The effect of a fault on a call. A higher value is more likely to explain a failure."""

    NONE = 0
    FAILED_READ = auto()
    FAILED_WRITE = auto()
    APPLIED_WRITE = auto()


class _Row(NamedTuple):
    """A call on the key, or a change of the key that no known call has made."""

    time: int
    text: str
    harm: _Harm


class NamedKeys:
    """The keys in the last line of `output` that has any.

    Attributes:
        has_faults: a fault has hit a call on one of them.
    """

    def __init__(self, run: Run, output: Sequence[str]) -> None:
        self._run = run
        self._effects = Effects(run)
        callers = (p for p in run.recording.processes if p.role not in (Role.CHECK, Role.SERVER))
        self._calls = [(p.name, c) for p in callers for c in p.calls if c.method not in STREAMS]
        # The failure may be that a key was never written.
        tried = (key for _, call in self._calls if call.failed for key in self._effects.of(call))
        known = {printable(key): key for key in (*run.history.versions, *tried) if key}
        named = (_named(line, known) for line in reversed(output))
        self.keys = next(filter(None, named), [])[:MAX_KEYS]
        self._rows = {key: sorted(self._rows_of(key)) for key in self.keys}
        self.has_faults = any(row.harm for rows in self._rows.values() for row in rows)

    def lines(self) -> Iterator[str]:
        for key, rows in self._rows.items():
            shown = _choose(rows)
            omitted = len(rows) - len(shown)
            more = f", without {count(omitted, 'other')}" if omitted else ""
            yield f"The output names {quoted(key)}. These are its writes and failed reads{more}:"
            for row in shown:
                yield f"  {row.time / NS_PER_S:7.2f} s  {row.text}".replace("\n", "\\n")

    def _rows_of(self, key: bytes) -> Iterator[_Row]:
        has_failed = set[str]()  # the retries of these callers' reads get no row
        for who, call in self._calls:
            is_hit = bool(call.hits or (call.failed and self._run.causes.of_call(call, call.end)))
            if key in self._effects.of(call):
                is_applied = self._effects.was_applied(call)
                harm = _Harm.APPLIED_WRITE if is_applied else _Harm.FAILED_WRITE
                yield self._row(who, call, harm if is_hit else _Harm.NONE)
            elif call.only_reads and any(each.span.covers(key) for each in call.operations()):
                if not call.failed:
                    has_failed.discard(who)
                elif is_hit and who not in has_failed:
                    has_failed.add(who)
                    yield self._row(who, call, _Harm.FAILED_READ)
        for version in self._run.history.versions.get(key, ()):
            if version.call is None:
                text = f"{version.writer} {sentences.changed(version.change)}"
                harm = _Harm.APPLIED_WRITE if version.expired else _Harm.NONE
                yield _Row(version.change.time, text, harm)

    def _row(self, who: str, call: Call, harm: _Harm) -> _Row:
        text = sentences.describe(call, write=self._effects.unanswered.get(call))
        return _Row(call.end, f"{who}: {text}", harm)


def _named(line: str, known: dict[str, bytes]) -> list[bytes]:
    """Return the keys that a line has as whole words: "jobs/1" is not in "jobs/12"."""
    found = (text for text in known if text in line)
    whole = (t for t in found if re.search(rf"(?<![\w/-]){re.escape(t)}(?![\w/-]|\.\w)", line))
    return [known[text] for text in sorted(whole, key=len, reverse=True)]


def _choose(rows: Sequence[_Row]) -> Sequence[_Row]:
    """Return the gravest and latest faults, each with the row after it, and the last row."""
    if len(rows) <= _ALL_UP_TO:
        return rows
    ranked = sorted((row.harm, index) for index, row in enumerate(rows) if row.harm)
    faulty = [index for _, index in ranked[-MAX_FAULTS:]]
    shown = {len(rows) - 1, *faulty, *(index + 1 for index in faulty)}
    return [row for index, row in enumerate(rows) if index in shown]
