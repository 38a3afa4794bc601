"""Chooses the few cases that are nearest to a failure, and describes them.

A case is near if the failure's output mentions one of its keys or values, and next if the check has
read its keys. A number in the output can match by chance, so other kinds of case get a place too.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from typing import Final

from kvstore.cluster.recording import causes, sentences
from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Role
from kvstore.testing.chaos.doubts import cases
from kvstore.testing.chaos.doubts.cases import Case, Effects, Risk
from kvstore.testing.checks.run import Run
from kvstore.text.words import count, printable, quoted

MAX_CASES: Final = 4
_NEAREST: Final = 2
"""How many places go to the nearest cases, whatever their kind."""
_RARE: Final = 5
"""A word singles out a case only if at most this many keys have had it in their names or values."""
_MAX_KEYS: Final = 2
_MAX_SPANS: Final = 1000
_WORDS: Final = tuple(map(re.compile, (r"\w(?:[\w./:-]*\w)?", r"\w(?:[\w.-]*\w)?", r"[^\W_]+")))
"""Patterns for the words of "jobs/job-17": all of it, "job-17" and "17"."""


def lines(run: Run, kills: Mapping[str, Sequence[int]], output: str) -> list[str]:
    """Return the text that follows the verdict. `output` is that of the failure."""
    if not (found := cases.find(run, kills)):
        return ["No fault left a read or write in doubt. The report shows lost watches and leases."]
    evidence = _Evidence(run, output)
    chosen = _choose(sorted(found, key=evidence.nearness, reverse=True), evidence)
    title = "Calls that faults left in doubt, with the times at which they ended. Likeliest first:"
    others = Counter(case.kind for case in found) - Counter(case.kind for case in chosen)
    described = (evidence.describe(case, others.pop(case.kind, 0)) for case in chosen)
    return [title, *chain.from_iterable(described)]


def _choose(ranked: Sequence[Case], evidence: _Evidence) -> list[Case]:
    ranked = [c for c in ranked if c.risk > Risk.LOW or evidence.mention(c)] or ranked
    chosen: list[Case] = []
    shown: set[Call] = set()
    for case in ranked:
        has_place = len(chosen) < _NEAREST or all(case.kind is not each.kind for each in chosen)
        if has_place and len(chosen) < MAX_CASES and shown.isdisjoint(case.suspects):
            chosen.append(case)
            shown.update(case.suspects, (call for _, call in case.context))
    return chosen


class _Evidence:
    def __init__(self, run: Run, output: str) -> None:
        self._versions = run.history.versions
        self._effects = Effects(run)
        checks = (p for p in run.recording.processes if p.role is Role.CHECK)
        reads = (op.span for check in checks for call in check.calls for op in call.operations())
        self._read = list(dict.fromkeys(reads))[:_MAX_SPANS]
        printed = _words(output)
        keys_with: dict[str, set[bytes]] = defaultdict(set)
        for change in run.recording.changes:
            for word in printed & _words_of(change.key, change.value):
                keys_with[word].add(change.key)
        self._rare = {word for word in printed if len(keys_with[word]) <= _RARE}

    def mention(self, case: Case) -> str:
        """Return the longest rare word that a case shares with the check's output, or ""."""
        return max(sorted(self._shared(case)), key=len, default="")

    def _shared(self, case: Case) -> set[str]:
        written = self._written(case).items()
        return set[str]().union(*(self._rare & _words_of(*each) for each in written))

    def nearness(self, case: Case) -> tuple[int, ...]:
        """Return a sort key. Of equal cases the earliest wins, as later ones may follow from it."""
        is_read = any(span.covers(key) for key in self._written(case) for span in self._read)
        is_risky = case.risk > Risk.LOW
        mentioned = (len(self.mention(case)), len(self._shared(case)))
        return *mentioned, is_risky, is_read, case.risk, -case.suspects[0].start

    def describe(self, case: Case, others: int) -> Iterator[str]:
        """Yield a case's lines. `others` cases of its kind are not shown."""
        more = (
            f" {count(others, 'other case is', 'other cases are')} of this kind." if others else ""
        )
        yield f"- {causes.name(case.fault)}: {case.text}.{more}"
        calls = [*((case.who, call) for call in case.suspects), *case.context]
        keys = list(self._written(case))[-_MAX_KEYS:]
        # The check has seen the last write of each key, which may be a late retry.
        last = (versions[-1] for versions in map(self._versions.get, keys) if versions)
        calls += [(version.writer, version.call) for version in last if version.call]
        for who, call in sorted(dict.fromkeys(calls), key=lambda each: each[1].end):
            yield f"  {call.end / NS_PER_S:7.2f} s  {who}: {self._call(call)}"
        ends = map(self._end_of, keys)
        word = self.mention(case)
        mention = f" The output mentions {quoted(word.encode())}." if word else ""
        yield f"    In the end, {' and '.join(ends)}.{mention}"

    def _call(self, call: Call) -> str:
        text = sentences.describe(call, write=self._effects.unanswered.get(call))
        return text.replace("\n", "\\n")

    def _end_of(self, key: bytes) -> str:
        if not (versions := self._versions.get(key)):
            return f"{quoted(key)} had never been written"
        last = versions[-1].change
        state = "deleted" if last.value is None else last.value
        return f"{quoted(key)} was {state} (revision {last.revision})"

    def _written(self, case: Case) -> dict[bytes, str | None]:
        return {k: v for call in case.suspects for k, v in self._effects.of(call).items()}


def _words_of(key: bytes, value: str | None) -> set[str]:
    return _words(f"{printable(key)} {value or ''}")


def _words(text: str) -> set[str]:
    """Return the words of a text. A padded number also counts without its zeros."""
    words = {word for pattern in _WORDS for word in pattern.findall(text)}
    return words | {word.lstrip("0") or "0" for word in words if word.isdigit()}
