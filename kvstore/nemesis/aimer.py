"""Aims faults at the kinds of calls in one run. Chaos and the simulation share it.

A *shot* is one fault at one call. Its step names the call by its narrow kind, and by how many calls
of that kind had succeeded before, so that another run can find the call again.

A shot is *settled* if the caller's next step was to send the same request again, and the store then
ends up as it would without the fault. Any other shot may have done damage that a later fault hides.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from kvstore.api import summaries
from kvstore.api.operations import Action, Operation
from kvstore.cluster.proxies.rpcs import reads
from kvstore.cluster.proxies.rpcs.attempts import Attempt
from kvstore.cluster.proxies.rpcs.rules import METHODS, WRITES, Rule
from kvstore.cluster.recording.call_kinds import CallKind, CallKinds, narrow_kind
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.nemesis.steps import FAIL, LOSE_ANSWER, Step

WRITE_SHOTS: Final = 3
"""How many writes of a kind get each fault, since the first may be special. Other calls get one."""
MAX_OUTAGE_S: Final = 6.0
"""The longest timeout that a failure outlasts. Most clients wait for 5 s by default."""
_AT_ONCE_NS: Final = 90_000_000
"""A client library retries within this time. A program's own loop sleeps for longer."""
_LAST_TRY_S: Final = 0.6
"""A library may make its last attempt this long after its deadline."""
_ON_KEYS: Final = ("Put", "DeleteRange", "Txn")
_PROBES: Final = ("Status", "MemberList")
"""Libraries call these after a fault, so a run with no other fault would not reach them."""


@dataclass(slots=True, eq=False)
class Shot:
    """One fault at one call.

    Attributes:
        successes: how many calls of its kind had succeeded before.
        rule: gives the call its error.
        until: repeats of the request fail too until this time.
    """

    step: Step
    kind: CallKind
    fault: Fault
    attempt: Attempt
    successes: int
    rule: Rule
    until: int = 0
    is_settled: bool = False


@dataclass(slots=True)
class Seen:
    """The facts about one kind of call in a run.

    Attributes:
        first, last: for each fault that can hit the kind, the steps that aim at those calls.
        earlier_shots: how many shots had come before its first call.
        is_write: its requests can write.
        was_armed: one of its calls came while faults were allowed.
    """

    earlier_shots: int
    is_write: bool
    first: dict[str, Step] = field(default_factory=dict)
    last: dict[str, Step] = field(default_factory=dict)
    successes: int = 0
    was_armed: bool = False


