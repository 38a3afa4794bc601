"""Check that all members hold the same data and member list (JEP-11).

A compaction or a snapshot can erase a difference, so a run compares after each round of faults.
"""

from __future__ import annotations

import asyncio
import statistics
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from jepsen.chaos.client import Connection, Failed
from jepsen.verdict import Finding, Verdict
from kvstore.api import errors
from kvstore.testing.recording.records import Validity

ATTEMPTS: Final = 10
CONFIRMATIONS: Final = 5
"""A compaction or a change that is under way makes members differ for a moment."""
PAUSE_S: Final = 0.5
_KEY: Final = b"chaos/probe"

_State = dict[str, object]


class Agreement:
    """The comparisons of one run."""

    def __init__(self) -> None:
        self.verdict = Verdict("hashes", Validity.UNKNOWN)

    async def compare(self, connections: Sequence[Connection], when: str) -> list[str]:
        """Compare the members, and return the names of those that differ from the majority."""
        verdict, problem = self.verdict, ""
        differences = 0
        terms: set[int | None] = set()
        for attempt in range(1, ATTEMPTS + 1):
            try:
                states = await _states(connections, timeout_s=attempt)
            except Failed as failure:
                problem = f"the members could not be compared {when}: {failure}"
                terms.update([await _term(connection) for connection in connections])
            else:
                if not _outliers(states):
                    verdict.checked += len(states)
                    self._conclude(Validity.VALID)
                    return []
                if (differences := differences + 1) == CONFIRMATIONS:
                    verdict.add([Finding("members differ", f"{when}, {_describe(states)}")])
                    return _outliers(states)
            await asyncio.sleep(PAUSE_S)
        # A starved machine shows as elections or silence. Under one leader, requests must succeed.
        if not differences and len(terms) == 1 and None not in terms:
            verdict.add([Finding("requests fail without a fault", problem)])
        self._conclude(Validity.UNKNOWN, problem)
        return []

    def _conclude(self, validity: Validity, note: str = "") -> None:
        if not self.verdict.findings:
            # The last comparison decides, but the note about an earlier impossible one stays.
            self.verdict.validity, self.verdict.note = validity, note or self.verdict.note


async def _term(connection: Connection) -> int | None:
    """Return the term in which a member answers a linearizable read promptly, if it does."""
    try:
        return int((await connection.call("range", 1.0, key=_KEY)).header.raft_term)
    except Failed:
        return None


async def _states(connections: Sequence[Connection], timeout_s: float) -> dict[str, _State]:
    # A member that has diverged may be at quite another revision than the majority.
    revisions = await asyncio.gather(*(_write(each, timeout_s) for each in connections))
    revision = statistics.median_low(revisions)
    states = await asyncio.gather(*(_state(each, revision, timeout_s) for each in connections))
    return {each.name: state for each, state in zip(connections, states, strict=True)}


async def _write(connection: Connection, timeout_s: float) -> int:
    """Return a new revision. At a compaction's revision, hashes may rightly differ (MNT-23)."""
    try:
        response = await connection.call("put", timeout_s, key=_KEY)
    except Failed as failure:
        if not str(failure).endswith(errors.NO_SPACE.message):
            raise
        response = await connection.call("range", timeout_s, key=_KEY)
    return int(response.header.revision)


async def _state(connection: Connection, revision: int, timeout_s: float) -> _State:
    try:  # This read is linearizable, so the member catches up first.
        keys = await connection.call(
            "range", timeout_s, key=b"\0", range_end=b"\0", revision=revision, count_only=True
        )
    except Failed as failure:
        if not str(failure).endswith(errors.FUTURE_REV.message):
            raise
        return {f"acknowledged revision {revision}": "missing"}
    hashed = await connection.call("hash_kv", timeout_s, revision=revision)
    listed = await connection.call("member_list", timeout_s)
    members = sorted(f"{each.ID:x}{' (learner)' * each.isLearner}" for each in listed.members)
    return {
        f"acknowledged revision {revision}": "present",
        "compact revision": max(hashed.compact_revision, 0),
        f"hash at revision {revision}": hashed.hash,
        f"number of keys at revision {revision}": keys.count,
        "member list": " ".join(members),
    }


def _outliers(states: Mapping[str, _State]) -> list[str]:
    [(usual, _)] = Counter(map(str, states.values())).most_common(1)
    return [name for name, state in states.items() if str(state) != usual]


def _describe(states: Mapping[str, _State]) -> str:
    first, *others = states.values()
    what = next(name for name in first if any(other[name] != first[name] for other in others))
    return f"the {what} is " + ", ".join(f"{state[what]} on {n}" for n, state in states.items())
