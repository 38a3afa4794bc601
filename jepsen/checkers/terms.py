"""Check the terms, votes and leaders that members report in /debug/vars (Raft, figure 2).

A forgotten vote rarely reaches a client, since it takes a restart in the middle of an election. But
it shows in the member's own report after any restart.

A member reports a term and a vote before they are on its disk, and a kill may rightly undo them. So
they count only once the member has applied an entry of that term, and later another.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from jepsen.history import Record
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Fault, Sample

CHECKER: Final = "terms"
_NOBODY: Final = "0"
_DESTRUCTIVE: Final = ("damaged-log", "damaged-backend", "rollback", "rejoin")
"""Faults that take stored state from a member."""


def check(records: Sequence[Record]) -> Verdict:
    samples = sorted((r for r in records if isinstance(r, Sample)), key=lambda s: s.time)
    destructive = [r for r in records if isinstance(r, Fault) and r.name in _DESTRUCTIVE]
    findings = Findings()
    known = _Known()
    checked = 0
    for sample, following in zip(samples, [*samples[1:], *samples[-1:]], strict=True):
        if any(f.start <= following.time and sample.time <= f.end for f in destructive):
            known = _Known()
            continue
        for name, fields in sample.members.items():
            if fields.get("raft", {}).get("id", _NOBODY) != _NOBODY:  # a stopping etcd reports 0
                checked += 1
                for kind, text in known.take(name, fields):
                    findings.append(Finding(kind, text, time=sample.time))
    return findings.verdict(CHECKER, checked)


class _Known:
    """The facts that earlier samples have established."""

    def __init__(self) -> None:
        self._leaders: dict[int, str] = {}
        self._durable: dict[str, tuple[int, str]] = {}
        """Member id -> the term and the vote that are on its disk."""
        self._previous: dict[str, dict[str, Any]] = {}

    def take(self, name: str, fields: dict[str, Any]) -> Iterator[tuple[str, str]]:
        """Add a member's report, and yield the kind and the text of each contradiction."""
        raft = fields["raft"]
        member = raft["id"]
        term = raft["term"]
        vote = raft["vote"]
        leader = raft["lead"]
        if leader != _NOBODY and (other := self._leaders.setdefault(term, leader)) != leader:
            yield "two leaders", f"{name} follows {leader} in term {term}, which {other} led"
        old_term, old_vote = self._durable.get(member, (0, _NOBODY))
        if term < old_term:
            del self._durable[member]
            yield "term went back", f"{name} reports term {term}, after term {old_term}"
        elif term == old_term and old_vote not in (_NOBODY, vote):
            del self._durable[member]
            yield (
                "vote forgotten",
                f"{name} no longer reports its vote for {old_vote} in term {term}",
            )
        previous = self._previous.get(member, {})
        had_applied_in_term = previous.get("raft") == raft and previous.get("term") == term
        if had_applied_in_term and fields.get("applied", 0) > previous["applied"]:
            self._durable[member] = term, vote
        self._previous[member] = fields
