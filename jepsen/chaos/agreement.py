"""Check that all members hold the same data and member list (JEP-11).

A compaction or a snapshot can erase a difference, so a run compares after each round of faults.
"""

from __future__ import annotations

import asyncio
import statistics
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from jepsen.chaos.client import Connection, Failed
from jepsen.verdict import Finding, Verdict
from kvstore.api import errors
from kvstore.testing.recording.records import Validity

ATTEMPTS: Final = 10
CONFIRMATIONS: Final = 5
"""How many comparisons must differ for a finding. A pending compaction or membership change makes
members differ briefly."""
PAUSE_S: Final = 0.5
_KEY: Final = b"chaos/probe"

_State = dict[str, object]


class Agreement:
    """Compares the members' states, and accumulates one verdict for the whole run."""

    def __init__(self, clock: Callable[[], int] = lambda: 0) -> None:
        self.verdict = Verdict("hashes", Validity.UNKNOWN)
        self._clock = clock
        self._agreed_at = 0

    async def compare(self, connections: Sequence[Connection], when: str) -> list[str]:
        """Compare the members, and return the names of those that differ from the majority."""
        verdict, problem = self.verdict, ""
        differences, began = 0, self._clock()
        terms: set[int | None] = set()
        for attempt in range(1, ATTEMPTS + 1):
            try:
                states = await _states(connections, timeout_s=attempt)
            except Failed as failure:
                problem = f"the members could not be compared {when}: {failure}"
                terms.update([await _term(connection) for connection in connections])
            else:
                if not _outliers(states):
                    self._agreed_at = began
                    for earlier in verdict.findings:
                        earlier.until = earlier.until or self._clock()
                    verdict.checked += len(states)
                    self._conclude(Validity.VALID)
                    return []
                if (differences := differences + 1) == CONFIRMATIONS:
                    verdict.checked += len(states)
                    text = f"{when}, {_describe(states)}"
                    verdict.add(
                        [Finding("members differ", text, time=began, since=self._agreed_at)]
                    )
                    return _outliers(states)
            await asyncio.sleep(PAUSE_S)
        # An overloaded machine causes elections or timeouts. A stable leader rules that out.
        if not differences and len(terms) == 1 and None not in terms:
            verdict.add([Finding("requests fail without a fault", problem, time=began)])
        self._conclude(Validity.UNKNOWN, problem)
        return []

    def _conclude(self, validity: Validity, note: str = "") -> None:
        if not self.verdict.findings:
            # The last comparison sets the validity. Keep any note on an earlier one that failed.
            self.verdict.validity, self.verdict.note = validity, note or self.verdict.note


async def _term(connection: Connection) -> int | None:
    """Return a member's term from a linearizable read, or None if the read fails."""
    try:
        return int((await connection.call("range", 1.0, key=_KEY)).header.raft_term)
    except Failed:
        return None


async def _states(connections: Sequence[Connection], timeout_s: float) -> dict[str, _State]:
    # Compare at the median revision, since a diverged member's revision may be far off.
    revisions = await asyncio.gather(*(_write(each, timeout_s) for each in connections))
    revision = statistics.median_low(revisions)
    states = await asyncio.gather(*(_state(each, revision, timeout_s) for each in connections))
    return {each.name: state for each, state in zip(connections, states, strict=True)}


async def _write(connection: Connection, timeout_s: float) -> int:
    """Write and return a new revision, as hashes at a compacted one may differ (MNT-23)."""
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
    [(majority_state, _)] = Counter(map(str, states.values())).most_common(1)
    return [name for name, state in states.items() if str(state) != majority_state]


def _describe(states: Mapping[str, _State]) -> str:
    first, *others = states.values()
    field = next(name for name in first if any(other[name] != first[name] for other in others))
    return f"the {field} is " + ", ".join(f"{state[field]} on {n}" for n, state in states.items())
