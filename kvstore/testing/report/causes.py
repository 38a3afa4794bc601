"""Finds the faults that touched a process. Which of them made it fail, only shrinking can tell."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvstore.testing.report.program_run import Call, Process
from kvstore.testing.report.records import NS_PER_S, Fault
from kvstore.testing.report.words import count

SLOW_NS: Final = NS_PER_S // 10
"""A call that takes longer while the members have a fault was held up by it."""
AFTERMATH_NS: Final = NS_PER_S
"""Time after a fault in which a failed call is still put down to it."""
MAX_NAMED: Final = 4
_WAITING: Final = frozenset({"Watch", "LeaseKeepAlive", "Observe", "Lock", "Campaign", "Snapshot"})
"""Methods that take long without any fault."""
_ON_CALLS: Final = frozenset(
    {"lose-answer", "fail", "delay", "silence-watch", "compact-watch", "expire-tokens"}
)
"""The proxy marks every call that one of these hits."""
_ON_PROCESSES: Final = frozenset(
    {"pause-copy", "pause-holder", "kill-copy", "cut-copy", "restart-apiserver"}
)


def touching(faults: Sequence[Fault], processes: Sequence[Process], until: int) -> list[Fault]:
    """Return the faults that any of the processes felt up to a moment, oldest first."""
    names = {process.name for process in processes}
    calls = [call for process in processes for call in process.calls if call.start <= until]
    affected = [call for call in calls if call.fault or _is_disturbed(call)]
    granted = [call.start for call in calls if call.method == "LeaseGrant"]

    def touched(fault: Fault) -> bool:
        if fault.name in _ON_PROCESSES:
            return not names.isdisjoint(fault.targets)
        if fault.name in ("expire-lease", "rollback"):
            earlier = granted if fault.name == "expire-lease" else [call.start for call in calls]
            return any(start <= fault.end for start in earlier)
        if fault.name == "nospace" and any(
            call.start <= fault.end and call.end >= fault.start
            for call in calls
            if call.method in ("Alarm", "Status")  # their answers show the alarm
        ):
            return True
        during = [c for c in affected if c.end >= fault.start]
        if fault.name == "expire-tokens":  # a client notices at its next call, however late
            return any(call.fault == fault.name for call in during)
        during = [call for call in during if call.start <= fault.end + AFTERMATH_NS]
        if fault.name in _ON_CALLS:
            return any(_is_hit(call, fault) for call in during)
        return any(not call.fault for call in during)

    return [fault for fault in faults if fault.effect and fault.start <= until and touched(fault)]


def _is_hit(call: Call, fault: Fault) -> bool:
    # A stream has the name of its last fault only, and compacting a watch begins by silencing it.
    on_watch = fault.name.endswith("-watch") and call.fault.endswith("-watch")
    return (on_watch or call.fault == fault.name) and call.start <= fault.end


def _is_disturbed(call: Call) -> bool:
    if call.method in _WAITING:
        return call.code not in ("OK", "CANCELLED")
    return call.code != "OK" or call.end - call.start > SLOW_NS


def name(fault: Fault) -> str:
    """Return a fault with its targets and time: "kill m1 at 3.2 s"."""
    return f"{' '.join([fault.name, *fault.targets])} at {fault.start / NS_PER_S:.1f} s"


def listed(faults: Sequence[Fault]) -> str:
    """Return the last few faults in words, and the number of the earlier ones."""
    earlier = len(faults) - MAX_NAMED
    words = [name(fault) for fault in faults[-MAX_NAMED:]]
    return ", ".join([f"{count(earlier, 'earlier fault')}"] * (earlier > 0) + words)
