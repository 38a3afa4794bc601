"""Check that all members hold the same data and member list (JEP-11).

A compaction or a snapshot can erase a difference, so a run compares after each round of faults.
"""

import asyncio
import contextlib
import itertools
import statistics
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from jepsen.history import Outcome
from jepsen.rounds import differences
from jepsen.rounds.client import Connection, Failed
from jepsen.verdict import Finding, Verdict
from kvstore.api import errors
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis.real_scene import RECOVERY_S

ATTEMPTS: Final = 10
CONFIRMATIONS: Final = 5
"""How many comparisons must differ for a finding. A pending compaction or membership change makes
members differ briefly."""
PAUSE_S: Final = 0.5
_KEY: Final = b"chaos/probe"
_OVERLOAD_CODES: Final = ("DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED", "UNAVAILABLE")


class _State(NamedTuple):
    """What a member holds at a revision."""

    facts: dict[str, object]
    """Name -> value of each number that sums up its keys and their history."""
    roles: dict[int, str]
    """Its member list, in the order of the IDs."""


class Agreement:
    """Compares the members' states, and accumulates one verdict for the whole run."""

    def __init__(self, clock: Callable[[], int] = lambda: 0) -> None:
        self.verdict = Verdict("hashes", Validity.UNKNOWN)
        self._clock = clock
        self._agreed_at = 0

    async def compare(self, connections: Sequence[Connection], when: str) -> list[str]:
        """Compare the members, and return the names of those that differ from the majority."""
        verdict = self.verdict
        problem = ""
        mismatches = 0
        began = self._clock()
        terms: set[int | None] = set()
        deadline = time.monotonic() + RECOVERY_S
        for attempt in itertools.count(1):
            may_pass = False
            try:
                revision, states = await _states(connections, timeout_s=min(attempt, ATTEMPTS))
            except Failed as failure:
                problem = f"the members could not be compared {when}: {failure}"
                may_pass = _may_be_overload(failure)
                terms.update([await _term(connection) for connection in connections])
            else:
                if not _outliers(states):
                    self._agreed_at = began
                    for earlier in verdict.findings:
                        earlier.until = earlier.until or self._clock()
                    verdict.checked += len(states)
                    self._conclude(Validity.VALID)
                    return []
                if (mismatches := mismatches + 1) == CONFIRMATIONS:
                    verdict.checked += len(states)
                    text = f"{when}, {await _describe(connections, revision, states)}"
                    verdict.add(
                        [Finding("members differ", text, time=began, since=self._agreed_at)]
                    )
                    return _outliers(states)
            # An overloaded machine causes elections or timeouts. A stable leader rules that out.
            is_to_blame = not mismatches and len(terms) == 1 and None not in terms
            is_too_early = is_to_blame and may_pass and time.monotonic() < deadline
            if attempt >= ATTEMPTS and not is_too_early:
                break
            await asyncio.sleep(PAUSE_S)
        if is_to_blame:
            verdict.add([Finding("requests fail without a fault", problem, time=began)])
        self._conclude(Validity.UNKNOWN, problem)
        return []

    def _conclude(self, validity: Validity, note: str = "") -> None:
        if not self.verdict.findings:
            # The last comparison sets the validity. Keep any note on an earlier one that failed.
            self.verdict.validity = validity
            self.verdict.note = note or self.verdict.note


def _may_be_overload(failure: Failed) -> bool:
    """Return whether a correct member can fail like this until it has recovered from a fault."""
    return failure.outcome is Outcome.INFO or str(failure).startswith(_OVERLOAD_CODES)


async def _term(connection: Connection) -> int | None:
    """Return a member's term from a linearizable read, or None if the read fails."""
    try:
        return int((await connection.call("range", 1.0, key=_KEY)).header.raft_term)
    except Failed:
        return None


async def _states(
    connections: Sequence[Connection], timeout_s: float
) -> tuple[int, dict[str, _State]]:
    """Return a new revision, and each member's state at it."""
    # Compare at the median revision, since a diverged member's revision may be far off.
    revisions = await asyncio.gather(*(_write(each, timeout_s) for each in connections))
    revision = statistics.median_low(revisions)
    states = await asyncio.gather(*(_state(each, revision, timeout_s) for each in connections))
    return revision, {each.name: state for each, state in zip(connections, states, strict=True)}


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
        return _State({f"acknowledged revision {revision}": "missing"}, {})
    hashed = await connection.call("hash_kv", timeout_s, revision=revision)
    listed = await connection.call("member_list", timeout_s)
    roles = {each.ID: "a learner" if each.isLearner else "a voter" for each in listed.members}
    facts: dict[str, object] = {
        f"acknowledged revision {revision}": "present",
        "compact revision": max(hashed.compact_revision, 0),
        f"hash at revision {revision}": hashed.hash,
        f"number of keys at revision {revision}": keys.count,
    }
    return _State(facts, dict(sorted(roles.items())))


def _outliers(states: Mapping[str, _State]) -> list[str]:
    [(majority_state, _)] = Counter(map(str, states.values())).most_common(1)
    return [name for name, state in states.items() if str(state) != majority_state]


async def _describe(
    connections: Sequence[Connection], revision: int, states: Mapping[str, _State]
) -> str:
    """Name the first key that differs, or else the first number or member that does."""
    facts = {name: state.facts for name, state in states.items()}
    first, *others = facts.values()
    fact = next((name for name in first if any(each[name] != first[name] for each in others)), "")
    if not fact:
        return differences.first_member({name: state.roles for name, state in states.items()})
    with contextlib.suppress(Failed):  # the finding stands without its key
        if key := await differences.first_key(connections, revision):
            return key
    held = {name: each[fact] for name, each in facts.items()}
    return f"the {fact} is {differences.by_member(held)}"
