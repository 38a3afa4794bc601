"""Records a test's operations on its cluster, and merges them into the logs of a failure report."""

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from kvstore.cluster.processes.launch import Member
from kvstore.system.clock import monotonic

LOG_LINES: Final = 40
"""Lines of each member's log in a report."""
_LOG_BYTES: Final = 128 * 1024


class _Event(NamedTuple):
    text: str
    log_sizes: dict[str, int]
    """The size of each member's log at the event, which positions the event in that log."""


class Journal:
    """Faults and other operations, in the order in which they began."""

    def __init__(self, members: Sequence[Member]) -> None:
        self._members = members
        self._began = monotonic()
        self._events: list[_Event] = []

    def record(self, text: str) -> None:
        """Note an operation that is about to begin."""
        sizes = {m.name: m.log_path.stat().st_size for m in self._members if m.log_path.exists()}
        self._events.append(_Event(f"{monotonic() - self._began:7.3f} s  {text}", sizes))

    def report(self) -> str:
        """Return all events, then the end of each member's log with the events marked in it."""
        lines = ["--- faults and operations", *(event.text for event in self._events)]
        for member in self._members:
            lines += [f"--- {member.name} ({member.log_path}): {_state(member)}"]
            lines += self._marked_log(member)
        return "\n".join(lines)

    def _marked_log(self, member: Member) -> list[str]:
        if not member.log_path.exists():
            return []
        tail: deque[tuple[int, str]] = deque(maxlen=LOG_LINES)
        with member.log_path.open("rb") as log:
            offset = log.seek(max(0, member.log_path.stat().st_size - _LOG_BYTES))
            for line in log:
                tail.append((offset, line.decode(errors="replace").rstrip()))
                offset += len(line)
        first = tail[0][0] if tail else 0
        markers = [
            (e.log_sizes.get(member.name, 0), f">>> {e.text.lstrip()}") for e in self._events
        ]
        return [
            text
            for position, text in sorted([*markers, *tail], key=lambda x: x[0])
            if position >= first
        ]


def _state(member: Member) -> str:
    if member.process is None:
        return "never started"
    if member.running:
        return "running" if member.active else "paused"
    return f"ended with {member.process.returncode}"
