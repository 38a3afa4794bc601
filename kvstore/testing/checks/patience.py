"""The time that a process has to recover from an incident.

An incident is a lost watch, an ended lease, a failed release, or a failed read that a watch needs.
The recording cannot show which other calls a process must make before it can recover. So the
patience runs out only after a period in which nothing has set the process back.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from kvstore.cluster.recording.calls import STREAMS, WAITING, Call
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Reach, Recording

PATIENCE_S: Final = 10.0
KUBERNETES_PATIENCE_S: Final = 65.0
"""The patience on Kubernetes, where client-go backs off for up to a minute before it relists."""
REACTION_NS: Final = 2 * NS_PER_S
"""Time that a process may take for its next step if it does not back off, on a busy machine."""
_SLOW_NS: Final = NS_PER_S // 2
"""The duration from which a call counts as slow. It is the shortest delay that chaos injects."""
_ON_LINKS: Final = ("partition", "cut", "slow", "etcd-")
"""Name prefixes of the faults that leave all ports open, so that every attempt is recorded."""


class Setback(NamedTuple):
    """A period that hinders a process. A deadline inside it moves to `until`."""

    start: int
    until: int


class Deadlines:
    """Moves deadlines past the setbacks of one process."""

    def __init__(self, setbacks: Iterable[Setback]) -> None:
        ordered = sorted(setbacks)
        self._starts = [each.start for each in ordered]
        self._untils = list(accumulate((each.until for each in ordered), max))

    def moved(self, deadline: int) -> int:
        """Return the earliest time at or after `deadline` that is outside all setbacks."""
        while (index := bisect_right(self._starts, deadline)) and (
            self._untils[index - 1] > deadline
        ):
            deadline = self._untils[index - 1]
        return deadline


def default_s(*, kubernetes: bool) -> float:
    return KUBERNETES_PATIENCE_S if kubernetes else PATIENCE_S


def freezes(recording: Recording, name: str, grace: int) -> Iterator[Setback]:
    """Yield the faults that froze a process or cut it off, each extended by `grace`."""
    for fault in recording.faults:
        is_target = recording.reach[fault.name] is Reach.PROCESSES and name in fault.targets
        if is_target and fault.effect:
            yield Setback(fault.start, fault.end + grace)


def outages(recording: Recording, grace: int) -> Iterator[Setback]:
    """Yield a setback for each fault that can refuse connections without recording a call."""
    for fault in recording.faults:
        reach = recording.reach[fault.name]
        member_down = reach is Reach.MEMBERS and not fault.name.startswith(_ON_LINKS)
        unrecorded = reach is Reach.CONNECTIONS or (member_down and not recording.has_refusals)
        if fault.effect and unrecorded:
            yield Setback(fault.start, fault.end + grace)


def bad_calls(calls: Sequence[Call], patience: int) -> Iterator[Setback]:
    """Yield a setback for each slow call, and for the backoff after each failed call."""
    failures = set(_failures(calls, patience))
    next_success: dict[tuple[str, bytes], int] = {}
    for call in reversed(calls):
        request = (call.method, call.key)
        if call in failures:
            # Once the same call has worked, the process has stopped backing off.
            backoff = call.end + patience
            retried = next_success.get(request, backoff) + REACTION_NS
            began = call.end if call.method in WAITING else call.start
            yield Setback(began, min(backoff, max(retried, call.end + REACTION_NS)))
        elif _is_slow(call):
            yield Setback(call.start, call.end + REACTION_NS)
        if call.heard if call.method in STREAMS else call.answered:
            next_success[request] = call.start


def _failures(calls: Sequence[Call], patience: int) -> Iterator[Call]:
    """Yield failed calls, except repeated rejections, which would extend the patience forever."""
    last_rejected: dict[tuple[str, str], int] = {}
    for call in (call for call in calls if call.failed):
        last = last_rejected.get((call.method, call.code))
        if last is None or call.start > last + patience or not call.rejected:
            yield call
        if call.rejected:
            last_rejected[call.method, call.code] = call.end


def _is_slow(call: Call) -> bool:
    is_long_poll = call.method in WAITING or call.method.startswith("/")
    return call.end - call.start >= _SLOW_NS and not is_long_poll
