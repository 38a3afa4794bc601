"""When a local cluster's faults, heals and elections happened, for the dashboard's timeline.

The cluster keeps it, because only the cluster sees them all, whether or not a page is open.
"""

import time
from collections import deque
from dataclasses import asdict, dataclass
from typing import Final, Literal

MAX_ENTRIES: Final = 50

Kind = Literal["fault", "heal", "election"]


@dataclass(frozen=True, slots=True)
class Entry:
    kind: Kind
    text: str
    at: float
    """Seconds since the epoch."""
    monotonic: float
    """The same moment on `time.monotonic`, which all processes of a machine share."""


class Timeline:
    """The latest entries. Any thread may add one."""

    def __init__(self) -> None:
        self._entries: deque[Entry] = deque(maxlen=MAX_ENTRIES + 1)  # the extra one shows a cut

    def add(self, kind: Kind, text: str, began: float | None = None) -> None:
        """Record what happens now, or has begun at the monotonic time `began`."""
        now = time.monotonic()
        began = began or now
        self._entries.append(Entry(kind, text, time.time() - (now - began), began))

    def json(self) -> dict[str, object]:
        entries = sorted(self._entries.copy(), key=lambda entry: entry.monotonic)
        return {
            "timeline": [asdict(entry) for entry in entries[-MAX_ENTRIES:]],
            "timeline_is_cut": len(entries) > MAX_ENTRIES,
        }