class Aimer:
    """Implements `Chooser`. It belongs to the proxy's event loop, apart from `is_armed`.

    Attributes:
        is_armed: faults are allowed. Until then, it only learns the kinds.
        pending: the listed steps that have not hit yet.
    """

    def __init__(
        self,
        kinds: CallKinds,
        now: Callable[[], int],
        on_shot: Callable[[Shot], object],
        *,
        faults: Collection[str] = (),
        spared: Collection[Step] = (),
        steps: Iterable[Step] = (),
        examiner: str = "",
    ) -> None:
        """Aim `faults` at every kind but not with the steps in `spared`, and also fire `steps`.

        The calls of `examiner` are part of the program only while faults are allowed.
        """
        self._examiner = examiner
        self.is_armed = False
        self.pending = sorted(step for step in steps if step.call)
        self.seen: dict[CallKind, Seen] = {}
        self.shots: list[Shot] = []
        self._kinds = kinds
        self._now = now
        self._on_shot = on_shot
        self._faults = faults
        self._spared = spared
        self._successes = Counter[CallKind]()
        """By narrow kind."""
        self._earlier: defaultdict[tuple[CallKind, str], list[Shot]] = defaultdict(list)
        self._open: list[Shot] = []
        """The shots that a repeat could still settle."""
        self._lasting: list[Shot] = []
        """The failures that a client library may still be retrying."""

    def refuses(self, attempt: Attempt, *, is_taken: bool) -> Rule | None:
        if (narrow := self._kind_of(attempt)) is None:
            return None
        if self.is_armed and not is_taken and (shot := self._goes_on(attempt)):
            shot.fault.effect += 1
            shot.fault.end = self._now()
            return shot.rule
        self._settle(attempt, narrow)
        rule = self._aim(FAIL, attempt, narrow, may_hit=not is_taken)
        if attempt.is_stream and not (rule or is_taken):
            self._count(narrow)
        return rule

    def loses(self, attempt: Attempt, *, wrote: bool) -> Rule | None:
        if (narrow := self._kind_of(attempt)) is None:
            return None
        rule = self._aim(LOSE_ANSWER, attempt, narrow, may_hit=True) if wrote else None
        if rule is None and self._kinds.of(narrow) in self.seen:  # an examiner's may be missing
            self._count(narrow)
        return rule

    def _kind_of(self, attempt: Attempt) -> CallKind | None:
        return _narrow_kind(attempt) if self.is_armed or attempt.caller != self._examiner else None

    def _count(self, narrow: CallKind) -> None:
        self._successes[narrow] += 1
        self.seen[self._kinds.of(narrow)].successes += 1

    def _aim(self, name: str, attempt: Attempt, narrow: CallKind, *, may_hit: bool) -> Rule | None:
        kind = self._kinds.of(narrow)
        if (seen := self.seen.get(kind)) is None:
            seen = self.seen[kind] = Seen(len(self.shots), _is_write(attempt))
        step = Step(self._successes[narrow] + 1, name, narrow.digest)
        if self.is_armed or name not in seen.last:
            seen.last[name] = step
        seen.first.setdefault(name, step)
        seen.was_armed |= self.is_armed
        if not (self.is_armed and may_hit):
            return None
        if listed := next((each for each in self.pending if _is_due(each, step)), None):
            self.pending.remove(listed)
            return self._fire(listed, kind, attempt)
        earlier = self._earlier[kind, name]
        # Let a call succeed in between, or one piece of work could use up all its retries.
        has_recovered = not earlier or earlier[-1].successes < seen.successes
        is_owed = len(earlier) < (WRITE_SHOTS if seen.is_write else 1)
        if name in self._faults and is_owed and has_recovered and step not in self._spared:
            return self._fire(step, kind, attempt)
        return None

    def _fire(self, step: Step, kind: CallKind, attempt: Attempt) -> Rule:
        now = self._now()
        fault = Fault(step.name, [], now, now, f"at {kind}", effect=1)
        rule = Rule(step.name, frozenset(), b"", None, 1.0, 0, error=_error(attempt))
        shot = Shot(step, kind, fault, attempt, self.seen[kind].successes, rule)
        shot.is_settled = attempt.method in _PROBES
        self.shots.append(shot)
        self._earlier[kind, step.name].append(shot)
        # A second put leaves the same value. A second Txn, delete or grant has another result.
        if not shot.is_settled and (step.name == FAIL or attempt.method == "Put"):
            self._open.append(shot)
        if _lasts(shot):
            self._lasting.append(shot)
        self._on_shot(shot)
        return rule

    def _goes_on(self, attempt: Attempt) -> Shot | None:
        """Return the failure that a client library is trying to hide from its program, if any.

        It lasts until the library's deadline, or the program would never see it.
        """
        now = self._now()
        for shot in [each for each in self._lasting if _is_repeat(attempt, each.attempt)]:
            if now < shot.fault.start + _AT_ONCE_NS and attempt.timeout_s <= MAX_OUTAGE_S:
                shot.until = now + round((attempt.timeout_s + _LAST_TRY_S) * NS_PER_S)
            if now < shot.until:
                return shot
            self._lasting.remove(shot)
        return None

    def _settle(self, attempt: Attempt, narrow: CallKind) -> None:
        """Close the caller's shots that this request repeats, or that it shows were passed over."""
        for shot in [each for each in self._open if each.attempt.caller == attempt.caller]:
            # A stream that is opened again has a new id or start revision.
            reopens = attempt.is_stream and narrow.digest == shot.step.call
            shot.is_settled = reopens or _is_repeat(attempt, shot.attempt)
            # A library reopens a stream in the background, while its program goes on writing.
            if shot.is_settled or (_is_write(attempt) and not shot.attempt.is_stream):
                self._open.remove(shot)


def _narrow_kind(attempt: Attempt) -> CallKind | None:
    """Return None for gRPC's health check, and for a message that only controls a watch stream."""
    request = attempt.request
    if attempt.method not in METHODS:
        return None
    if attempt.method != "Watch":
        return narrow_kind(attempt.method, summaries.of_request(request))
    if not request.HasField("create_request"):
        return None
    create = request.create_request
    return narrow_kind(attempt.method, Operation(Action.GET, create.key, create.range_end))


def _is_due(listed: Step, step: Step) -> bool:
    return (listed.name, listed.call) == (step.name, step.call) and listed.number <= step.number


def _is_repeat(attempt: Attempt, first: Attempt) -> bool:
    is_same_call = (attempt.caller, attempt.method) == (first.caller, first.method)
    return is_same_call and bool(attempt.request == first.request)


def _is_read(attempt: Attempt) -> bool:
    return reads.READ in reads.names(attempt.method, attempt.request)


def _is_write(attempt: Attempt) -> bool:
    return attempt.method in WRITES and not _is_read(attempt)


def _lasts(shot: Shot) -> bool:
    """Return whether a failure is to outlast a library's retries. Each takes a whole timeout."""
    attempt = shot.attempt
    if shot.step.name != FAIL or attempt.is_stream:
        return False
    return _is_read(attempt) or (attempt.method not in _ON_KEYS and shot.step.number == 1)


def _error(attempt: Attempt) -> str:
    if _is_read(attempt):
        return "too-many-requests"  # Go's client repeats a read after the other temporary errors
    # Only a stopping member refuses a stream. No client repeats a write on keys after a timeout.
    return "stopped" if attempt.is_stream else "timeout"
